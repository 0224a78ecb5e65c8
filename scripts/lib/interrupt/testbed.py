"""The nodes of one case, and what must hold for them. Copies are judged by the keys that each node really holds."""

from __future__ import annotations

import os
import signal
import subprocess
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from itertools import cycle
from pathlib import Path
from typing import Any

from lib.cluster import fields, slot_of, wait_until
from lib.node import SLOTS, Connection, Node, binary

PORT = 6379
PASSWORD = "secret"
REPLY_SECONDS = 60
# Two keys in each of 40 slots.
KEYS = [f"{{{tag * 7919}}}{half}" for tag in range(40) for half in "ab"]
SETTINGS = """\
cluster-enabled yes
data-cores 1
save ""
repl-diskless-sync-delay 0
repl-backlog-size 16kb
cluster-ping-interval 500
"""
LOGINS = f"requirepass {PASSWORD}\nmasterauth {PASSWORD}\n"


class Violation(Exception):
    """The tool has broken a promise."""


def value_of(key: str) -> str:
    """The values overflow the replication backlog, so that a node that restarts empty needs a full sync."""
    return f"value of {key}".ljust(2048)


class Host(Node):
    """A node on port 6379 of its own address."""

    def __init__(self, ip: str, config: Path, settings: str) -> None:
        self.ip, self.address, self.config = ip, f"{ip}:{PORT}", config
        self._lock = threading.Lock()
        self._connection: Connection | None = None
        config.write_text(f"{SETTINGS}port {PORT}\nbind {ip}\nbind-source-addr {ip}\ncluster-announce-ip {ip}\n{settings}")
        super().__init__([binary(), str(config)], PORT, name=ip)

    def connect(self, timeout: float = REPLY_SECONDS) -> Connection:
        connection = Connection(PORT, timeout, self.ip)
        connection.pipeline([("AUTH", PASSWORD)])
        return connection

    def call(self, *args: object, timeout: float = REPLY_SECONDS) -> Any:
        """Reuses a connection, unless the node has closed it."""
        with self._lock:
            try:
                with suppress(ConnectionError):
                    if self._connection:
                        return self._connection.call(*args)
                self._connection = self.connect(timeout)
                return self._connection.call(*args)
            except TimeoutError:
                raise TimeoutError(f"{self.ip} does not answer {args}: {self.describe_threads()}") from None

    def keys(self) -> set[str]:
        """Returns no keys if the node is down or loading."""
        with suppress(ConnectionError, RuntimeError):
            return set(self.call("KEYS", "*"))
        return set()

    def values(self, keys: Iterable[str]) -> list[Any]:
        with closing(self.connect()) as connection:
            return connection.pipeline([("READONLY",), *(("GET", key) for key in keys)])[1:]

    def rows(self) -> list[list[str]]:
        return [line.split() for line in self.call("CLUSTER", "NODES").splitlines()]

    def myself(self) -> list[str]:
        return next(row for row in self.rows() if "myself" in row[2])

    def slots(self) -> set[int]:
        ranges = [text.split("-") for text in self.myself()[8:] if not text.startswith("[")]
        return {slot for ends in ranges for slot in range(int(ends[0]), int(ends[-1]) + 1)}

    def is_syncing(self) -> bool:
        """Returns whether the node waits for its primary's data, or takes part in a slot migration."""
        with suppress(ConnectionError, RuntimeError):
            jobs = [dict(zip(job[::2], job[1::2], strict=True)) for job in self.call("CLUSTER", "GETSLOTMIGRATIONS")]
            is_moving = any(job["state"] not in ("success", "failed", "cancelled") for job in jobs)
            return is_moving or fields(self.call("INFO", "replication")).get("master_link_status") == "down"
        return False

    def shut_down(self) -> None:
        self.process.terminate()
        self.process.wait(60)


