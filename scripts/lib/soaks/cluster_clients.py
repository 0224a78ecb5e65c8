"""The clients of `cluster-soak`. They check that no fault loses an acknowledged write, executes a command twice, or causes an
error that the cluster protocol does not define.

Custom clients increment counters, update key pairs atomically, send random pipelines and poll CLUSTER SLOTS. redis-py adds
unique set members, because its automatic retries could increment a counter twice. memtier_benchmark also runs, if it is
installed.
"""

from __future__ import annotations

import os
import random
import re
import shutil
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from typing import Any

from lib.cluster import slot_of
from lib.node import require
from lib.soaks import client as soak_client
from lib.soaks.client import DISCONNECT_MODES, Command, ReplyError
from lib.soaks.mix import Mix
from lib.soaks.workers import LOOPS_PER_MS, SLOW, TWO_KEYS

COUNTERS = 400
PAIRS = 100
SETS = 200
HOT_TAGS = (460, 450, 335)  # hash tags: one per primary, each in a slot that resharding moves first
MAX_REDIRECTS = 10
MAX_UNAVAILABLE_SECONDS = 60  # how long a key may be unavailable: the time from a kill to full recovery, plus a margin
STUCK_SECONDS = 10
PAUSE_SECONDS = 0.002  # between operations, so that the clients leave CPU time for the cluster
# Errors that clients must handle: https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/
CLUSTER_ERRORS = ("MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING")
# Runs a command on a key, at the node that holds the key.
KeyCall = Callable[[str, str], Any]
# memtier_benchmark's messages for an invalid reply.
INVALID_REPLY = ("response parsing failed", "authentication failed", "HELLO failed", "caught")
# memtier_benchmark's messages for unavailable nodes, which are tolerated. "cluster slot failed" is expected from a node that
# was removed from the cluster. The message does not name the node, so `Routes` checks CLUSTER SLOTS on the remaining nodes.
UNREACHABLE = "onnection dropped|onnection error|connect failed|Connection timeout|cluster slot failed"


class Client(threading.Thread):
    """A client thread that runs until stopped. `done` counts acknowledged operations, and `unexpected` counts violations."""

    kind = ""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.done, self.stopping = 0, False
        self.unexpected: Counter[str] = Counter()

    def work(self) -> None:
        """Performs one unit of work."""
        raise NotImplementedError

    def check_data(self, call: KeyCall) -> Iterable[str]:
        """Checks the stored data, and returns a message for each violation. Called after all clients have stopped."""
        return ()

    def report(self) -> str:
        """Returns additional statistics for the log."""
        return ""

    def run(self) -> None:
        try:
            while not self.stopping:
                self.work()
                time.sleep(PAUSE_SECONDS)
        except Exception as error:  # report every exception, or a dead thread would look like a pass
            self.unexpected[f"the client failed with {error!r}"] += 1

    def stop(self) -> None:
        self.stopping = True
        self.join(90)
        if self.is_alive():
            self.unexpected["the client is stuck"] += 1


