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
from lib.mix import Mix
from lib.node import require
from lib.soaks import client as soak_client
from lib.soaks.client import LEAVING, Command, ReplyError
from lib.soaks.workers import LOOPS_PER_MS, SLOW, TWO_KEYS

COUNTERS = 400
PAIRS = 100
SETS = 200
HOT_TAGS = (460, 450, 335)  # one for each primary, in the slots that a reshard takes first
REDIRECTIONS = 10
REFUSED_SECONDS = 60  # the time from a kill to full recovery, plus a margin
STUCK_SECONDS = 10
PAUSE_SECONDS = 0.002  # between operations, so that the clients leave CPU time for the cluster
# Errors that clients must handle: https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/
DEFINED = ("MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING")
# Runs a command on a key, at the node that holds the key.
Ask = Callable[[str, str], Any]
# memtier_benchmark's messages for an invalid reply.
NO_REPLY = ("response parsing failed", "authentication failed", "HELLO failed", "caught")
# memtier_benchmark's messages for unavailable nodes. A removed node has no slot map, and the message does not name the node, so
# `Routes` checks the remaining nodes instead.
UNREACHED = "onnection dropped|onnection error|connect failed|Connection timeout|cluster slot failed"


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

    def wrong(self, ask: Ask) -> Iterable[str]:
        """Returns the problems in the data. Called after all clients have stopped."""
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
        self.known: Counter[int] = Counter()
        self.unsure: Counter[int] = Counter()
        self.refused: dict[int, tuple[float, str]] = {}  # per counter: the time and reason of the first rejection

    def names(self, counter: int) -> list[str]:
        """The keys of a counter, all of one slot."""
        return [f"counter:{self.number}:{counter}"]

    def change(self, counter: int) -> list[Command]:
        """Returns the commands that increment all keys of a counter."""
        return [["INCR", name] for name in self.names(counter)]

    def work(self) -> None:
        """Increments one counter and records the outcome."""
        counter = self._choose_counter()
        slot = slot_of(self.names(counter)[0])
        try:
            if not (refusal := self._send(slot, self.change(counter))):
                self.known[counter] += 1
                self.done += 1
                self.refused.pop(counter, None)
                return
            self._note_refusal(counter, refusal)
        except OSError:
            self.unsure[counter] += 1
        # The slot may be moving to a new owner, which takes a while.
        self.owners.pop(slot, None)
        time.sleep(0.05)

    def _choose_counter(self) -> int:
        """Prefers a rejected counter. If it were not retried before the next outage, the two outages would look like one."""
        if self.refused and self.random.random() < 0.5:
            return self.random.choice(list(self.refused))
        return self.random.randrange(self.count)

    def _note_refusal(self, counter: int, refusal: str) -> None:
        """Records a rejection, and reports a key that stays unavailable for too long, even if the errors are valid."""
        since, _ = self.refused.setdefault(counter, (time.monotonic(), refusal))
        if time.monotonic() > since + REFUSED_SECONDS:
            self.unexpected[f"{self.kind} rejected for {REFUSED_SECONDS} s: {refusal}"] += 1
            del self.refused[counter]

    def _send(self, slot: int, commands: list[Command]) -> str | None:
        """Returns None on success, or the reason for a rejection. Raises OSError if the outcome is unknown."""
        port, asking = self.owners.get(slot) or self.random.choice(self.ports), False
        for _ in range(REDIRECTIONS):
            connection = self.connections.setdefault(port, soak_client.Client(port))
            try:
                connection.socket = connection.socket or connection.connect()
            except OSError:
                return "connection failed"
            begin: list[Command] = [["ASKING"]] if asking else []
            if not (error := self._refusal(connection.pipeline(begin + commands))):
                if not asking:
                    self.owners[slot] = port
                return None
            word, *rest = error.split()
            asking = word == "ASK"
            if word not in ("MOVED", "ASK"):
                return word
            port = int(rest[1].rpartition(":")[2])
        return "too many redirects"

    def _refusal(self, replies: list[Any]) -> str | None:
        """Returns the first error, if any. Records partial transactions and undefined errors as violations."""
        for reply in replies:
            if isinstance(reply, ReplyError):
                if not str(reply).startswith(DEFINED):
                    self.unexpected[str(reply)] += 1
                return str(reply)
            if isinstance(reply, list) and (errors := [str(each) for each in reply if isinstance(each, ReplyError)]):
                self.unexpected[f"a transaction was partially executed: {errors[0]}"] += 1
                return errors[0]
        return None

    def wrong(self, ask: Ask) -> Iterable[str]:
        """Reports counters whose values contradict the recorded outcomes."""
        for counter in {**self.known, **self.unsure}:
            least, most = self.known[counter], self.known[counter] + self.unsure[counter]
            values = [int(ask("GET", name) or 0) for name in self.names(counter)]
            if len(set(values)) > 1:
                yield f"{self.names(counter)} are {values}, but must be equal"
            if not least <= values[0] <= most:
                yield f"{self.names(counter)} are {values}: {least} INCRs were acknowledged, {self.unsure[counter]} unknown"

    def report(self) -> str:
        """Returns a summary of the increments whose outcome is unknown."""
        return f"{self.unsure.total()} with unknown outcome"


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


