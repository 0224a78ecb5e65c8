"""Sends a case down a path, and records everything that the server reports about it."""

import asyncio
import hashlib
import re
import time
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import count
from typing import Any

from lib import peers
from lib.link import Command, Link, encode
from lib.node import bulks
from lib.paths.cases import HUGE, HUGE_MEMBERS, LARGE_BYTES, Case
from lib.paths.table import MODES, Mode, Path, Row

CORES = 3
DEFAULT_SLOW_MICROSECONDS = 10_000
SETTINGS = {
    "enable-debug-command": "local",
    "notify-keyspace-events": "KAmn",
    "repl-diskless-sync-delay": 0,
    "repl-ping-replica-period": 86400,
    "repl-timeout": 172800,
    "slowlog-max-len": 100_000,
}
COMMAND_LOGS = {"large-request": "commandlog-request-larger-than", "large-reply": "commandlog-reply-larger-than"}
# The probe's own commands between resetting the statistics and reading them, other than the writes of the fences.
OWN_COMMANDS = ("config|resetstat", "info")
STATISTICS = ("keyspace_hits", "keyspace_misses", "expired_keys", "total_error_replies")
HUGE_ARGUMENTS = bulks(b"%d" % (index // 2) for index in range(2 * HUGE_MEMBERS))
SCRIPT = "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}"
LIBRARY = """#!lua name=paths
redis.register_function('copy', function(keys) return redis.call('COPY', keys[1], keys[2], 'REPLACE') end)
redis.register_function{function_name='read', flags={'no-writes'},
  callback=function(keys) return redis.call('MGET', keys[1], keys[2]) end}"""
# Outlasts a script's time slice. The server looks at the clock only now and then, so a fixed number of loops follows.
SPIN = "local began = os.clock() while os.clock() < began + 0.003 do end for i = 1, 20000 do end "
WORDS = {
    "$large": "v" * LARGE_BYTES,
    "$script": SCRIPT,
    "$sha": hashlib.sha1(SCRIPT.encode()).hexdigest(),
    "$dump": "\x00\xc0\n\t\x00\xbem\x06\x89Z(\x00\n",
}
# The lines of each aspect, such as the slow log.
Report = dict[str, list[str]]


def _relative_time(match: re.Match[str]) -> str:
    """Replaces a time in ms that comes from the clock by its distance from now, to the nearest 1000 s."""
    seconds = int(match[0]) / 1000 - time.time()
    return f"<now+{round(seconds / 1000) * 1000}s>" if abs(seconds) < 1_000_000 else match[0]


def _hide_sha(reply: str, commands: Sequence[Command]) -> str:
    """Replaces the SHA in an error, if it is that of a script that ran."""
    for script in [SCRIPT, *(str(command[1]) for command in commands if command[0] == "EVAL")] if " script: " in reply else []:
        reply = reply.replace(hashlib.sha1(script.encode()).hexdigest(), "<sha>")
    return reply


def _address(link: Link) -> str:
    return "{}:{}".format(*link.transport.get_extra_info("sockname"))


def _encode(command: Command) -> bytes:
    if command[-1] != "$huge":
        return encode([command])
    head = [str(word).encode() for word in command[:-1]]
    return b"*%d\r\n" % (len(head) + 2 * HUGE_MEMBERS) + bulks(head) + HUGE_ARGUMENTS


class Probe:
    """The connections to one server. Every run uses new keys. MIGRATE goes to the port `target`."""

    def __init__(self, links: list[Link], target: int) -> None:
        self._links = links
        self._client, self._writer, self._admin, self._tracker, self._broadcast, self._subscriber, self._monitor = links
        self._own_addresses = {_address(self._admin), _address(self._tracker)}
        self._words = WORDS | {"$target": str(target)}
        self._tags = [f"{{{core:02}}}" for core in range(CORES)]
        self._runs = count()
        self._keys: dict[str, str] = {}
        self._listeners = {"tracking": self._tracker, "bcast": self._broadcast, "events": self._subscriber}
        self._own_invalidations: list[str] = []
        self._logs = ["slowlog"]
        self._is_replica = False

    @staticmethod
    async def open(port: int, target: int) -> "Probe":
        probe = Probe([await Link.open(port) for _ in range(7)], target)
        await probe._prepare()
        return probe

    def close(self) -> None:
        for link in self._links:
            link.close()

    async def _prepare(self) -> None:
        if await self._admin.info("coreslot"):
            await self._find_tags()
        for name, setting in COMMAND_LOGS.items():
            if await self._admin.call("CONFIG", "GET", setting):  # Redis has no COMMANDLOG.
                await self._admin.call("CONFIG", "SET", setting, LARGE_BYTES - 1)
                self._logs.append(name)
        await self._prepare_primary()
        for link in (self._client, self._tracker, self._broadcast):
            await link.call("HELLO", 3, "SETNAME", "client")
        await self._tracker.call("CLIENT", "TRACKING", "ON")
        await self._broadcast.call("CLIENT", "TRACKING", "ON", "BCAST")
        await self._subscriber.call("PSUBSCRIBE", "*")
        self._client.on_push = lambda push: self._own_invalidations.extend(self._lines("own-invalidations", push))

    async def _prepare_primary(self) -> None:
        await self._writer.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        await self._writer.call("FUNCTION", "LOAD", LIBRARY)

    async def _find_tags(self) -> None:
        """Finds a hash tag for each core, starting with the core of the client's connection."""
        await self._admin.call("CONFIG", "SET", "core-balancing", "no")
        found = {}
        for number in range(30):
            tag = f"{{{number:02}}}"
            before = await self._admin.info("coreslot")
            await self._client.call("SET", tag, "x")
            after = await self._admin.info("coreslot")
            await self._client.call("DEL", tag)
            (core,) = (name for name, value in after.items() if ",keys=1," in value)
            found[after["hops"] != before["hops"], core] = tag
        if [hopped for hopped, _ in sorted(found)] != [False, True, True]:
            raise RuntimeError(f"INFO coreslot does not show one local and two remote cores: {found}")
        self._tags = [tag for _, tag in sorted(found.items())]

    async def follow(self, port: int) -> None:
        """Makes the server a replica. Commands then go to its primary."""
        await self.set_mode("slowlog")
        self._is_replica = True
        self._client, self._writer = await Link.open(port), await Link.open(port)
        self._links += [self._client, self._writer]
        await self._prepare_primary()
        await self._admin.call("REPLICAOF", "127.0.0.1", port)
        await self._admin.wait_for("master_link_status:up", "INFO", "replication")
        # The sync invalidates all keys, and the stream begins with SELECT. Neither belongs to a case.
        await self._track([])
        await self._drain()

    async def set_mode(self, mode: Mode) -> None:
        if self._listeners.pop("monitor", None):
            self._monitor.send([("RESET",)])
            while await self._monitor.reply() != "RESET":
                pass
        self._listeners.pop("own-invalidations", None)
        await self._client.call("CLIENT", "TRACKING", "ON" if mode == "tracking" else "OFF")
        if mode == "tracking" and not self._is_replica:
            self._listeners["own-invalidations"] = self._client
        if mode == "monitor":
            await self._monitor.call("MONITOR")
            self._listeners["monitor"] = self._monitor

    async def run(self, row: Row) -> Report:
        path, case, mode = row
        run = next(self._runs)
        self._keys = {f"${name}": f"{self._tags[core]}{run:06}:{name}" for name, core in zip("abc", path.cores, strict=True)}
        await self._set_up(case, mode)
        commands = [self._command(part, path, case) for part in path.frame.split("; ")]
        if case.name == "WATCH":
            commands.append(["UNWATCH"])
        self._client.transport.write(b"".join(map(_encode, commands)))
        if row.wakes:
            await (self._writer if self._is_replica else self._admin).wait_for("blocked_clients:1", "INFO", "clients")
            await self._writer.call(*self._expand(case.wake))
        report = {"replies": [_hide_sha(ascii(await self._client.reply()), commands) for _ in commands]}
        report |= await self._drain()
        report |= await self._statistics()
        report |= await self._command_logs(case)
        if "own-invalidations" in report:
            report["tracked-reads"] = (await self._write([f"SET {key} x" for key in self._keys]))["own-invalidations"]
        if case is HUGE:
            await self._write(["DEL $a"])
        return {aspect: [self._shorten(line) for line in lines] for aspect, lines in report.items()}

    def _shorten(self, text: str) -> str:
        """Reduces this run's keys and the target's port to their placeholders, and long values to their lengths."""
        for name, key in self._keys.items():
            text = text.replace(key, name)
        text = text.replace(f"127.0.0.1 {self._words['$target']} ", "127.0.0.1 $target ")
        text = re.sub(r"\b\d{13}\b", _relative_time, text)
        return re.sub("v{20,}", lambda run: f"<{len(run[0])}>", text)

    def _expand(self, text: str) -> list[str]:
        return [self._keys.get(word) or self._words.get(word, word) for word in text.split()]

    def _command(self, part: str, path: Path, case: Case) -> Command:
        """Returns the command for one part of a path's frame."""
        command = self._expand(case.command if part == "*" else part.removeprefix("script "))
        if not path.is_script:
            return command
        declared = [key for name, key in self._keys.items() if name == "$c" or name in case.command.split()]
        keys = [] if path.via == "undeclared" else declared
        rest = [word for word in command[1:] if word not in keys]
        words = [f"KEYS[{keys.index(word) + 1}]" if word in keys else f"ARGV[{rest.index(word) + 1}]" for word in command[1:]]
        spin = SPIN if path.via == "suspended" else ""
        return ["EVAL", f"{spin}return redis.call('{command[0]}',{','.join(words)})", len(keys), *keys, *rest]

    def _fences(self) -> list[str]:
        return [f"{tag}fence" for tag in self._tags]

    async def _track(self, keys: list[str]) -> None:
        await self._tracker.pipeline([("TYPE", key) for key in keys + self._fences()])
        if "own-invalidations" in self._listeners:
            await self._client.pipeline([("TYPE", key) for key in self._fences()])

    async def _write(self, commands: list[str]) -> Report:
        """Runs commands that are not part of the case, and returns what the listeners received."""
        await self._track([])
        for command in commands:
            await self._writer.call(*self._expand(command))
        return await self._drain()

    async def _set_up(self, case: Case, mode: Mode) -> None:
        setup = case.setup.split("; ") if case.setup else []
        if "$sha" in case.command:
            setup.append("SCRIPT LOAD $script")
        if setup:
            await self._write(setup)
        expires = " PX " in case.setup
        await self._track([] if expires else list(self._keys.values()))  # Reading an expired key would delete it.
        await self._tracker.call("PUBLISH", "start", "")
        while (await self._subscriber.reply())[2] != "start":
            pass
        if expires:
            await asyncio.sleep(0.005)
        threshold = DEFAULT_SLOW_MICROSECONDS if case is HUGE else 0 if mode == "slowlog" else -1
        resets = [("SLOWLOG", "RESET") if name == "slowlog" else ("COMMANDLOG", "RESET", name) for name in self._logs]
        await self._admin.pipeline([("CONFIG", "SET", "slowlog-log-slower-than", threshold), *resets, ("CONFIG", "RESETSTAT")])

    async def _drain(self) -> Report:
        """Writes a fence key on each core, and returns what each listener received up to those writes."""
        await self._writer.pipeline([("APPEND", key, "x") for key in self._fences()])
        report = {}
        for aspect, link in self._listeners.items():
            lines: list[str] = []
            if link is self._client:
                lines, self._own_invalidations = self._own_invalidations, []
            while sum("fence" in line for line in lines) < CORES:
                lines += self._lines(aspect, await link.message())
            report[aspect] = [line for line in lines if "fence" not in line]
        return report

    def _lines(self, aspect: str, message: Any) -> list[str]:
        if aspect == "events":
            channel, event = message[2:]
            return [] if "fence" in channel and event != "append" else [f"{event} {channel.removeprefix('__keyspace@0__:')}"]
        if aspect == "monitor":
            source, _, text = message.replace('"', "").partition("] ")
            if source.split()[-1] in self._own_addresses or (text.startswith("TYPE") and "fence" in text):
                return []
            return [f"lua: {text}" if source.endswith("lua") else text]
        return list(message[1] or ["all keys"])

    async def _statistics(self) -> Report:
        info = await self._admin.info("commandstats", "errorstats", "stats")
        commands = []
        for field, value in info.items():
            name = field.removeprefix("cmdstat_")
            if name != field and name not in OWN_COMMANDS:
                counts = {kind: int(number) for kind, number in re.findall(r"(\w*calls)=(\d+)", value)}
                counts["calls"] -= CORES if name == "append" else 0
                commands += [f"{name} {kind}={number}" for kind, number in counts.items() if number]
        # INFO lists commands and errors in no particular order.
        return {
            "commandstats": sorted(commands),
            "errorstats": sorted(f"{name} {value}" for name, value in info.items() if name.startswith("errorstat_")),
            "stats": [f"{name}={info[name]}" for name in STATISTICS if info[name] != "0"],
        }

    async def _command_logs(self, case: Case) -> Report:
        queries = [("SLOWLOG", "GET", -1) if name == "slowlog" else ("COMMANDLOG", "GET", -1, name) for name in self._logs]
        report = {}
        for aspect, entries in zip(self._logs, await self._admin.pipeline(queries), strict=True):
            entries = [entry for entry in reversed(entries) if entry[4] not in self._own_addresses]
            entries = [entry for entry in entries if entry[3][0] != "APPEND" or entry[3][1] not in self._fences()]
            if case is HUGE and aspect == "slowlog":
                # A busy machine can make any command slow. It is only wrong to charge one for the time of the ZADD.
                limit = max((entry[2] for entry in entries if entry[3][0] == "ZADD"), default=0)
                entries = [entry for entry in entries if entry[2] >= limit * 0.9]
            report[aspect] = [
                " ".join(words) + (f" @{name}" if name else "") + ("" if aspect == "slowlog" else f" ({size} bytes)")
                for _, _, size, words, _, name, *_ in entries
            ]
        return report


async def observe(program: str, rows: Sequence[Row]) -> dict[Row, Report]:
    """Starts a server, and runs the rows on it."""
    reports = {}
    with ExitStack() as stack:

        def start(program: str, name: str) -> int:
            node = stack.enter_context(peers.start(program, name, SETTINGS, CORES))
            stack.callback(node.kill)
            return node.port

        probe = await Probe.open(start(program, "paths"), start(peers.valkey(), "target"))
        stack.callback(probe.close)
        for replicated in (False, True):
            chosen = [row for row in rows if (row.path.via == "replication") == replicated]
            if replicated and chosen:  # The primary is always Valkey, so that all servers apply the same stream.
                await probe.follow(start(peers.valkey(), "primary"))
            for mode in MODES:
                await probe.set_mode(mode)
                for row in (row for row in chosen if row.mode == mode):
                    try:
                        reports[row] = await probe.run(row)
                    except (OSError, RuntimeError) as error:
                        error.add_note(f"{program}, {row.path.name} with {mode}: {row.case}")
                        raise
    return reports


async def keyed_commands(program: str) -> dict[str, bool]:
    """Returns the names of a server's commands that take keys, and whether each can block."""
    with peers.start(program, "commands", {}) as node:
        link = await Link.open(node.port)
        commands = await link.call("COMMAND")
        link.close()
    commands += [subcommand for command in commands for subcommand in command[9]]
    return {
        name: "blocking" in flags
        for name, _, flags, _, _, _, _, _, specs, _ in commands
        if any("not_key" not in spec[spec.index("flags") + 1] for spec in specs)
    }