class Testbed:
    """Use with `with`. `subnet` is the first three parts of the nodes' addresses, and `library` the compiled `gate.c`."""

    def __init__(self, subnet: str, folder: Path, library: Path) -> None:
        self.subnet, self.folder, self.library = subnet, folder, library
        self.gate, self.backups, self.log = folder / "gate", folder / "backups", folder / "tool.log"
        self.environment = {**os.environ, "REDISCLI_AUTH": PASSWORD, "TMPDIR": str(folder)}
        self.hosts: list[Host] = []
        self.cleanup = ExitStack()
        # The keys that must exist at all times, by slot, and how often.
        self._guarded: dict[int, set[str]] = {}
        self._copies = 0
        # The node that was restarted last, and the keys that it had.
        self._restarted: tuple[Host, set[str]] | None = None

    def __enter__(self) -> Testbed:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.cleanup.close()
        finally:
            for host in self.hosts:
                host.kill()
                host.stop()

    def next_ip(self) -> str:
        return f"{self.subnet}.{len(self.hosts) + 1}"

    def start(self, count: int, settings: str = LOGINS) -> list[Host]:
        """Starts empty nodes."""
        for _ in range(count):
            self.hosts.append(Host(self.next_ip(), self.folder / f"{self.next_ip()}.conf", settings))
        return self.hosts[len(self.hosts) - count :]

    def cluster(self, shards: int, size: int, keys: Sequence[str] = KEYS, bounds: Sequence[int] = ()) -> list[Host]:
        """Forms a cluster without the tools. Node `i` is in shard `i % shards`, and the primaries come first.

        `bounds` divide the slots, by default evenly."""
        bounds = bounds or [SLOTS * shard // shards for shard in range(shards + 1)]
        hosts = self.start(shards * size)
        for number, host in enumerate(hosts):
            host.call("CLUSTER", "SET-CONFIG-EPOCH", number + 1)
            if number < shards:
                host.call("CLUSTER", "ADDSLOTSRANGE", bounds[number], bounds[number + 1] - 1)
            for other in hosts[:number]:
                host.call("CLUSTER", "MEET", other.ip, PORT)
        for replica, primary in zip(hosts[shards:], cycle(hosts[:shards]), strict=False):
            replicate(replica, primary)
        settle(lambda: check_shape(hosts, [size] * shards, []))
        load(hosts, keys)
        settle(lambda: check_shape(hosts, [size] * shards, keys))
        return hosts

    def tool(self, *arguments: object) -> None:
        """Runs a subcommand without interruption, to prepare a case."""
        command = [binary(), "cluster", *map(str, arguments)]
        result = subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=120)
        assert result.returncode == 0, result

    def crash(self, hosts: Sequence[Host]) -> None:
        """Kills nodes at the same instant, so that none of them votes for the successor of another."""
        for host in hosts:
            host.send_signal(signal.SIGSTOP)
        for host in hosts:
            host.kill()

    def guard(self, copies: int, keys: Iterable[str] = KEYS) -> None:
        """From now on, requires `copies` complete copies of each slot of `keys`."""
        guarded = defaultdict(set)
        for key in keys:
            guarded[slot_of(key)].add(key)
        self._guarded, self._copies = guarded, copies

    def excuse(self, host: Host) -> None:
        """Counts the keys of a node that is about to restart, until another node restarts."""
        keys = host.keys()
        if self._restarted and self._restarted[0] is host:
            keys |= self._restarted[1]
        self._restarted = host, keys

    def check_copies(self) -> None:
        # The nodes are read one after another, so a single look can miss a slot that moves meanwhile.
        short = set(self._guarded)
        for _ in range(3):
            held = self._holdings() if short else {}
            holders = {slot: [ip for ip, own in held.items() if self._guarded[slot] <= own] for slot in short}
            short = {slot for slot in short if len(holders[slot]) < self._copies}
        if short:
            slot = min(short)
            raise Violation(f"{len(short)} slots have fewer than {self._copies} copies: slot {slot} is only on {holders[slot]}")

    def _holdings(self) -> dict[str, set[str]]:
        held = {host.ip: host.keys() for host in self.hosts}
        if restarted := self._restarted:
            host, keys = restarted
            held[host.ip] |= keys
        return held

    def delay_syncs(self, seconds_per_key: float) -> None:
        for host in self.hosts:
            with suppress(ConnectionError):
                host.call("CONFIG", "SET", "rdb-key-save-delay", int(seconds_per_key * 1e6))


def replicate(replica: Host, primary: Host) -> None:
    name = primary.call("CLUSTER", "MYID")
    wait_until("the replica to discover its primary", lambda: replica.call("CLUSTER", "REPLICATE", name))


def load(hosts: Sequence[Host], keys: Sequence[str]) -> None:
    for host in hosts:
        slots = host.slots()
        with closing(host.connect()) as connection:
            for key in keys:
                if slot_of(key) in slots:
                    connection.call("SET", key, value_of(key))


def expect(condition: object, problem: str) -> None:
    if not condition:
        raise Violation(problem)


def settle(check: Callable[[], None], seconds: float = 30) -> None:
    """Waits until `check` passes, which may take some rounds of gossip."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with suppress(Violation, RuntimeError):
            return check()
        time.sleep(0.25)
    return check()


def check_shape(hosts: Sequence[Host], sizes: Sequence[int], keys: Sequence[str], dead: int = 0) -> None:
    """Checks that `hosts` are a cluster with shards of these `sizes`, and that each node has exactly its shard's keys.

    The nodes may know `dead` other nodes."""
    for host in hosts:
        expect("cluster_state:ok" in host.call("CLUSTER", "INFO"), f"{host.ip} reports that the cluster is down")
    own = {host: host.myself() for host in hosts}
    roles = {row[0]: row[3] for row in own.values()}
    shards = defaultdict(list)
    for host, row in own.items():
        seen = {other[0]: other[3] for other in host.rows()}
        expect(roles.items() <= seen.items(), f"{host.ip} does not know all members and their roles")
        expect(len(seen) == len(hosts) + dead, f"{host.ip} knows {len(seen)} nodes")
        expect(not host.is_syncing(), f"{host.ip} is not in sync")
        shards[row[0] if row[3] == "-" else row[3]].append(host)
    found = sorted(map(len, shards.values()))
    expect(found == sorted(sizes), f"the shards have {found} nodes instead of {sorted(sizes)}")
    for members in shards.values():
        slots = {slot for host in members for slot in host.slots()}
        expect(slots, f"the shard of {members[0].ip} has no slots")
        wanted = [key for key in keys if slot_of(key) in slots]
        for host in members:
            held = host.keys()
            expect(held == set(wanted), f"{host.ip} has {len(held)} keys instead of its {len(wanted)}")
            expect(host.values(wanted) == list(map(value_of, wanted)), f"{host.ip} has wrong values")


def check_even(hosts: Sequence[Host]) -> None:
    counts = [count for host in hosts if (count := len(host.slots()))]
    expect(max(counts) <= 1.03 * SLOTS / len(counts), f"the slots are uneven: {counts}")


def check_reset(hosts: Sequence[Host]) -> None:
    for host in hosts:
        expect(len(host.rows()) == 1 and not host.keys(), f"{host.ip} was not reset")