class Everything(Client):
    """Sends random pipelines to random nodes, and sometimes disconnects without reading. Does not check values."""

    kind = "everything"

    def __init__(self, seed: int, ports: list[int], for_redis: bool) -> None:
        super().__init__()
        self.random, self.ports, self.for_redis = random.Random(f"{self.kind} {seed}"), ports, for_redis
        self.mix = Mix(self.random, databases=1, tags=range(30), for_redis=for_redis)
        self.reported: Counter[str] = Counter()

    def choose_port(self) -> int:
        """Returns where the next pipelines go."""
        return self.random.choice(self.ports)

    def work(self) -> None:
        """Sends several pipelines on one connection."""
        with soak_client.Client(self.choose_port()) as connection:
            try:
                for _ in range(self.random.randrange(10)):
                    self.done += len(connection.pipeline(self.mix.pipeline()))
                connection.leave(self.mix.pipeline(), self.random.choice(LEAVING), self.random.uniform(0, 0.01))
            except OSError:
                time.sleep(0.05)
            self.unexpected += connection.unexpected
            self.reported.update({text.split()[0]: count for text, count in connection.errors.items()})

    def report(self) -> str:
        """Returns the most frequent errors."""
        return f"errors: {dict(self.reported.most_common(5))}"


class HotKeys(Everything):
    """Sends random pipelines for a few keys to their owner, so that values grow large and TTLs change before expiry."""

    kind = "hot keys"

    def choose_port(self) -> int:
        """Chooses a hash tag, and returns its owner's port."""
        tag, port = self.random.choice(HOT_TAGS), super().choose_port()
        self.mix = Mix(self.random, databases=1, keys=8, tags=[tag], for_redis=self.for_redis)
        with soak_client.Client(port) as connection, suppress(OSError):
            if (reported := str(connection.ask("EXISTS", f"{{{tag}}}"))).startswith("MOVED"):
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
            table = connection.ask("CLUSTER", "SLOTS")
            if isinstance(table, list) and table:
                self.done += 1
            elif not str(table).startswith("LOADING"):
                self.unexpected[f"CLUSTER SLOTS on port {connection.port} is answered by {table!r}"] += 1


class Library(Client):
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
            if not self.is_defined(error):
                self.unexpected[f"{type(error).__name__}: {str(error)[:150]}"] += 1
            time.sleep(0.1)

    def is_defined(self, error: Exception) -> bool:
        """Returns whether the error is expected: a network error, a cluster error or exhausted retries."""
        errors = self.redis.exceptions
        kinds = (OSError, errors.ConnectionError, errors.TimeoutError, errors.ClusterError, errors.RedisClusterException)
        return isinstance(error, kinds) or str(error).removeprefix("-").startswith(DEFINED)

    def write_and_read(self) -> None:
        """Writes a key and checks that it reads back."""
        key, value = f"py:{self.turn % 3000}", f"value {self.turn}".encode()
        self.values.setdefault(key, [None]).append(value.decode())
        self.client.set(key, value)
        self.values[key] = [value.decode()]
        found = self.client.get(key)
        if found != value:
            self.unexpected[f"{key} holds {found!r} in place of {value!r}, which was acknowledged"] += 1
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

    def wrong(self, ask: Ask) -> Iterable[str]:
        """Reports strings with impossible values, and sets with missing or unexpected members."""
        for key, values in self.values.items():
            if (value := ask("GET", key)) not in values:
                yield f"{key} is {value}, and not one of {values}"
        for key, added in self.added.items():
            found = set(ask("SMEMBERS", key) or ())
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
        self.endings: Counter[str] = Counter()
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
        self.follow(process)
        if not self.stopping:
            how = "got stuck" if process.poll() is None else f"exited with {process.returncode}"
            last = next((line for line in reversed(self.lines()) if line and "[RUN" not in line), "nothing")
            self.endings[f"{how} after {re.sub(r'[0-9]+', 'N', last)[:100]!r}"] += 1
        process.kill()
        process.wait()
        self.verify()

    def follow(self, process: subprocess.Popen[bytes]) -> None:
        """Tracks the process's progress until it exits, hangs or is asked to stop."""
        last, since = 0, time.monotonic()
        while process.poll() is None and not self.stopping and time.monotonic() < since + STUCK_SECONDS:
            time.sleep(0.2)
            now = self.ops()
            if now != last:
                # Its counter resets after it has lost all connections.
                self.done += now - last if now > last else now
                last, since = now, time.monotonic()

    def verify(self) -> None:
        """Classifies the error replies, protocol errors and connection errors in the output."""
        for line in self.lines():
            reported = line.partition("handle error response: ")[2].removeprefix("-")
            if reported and not reported.startswith(DEFINED):
                self.unexpected[reported] += 1
            elif reported:
                self.reported[reported.split()[0]] += 1
            elif any(word in line for word in NO_REPLY):
                self.unexpected[line] += 1
            elif found := re.search(UNREACHED, line):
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
        endings = ", ".join(f"{count} times it {how}" for how, count in self.endings.items())
        return f"{self.endings.total()} restarts: {endings or 'none'}; errors: {dict(self.reported)}"

    def __str__(self) -> str:
        return f"memtier_benchmark, which printed {self.lines()[-6:]},"


def memtier() -> str | None:
    """Returns the path of memtier_benchmark, if it is installed."""
    return os.environ.get("MEMTIER") or shutil.which("memtier_benchmark")