class Counting(Client):
    """Increments its own counters. Follows redirects, but never resends an INCR that may have been executed."""

    kind, count = "counting", COUNTERS

    def __init__(self, number: int, ports: list[int]) -> None:
        super().__init__()
        self.random, self.number, self.ports = random.Random(f"{self.kind} {number}"), number, ports
        self.connections: dict[int, soak_client.Client] = {}
        self.owners: dict[int, int] = {}
        # Per counter: acknowledged INCRs, and INCRs with an unknown outcome because the connection was lost.
        self.acknowledged: Counter[int] = Counter()
        self.unacknowledged: Counter[int] = Counter()
        self.rejected: dict[int, tuple[float, str]] = {}  # per counter: the time and reason of the first rejection

    def names(self, counter: int) -> list[str]:
        """Returns the keys of a counter, which are all in the same slot."""
        return [f"counter:{self.number}:{counter}"]

    def change(self, counter: int) -> list[Command]:
        """Returns the commands that increment all keys of a counter."""
        return [["INCR", name] for name in self.names(counter)]

    def work(self) -> None:
        """Increments one counter and records the outcome."""
        counter = self._choose_counter()
        slot = slot_of(self.names(counter)[0])
        try:
            if not (rejection := self._send(slot, self.change(counter))):
                self.acknowledged[counter] += 1
                self.done += 1
                self.rejected.pop(counter, None)
                return
            self._record_rejection(counter, rejection)
        except OSError:
            self.unacknowledged[counter] += 1
        # The slot may be moving to a new owner, which takes a while.
        self.owners.pop(slot, None)
        time.sleep(0.05)

    def _choose_counter(self) -> int:
        """Picks a counter, preferring those whose last increment was rejected. Without a successful retry between two outages,
        they would be measured as one long outage."""
        if self.rejected and self.random.random() < 0.5:
            return self.random.choice(list(self.rejected))
        return self.random.randrange(self.count)

    def _record_rejection(self, counter: int, rejection: str) -> None:
        """Records a rejection, and reports a key that stays unavailable for too long, even if the errors are valid."""
        since, _ = self.rejected.setdefault(counter, (time.monotonic(), rejection))
        if time.monotonic() > since + MAX_UNAVAILABLE_SECONDS:
            self.unexpected[f"{self.kind} rejected for {MAX_UNAVAILABLE_SECONDS} s: {rejection}"] += 1
            del self.rejected[counter]

    def _send(self, slot: int, commands: list[Command]) -> str | None:
        """Returns None on success, or the reason for a rejection. Raises OSError if the outcome is unknown."""
        port, asking = self.owners.get(slot) or self.random.choice(self.ports), False
        for _ in range(MAX_REDIRECTS):
            connection = self.connections.setdefault(port, soak_client.Client(port))
            try:
                connection.socket = connection.socket or connection.connect()
            except OSError:
                return "connection failed"
            begin: list[Command] = [["ASKING"]] if asking else []
            if not (error := self._first_error(connection.pipeline(begin + commands))):
                if not asking:
                    self.owners[slot] = port
                return None
            code, *rest = error.split()
            asking = code == "ASK"
            if code not in ("MOVED", "ASK"):
                return code
            port = int(rest[1].rpartition(":")[2])
        return "too many redirects"

    def _first_error(self, replies: list[Any]) -> str | None:
        """Returns the first error, if any. Records partial transactions and undefined errors as violations."""
        for reply in replies:
            if isinstance(reply, ReplyError):
                if not str(reply).startswith(CLUSTER_ERRORS):
                    self.unexpected[str(reply)] += 1
                return str(reply)
            if isinstance(reply, list) and (errors := [str(each) for each in reply if isinstance(each, ReplyError)]):
                self.unexpected[f"a transaction was partially executed: {errors[0]}"] += 1
                return errors[0]
        return None

    def check_data(self, call: KeyCall) -> Iterable[str]:
        """Reports counters whose values contradict the recorded outcomes."""
        for counter in {**self.acknowledged, **self.unacknowledged}:
            minimum, maximum = self.acknowledged[counter], self.acknowledged[counter] + self.unacknowledged[counter]
            values = [int(call("GET", name) or 0) for name in self.names(counter)]
            if len(set(values)) > 1:
                yield f"{self.names(counter)} are {values}, but must be equal"
            if not minimum <= values[0] <= maximum:
                yield f"{self.names(counter)} are {values}: {minimum} INCRs were acknowledged, {maximum - minimum} unknown"

    def report(self) -> str:
        """Returns a summary of the increments whose outcome is unknown."""
        return f"{self.unacknowledged.total()} with unknown outcome"


class Pairs(Counting):
    """Increments two keys atomically in scripts and transactions, some of them slow."""

    kind, count = "pairs", PAIRS

    def names(self, counter: int) -> list[str]:
        """Returns the pair's two keys."""
        return [f"{{pair:{self.number}:{counter}}}:{side}" for side in "ab"]

    def change(self, counter: int) -> list[Command]:
        """Returns a script that runs for up to 30 ms, either alone or between two commands of a transaction."""
        names, loops = self.names(counter), int(LOOPS_PER_MS * self.random.choice((0, 1, 3, 10, 30)))
        if self.random.random() < 0.7:
            return [["EVAL", TWO_KEYS, 2, *names, loops]]
        return [["MULTI"], ["INCR", names[0]], ["EVAL", SLOW, 1, names[0], loops], ["INCR", names[1]], ["EXEC"]]


