"""Sends a case down a path, and records everything that the server reports about it."""

import asyncio
import re
from itertools import count
from typing import Any

from lib.link import Command, Deadline, Link, encode
from lib.node import bulks
from lib.paths.table import HUGE, HUGE_MEMBERS, LARGE_BYTES, Case, Path, comparable

CORES = 3
DEFAULT_SLOW_MICROSECONDS = 10_000
SETTINGS = {
    "commandlog-reply-larger-than": LARGE_BYTES - 1,
    "commandlog-request-larger-than": LARGE_BYTES - 1,
    "enable-debug-command": "local",
    "notify-keyspace-events": "KAmn",
    "repl-diskless-sync-delay": 0,
    "slowlog-max-len": 100_000,
}
# The probe and replication use these commands, so no case does.
IGNORED = {"append", "client", "commandlog", "config", "info", "ping", "publish", "replconf", "select", "slowlog", "type"}
STATISTICS = ("keyspace_hits", "keyspace_misses", "expired_keys", "total_error_replies")
HUGE_ARGUMENTS = bulks(b"%d" % (index // 2) for index in range(2 * HUGE_MEMBERS))
# The lines of each aspect, such as the slow log.
Report = dict[str, list[str]]


def _shorten(text: str) -> str:
    """Reduces keys to their placeholders, and long values to their lengths. Removes expiry times."""
    text = re.sub(r"PXAT \d+", "PXAT", text)
    text = re.sub(r"\{\d+\}\d+:", "$", text)
    return re.sub("v{20,}", lambda run: f"<{len(run[0])}>", text)


def _encode(command: Command) -> bytes:
    if command[-1] != "$huge":
        return encode([command])
    head = [str(word).encode() for word in command[:-1]]
    return b"*%d\r\n" % (len(head) + 2 * HUGE_MEMBERS) + bulks(head) + HUGE_ARGUMENTS


class Probe:
    """The connections to one server. Every run uses new keys."""

    def __init__(self, links: list[Link]) -> None:
        self._client, self._admin, self._tracker, self._broadcast, self._subscriber, self._monitor = self._links = links
        self._writer = self._admin
        self._tags = [f"{{{core:02}}}" for core in range(CORES)]
        self._runs = count()
        self._keys: dict[str, str] = {}
        self._listeners = {"tracking": self._tracker, "bcast": self._broadcast, "events": self._subscriber}
        self._own_invalidations: list[str] = []

    @staticmethod
    async def open(port: int) -> "Probe":
        probe = Probe([await Link.open(port) for _ in range(6)])
        await probe._prepare()
        return probe

    def close(self) -> None:
        for link in self._links:
            link.close()

    async def _prepare(self) -> None:
        if await self._admin.info("coreslot"):
            await self._find_tags()
        await self._admin.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        for link in (self._client, self._tracker, self._broadcast):
            await link.call("HELLO", 3, "SETNAME", "client")
        await self._tracker.call("CLIENT", "TRACKING", "ON")
        await self._broadcast.call("CLIENT", "TRACKING", "ON", "BCAST")
        await self._subscriber.call("PSUBSCRIBE", "*")
        self._client.on_push = lambda push: self._own_invalidations.extend(push[1] or [])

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
        await self._admin.call("REPLICAOF", "127.0.0.1", port)
        await self._admin.wait_for("master_link_status:up", "INFO", "replication")
        self._client = self._writer = await Link.open(port)
        self._links.append(self._writer)

    async def set_monitored(self, monitored: bool) -> None:
        """Starts or stops MONITOR, and the tracking of the client's own reads. Both can change which path a command takes."""
        if monitored:
            await self._monitor.call("MONITOR")
            self._listeners["monitor"] = self._monitor
        elif self._listeners.pop("monitor", None):
            self._monitor.send([("RESET",)])
            while await self._monitor.reply() != "RESET":
                pass
        await self._client.call("CLIENT", "TRACKING", "ON" if monitored else "OFF")

    async def run(self, path: Path, case: Case) -> Report:
        run = next(self._runs)
        self._keys = {f"${name}": f"{self._tags[core]}{run}:{name}" for name, core in zip("abc", path.cores, strict=True)}
        await self._set_up(case)
        commands = [self._wrap(path, case) if part == "*" else self._expand(part) for part in path.frame.split("; ")]
        self._client.transport.write(b"".join(map(_encode, commands)))
        if case.wake:
            await self._admin.wait_for("blocked_clients:1", "INFO", "clients")
            await self._admin.call(*self._expand(case.wake))
        report = {"replies": [str(await self._client.reply()) for _ in commands]}
        report |= await self._drain()
        if "monitor" in report:
            report = {"monitor": report["monitor"]}
            if path.via != "replication":
                report["tracked-reads"] = await self._tracked_reads()
        else:
            report |= await self._statistics() | await self._command_logs(case)
        if case is HUGE:
            await self._track([])
            await self._writer.call("DEL", self._keys["$a"])
            await self._drain()  # A replica might otherwise report the deletion during the next run.
        return {aspect: comparable(path, aspect, [_shorten(line) for line in lines]) for aspect, lines in report.items()}

    def _expand(self, text: str) -> Command:
        return [self._keys.get(word, word) for word in text.replace("$large", "v" * LARGE_BYTES).split()]

    def _wrap(self, path: Path, case: Case) -> Command:
        command = self._expand(case.command)
        if path.via not in ("script", "undeclared"):
            return command
        keys = [word for word in (*command, self._keys["$c"]) if word in self._keys.values() and path.via == "script"]
        rest = [word for word in command[1:] if word not in keys]
        words = [f"KEYS[{keys.index(word) + 1}]" if word in keys else f"ARGV[{rest.index(word) + 1}]" for word in command[1:]]
        return ["EVAL", f"return redis.call('{command[0]}',{','.join(words)})", len(keys), *keys, *rest]

    def _fences(self) -> list[str]:
        return [f"{tag}fence" for tag in self._tags]

    async def _track(self, keys: list[str]) -> None:
        await self._tracker.pipeline([("TYPE", key) for key in keys + self._fences()])

    async def _set_up(self, case: Case) -> None:
        if case.setup:
            await self._track([])
            await self._writer.call(*self._expand(case.setup))
            await self._drain()
        expires = " PX " in case.setup
        await self._track([] if expires else list(self._keys.values()))  # Reading an expired key would delete it.
        await self._tracker.call("PUBLISH", "start", "")
        while (await self._subscriber.reply())[2] != "start":
            pass
        await asyncio.sleep(0.005 if expires else 0)
        if "monitor" in self._listeners:
            return
        threshold = DEFAULT_SLOW_MICROSECONDS if case is HUGE else 0
        resets = [("COMMANDLOG", "RESET", name) for name in ("slow", "large-request", "large-reply")]
        await self._admin.pipeline([("CONFIG", "SET", "slowlog-log-slower-than", threshold), *resets, ("CONFIG", "RESETSTAT")])

    async def _drain(self) -> Report:
        """Writes a fence key on each core, and returns what each listener received up to those writes."""
        await self._writer.pipeline([("APPEND", key, "x") for key in self._fences()])
        report = {}
        for aspect, link in self._listeners.items():
            lines: list[str] = []
            while sum("fence" in line for line in lines) < CORES:
                lines += self._lines(aspect, await link.message())
            lines = [line for line in lines if "fence" not in line]
            # The order of one command's invalidations means nothing, and BCAST may merge those of one key.
            if aspect in ("tracking", "bcast"):
                lines = sorted(map(_shorten, set(lines) if aspect == "bcast" else lines))
            report[aspect] = lines
        return report

    @staticmethod
    def _lines(aspect: str, message: Any) -> list[str]:
        if aspect == "events":
            key, event = message[2].partition(":")[2], message[3]
            return [] if "fence" in key and event != "append" else [f"{event} {key}"]
        if aspect == "monitor":
            source, _, text = message.replace('"', "").partition("] ")
            if text.split()[0].lower() in IGNORED - {"append"}:
                return []
            return [f"lua: {text}" if source.endswith("lua") else text]
        return list(message[1] or [])

    async def _statistics(self) -> Report:
        info = await self._admin.info("commandstats", "errorstats", "stats")
        commands = {name.removeprefix("cmdstat_"): value for name, value in info.items() if name.startswith("cmdstat_")}
        return {
            "commandstats": sorted(
                f"{name} {' '.join(re.findall(r'[a-z_]*calls=[1-9][0-9]*', value))}"
                for name, value in commands.items()
                if name.partition("|")[0] not in IGNORED
            ),
            "errorstats": sorted(f"{name} {value}" for name, value in info.items() if name.startswith("errorstat_")),
            "stats": [f"{name}={info[name]}" for name in STATISTICS if info[name] != "0"],
        }

    async def _command_logs(self, case: Case) -> Report:
        queries: dict[str, Command] = {name: ("COMMANDLOG", "GET", -1, name) for name in ("large-request", "large-reply")}
        queries["slowlog"] = ("SLOWLOG", "GET", -1)
        report = {}
        for aspect, entries in zip(queries, await self._admin.pipeline(list(queries.values())), strict=True):
            entries = [entry for entry in reversed(entries) if entry[3][0].lower() not in IGNORED]
            if case is HUGE and aspect == "slowlog":
                # A busy machine can make any command slow. It is only wrong to charge one for the time of the ZADD.
                limit = max((entry[2] for entry in entries if entry[3][0] == "ZADD"), default=0)
                entries = [entry for entry in entries if entry[2] >= limit * 0.9]
            report[aspect] = [
                " ".join(words[:2] if case is HUGE else words)
                + (f" @{name}" if name else "")
                + ("" if aspect == "slowlog" else f" ({size} bytes)")
                for _, _, size, words, _, name, *_ in entries
            ]
        return report

    async def _tracked_reads(self) -> list[str]:
        """Overwrites all keys, and returns the invalidations that the client has received during this run."""
        await self._client.pipeline([("TYPE", key) for key in self._fences()])
        await self._track([])
        await self._admin.pipeline([("SET", key, "x") for key in self._keys.values()])
        await self._drain()
        deadline = Deadline("the client's invalidations")
        while await self._client.call("PING") and not set(self._fences()) <= set(self._own_invalidations):
            await deadline.pause()
        keys = sorted(_shorten(key) for key in self._own_invalidations if "fence" not in key)
        self._own_invalidations.clear()
        return keys