class RandomCommands(Client):
    """Sends random pipelines to random nodes, and sometimes disconnects without reading. Does not check values."""

    kind = "everything"

    def __init__(self, seed: int, ports: list[int], for_redis: bool) -> None:
        super().__init__()
        self.random, self.ports, self.for_redis = random.Random(f"{self.kind} {seed}"), ports, for_redis
        self.mix = Mix(self.random, databases=1, tags=range(30), for_redis=for_redis)
        self.reported: Counter[str] = Counter()

    def choose_port(self) -> int:
        """Returns the port of the node that receives the next pipelines."""
        return self.random.choice(self.ports)

    def work(self) -> None:
        """Sends several pipelines on one connection."""
        with soak_client.Client(self.choose_port()) as connection:
            try:
                for _ in range(self.random.randrange(10)):
                    self.done += len(connection.pipeline(self.mix.pipeline()))
                commands, how = self.mix.pipeline(), self.random.choice(DISCONNECT_MODES)
                connection.send_and_disconnect(commands, how, self.random.uniform(0, 0.01))
            except OSError:
                time.sleep(0.05)
            self.unexpected += connection.unexpected
            self.reported.update({text.split()[0]: count for text, count in connection.errors.items()})

    def report(self) -> str:
        """Returns the most frequent errors."""
        return f"errors: {dict(self.reported.most_common(5))}"


class HotKeys(RandomCommands):
    """Sends random pipelines for a few keys to their owner, so that values grow large and TTLs change before expiry."""

    kind = "hot keys"

    def choose_port(self) -> int:
        """Chooses a hash tag, and returns its owner's port."""
        tag, port = self.random.choice(HOT_TAGS), super().choose_port()
        self.mix = Mix(self.random, databases=1, keys=8, tags=[tag], for_redis=self.for_redis)
        with soak_client.Client(port) as connection, suppress(OSError):
            if (reported := str(connection.call("EXISTS", f"{{{tag}}}"))).startswith("MOVED"):
                return int(reported.rpartition(":")[2])
        return port


class Routes(Client):
    """Polls CLUSTER SLOTS on the permanent nodes. Each must return a slot map, even directly after startup."""

    kind = "routes"

    def __init__(self, ports: list[int]) -> None:
        super().__init__()
        self.connections = cycle([soak_client.Client(port) for port in ports])

    def work(self) -> None:
        """Queries the next node."""
        connection = next(self.connections)
        with suppress(OSError):
            table = connection.call("CLUSTER", "SLOTS")
            if isinstance(table, list) and table:
                self.done += 1
            elif not str(table).startswith("LOADING"):
                self.unexpected[f"CLUSTER SLOTS on port {connection.port} returned {table!r}"] += 1


class RedisPy(Client):
    """Uses redis-py with its default redirect and retry handling, and adds unique members to sets."""

    kind = "redis-py"

    def __init__(self, port: int) -> None:
        super().__init__()
        self.redis = require("redis")
        self.client = self.redis.RedisCluster(host="127.0.0.1", port=port)
        self.turn = 0
        self.added: dict[str, set[str]] = {}
        self.errors: Counter[str] = Counter()
        self.values: dict[str, list[str | None]] = {}  # per key: the last acknowledged value, and later unacknowledged ones

    def work(self) -> None:
        """Writes and reads a string, then adds set members."""
        self.turn += 1
        try:
            self.write_and_read()
            self.add_members()
        except (self.redis.RedisError, self.redis.exceptions.RedisClusterException, OSError) as error:
            self.errors[type(error).__name__] += 1
            if not self.is_expected(error):
                self.unexpected[f"{type(error).__name__}: {str(error)[:150]}"] += 1
            time.sleep(0.1)

    def is_expected(self, error: Exception) -> bool:
        """Returns whether the error is expected: a network error, a cluster error or exhausted retries."""
        errors = self.redis.exceptions
        kinds = (OSError, errors.ConnectionError, errors.TimeoutError, errors.ClusterError, errors.RedisClusterException)
        return isinstance(error, kinds) or str(error).removeprefix("-").startswith(CLUSTER_ERRORS)

    def write_and_read(self) -> None:
        """Writes a key and checks that it reads back."""
        key, value = f"py:{self.turn % 3000}", f"value {self.turn}".encode()
        self.values.setdefault(key, [None]).append(value.decode())
        self.client.set(key, value)
        self.values[key] = [value.decode()]
        found = self.client.get(key)
        if found != value:
            self.unexpected[f"{key} holds {found!r} instead of the acknowledged {value!r}"] += 1
        self.done += 2

    def add_members(self) -> None:
        """Adds members to many sets in one pipeline."""
        pipe, turns = self.client.pipeline(), range(self.turn * 20, self.turn * 20 + 20)
        for member in turns:
            pipe.sadd(f"set:{member % SETS}", member)
        pipe.execute()
        for member in turns:
            self.added.setdefault(f"set:{member % SETS}", set()).add(str(member))
        self.done += len(turns)

    def check_data(self, call: KeyCall) -> Iterable[str]:
        """Reports strings with impossible values, and sets with missing or unexpected members."""
        for key, values in self.values.items():
            if (value := call("GET", key)) not in values:
                yield f"{key} is {value}, and not one of {values}"
        for key, added in self.added.items():
            found = set(call("SMEMBERS", key) or ())
            if missing := added - found:
                yield f"{key} lacks {len(missing)} of {len(added)} members: {sorted(missing)[:3]}"
            if unexpected := [
                member
                for member in found
                if int(member) % SETS != int(key.partition(":")[2]) or int(member) >= self.turn * 20 + 20
            ]:
                yield f"{key} has members that were never added: {unexpected[:3]}"

    def report(self) -> str:
        """Returns the counts of the errors that redis-py raised."""
        return f"errors after retries: {dict(self.errors)}"


class Memtier(Client):
    """Runs memtier_benchmark in cluster mode and checks the errors that it prints. It can exit or hang after a disconnect, so
    it is restarted and the restarts are counted. The other clients check that nodes respond."""

    kind = "memtier_benchmark"

    def __init__(self, program: str, port: int, folder: Path) -> None:
        super().__init__()
        self.program, self.port, self.path = program, port, folder / "memtier"
        self.exits: Counter[str] = Counter()
        self.reported: Counter[str] = Counter()

    def work(self) -> None:
        """Runs memtier_benchmark once and checks its output."""
        command = [
            self.program,
            "-s",
            "127.0.0.1",
            "-p",
            str(self.port),
            "-t",
            "1",
            "-c",
            "4",
            "--cluster-mode",
            "--pipeline",
            "4",
            "--test-time",
            "3000",
        ]
        command += ["--key-maximum", "20000", "--ratio", "1:1", "--rate-limiting", "50", "--hide-histogram"]
        with open(self.path, "wb") as out:
            process = subprocess.Popen(command, stdout=out, stderr=out)
        self.track_progress(process)
        if not self.stopping:
            how = "got stuck" if process.poll() is None else f"exited with {process.returncode}"
            last = next((line for line in reversed(self.lines()) if line and "[RUN" not in line), "nothing")
            self.exits[f"{how} after {re.sub(r'[0-9]+', 'N', last)[:100]!r}"] += 1
        process.kill()
        process.wait()
        self.verify()

    def track_progress(self, process: subprocess.Popen[bytes]) -> None:
        """Tracks the process's progress until it exits, hangs or is asked to stop."""
        last, since = 0, time.monotonic()
        while process.poll() is None and not self.stopping and time.monotonic() < since + STUCK_SECONDS:
            time.sleep(0.2)
            now = self.ops()
            if now != last:
                # memtier_benchmark resets its operation count after it has lost all connections.
                self.done += now - last if now > last else now
                last, since = now, time.monotonic()

    def verify(self) -> None:
        """Classifies the error replies, protocol errors and connection errors in the output."""
        for line in self.lines():
            reported = line.partition("handle error response: ")[2].removeprefix("-")
            if reported and not reported.startswith(CLUSTER_ERRORS):
                self.unexpected[reported] += 1
            elif reported:
                self.reported[reported.split()[0]] += 1
            elif any(marker in line for marker in INVALID_REPLY):
                self.unexpected[line] += 1
            elif found := re.search(UNREACHABLE, line):
                self.reported[found[0]] += 1

    def lines(self) -> list[str]:
        """Returns the output so far."""
        return self.path.read_text(errors="replace").replace("\r", "\n").splitlines()

    def ops(self) -> int:
        """Returns the latest operation count, which memtier_benchmark prints every second."""
        reported = [re.search(r"(\d+) ops,", line) for line in self.lines()[-3:]]
        return max((int(found[1]) for found in reported if found), default=0)

    def report(self) -> str:
        """Returns the restart and error counts."""
        exits = ", ".join(f"{count} times it {how}" for how, count in self.exits.items())
        return f"{self.exits.total()} restarts: {exits or 'none'}; errors: {dict(self.reported)}"

    def __str__(self) -> str:
        return f"memtier_benchmark, which printed {self.lines()[-6:]},"


def memtier() -> str | None:
    """Returns the path of memtier_benchmark, if it is installed."""
    return os.environ.get("MEMTIER") or shutil.which("memtier_benchmark")
