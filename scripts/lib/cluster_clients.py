"""Clients of a cluster that know what they were told, for `cluster-soak`: whatever befalls the cluster meanwhile, nothing
that was acknowledged may be lost, nothing may be done twice, and no error may come that the protocol does not define.

Of our own: one that knows of each command whether it was done, not done, or may have been; one that changes pairs of keys
together; two that send pipelines of everything; one that asks who has the slots. Then redis-py, whose own retries would count
twice, so that it adds members to sets, each once; and memtier_benchmark, if it is installed.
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
REFUSED_SECONDS = 60  # from a kill to the end of what repairs it, and some more
STUCK_SECONDS = 10
PAUSE_SECONDS = 0.002  # after each piece of work: the cluster, not its clients, is to be what is busy
# What a client of a cluster has to know: https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/
DEFINED = ("MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING")
# A command and its key, answered by who has the key.
Ask = Callable[[str, str], Any]
# What memtier_benchmark says of a reply that is none.
NO_REPLY = ("response parsing failed", "authentication failed", "HELLO failed", "caught")
# What it says of nodes that come and go. One that was removed knows no slots, and it does not say who that was: see `Routes`.
UNREACHED = "onnection dropped|onnection error|connect failed|Connection timeout|cluster slot failed"


class Client(threading.Thread):
    """A client at work until it is stopped. `done` counts what was acknowledged, `strange` what must not happen; `wrong`
    tells, when all is quiet, what is wrong with the data, `report` what else is worth knowing."""

    kind = ""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.done, self.stopping = 0, False
        self.strange: Counter[str] = Counter()

    def work(self) -> None:
        """A piece of work."""
        raise NotImplementedError

    def wrong(self, ask: Ask) -> Iterable[str]:
        """What is wrong with the data."""
        return ()

    def report(self) -> str:
        """What else there is to tell."""
        return ""

    def run(self) -> None:
        try:
            while not self.stopping:
                self.work()
                time.sleep(PAUSE_SECONDS)
        except Exception as error:  # whatever it is: a thread that ended in silence would seem to be content
            self.strange[f"it ended with {error!r}"] += 1

    def stop(self) -> None:
        self.stopping = True
        self.join(90)
        if self.is_alive():
            self.strange["it is stuck"] += 1


class Counting(Client):
    """Counts up counters of its own, each INCR sent once, following redirections."""

    kind, count = "counting", COUNTERS

    def __init__(self, number: int, ports: list[int]) -> None:
        super().__init__()
        self.random, self.number, self.ports = random.Random(f"{self.kind} {number}"), number, ports
        self.connections: dict[int, soak_client.Client] = {}
        self.owners: dict[int, int] = {}
        # By counter: INCRs that were done, and that may have been: their connection ended before the reply.
        self.known: Counter[int] = Counter()
        self.unsure: Counter[int] = Counter()
        self.refused: dict[int, tuple[float, str]] = {}  # since when, and why

    def names(self, counter: int) -> list[str]:
        """The keys of a counter, all of one slot."""
        return [f"counter:{self.number}:{counter}"]

    def change(self, counter: int) -> list[Command]:
        """What counts all of them up."""
        return [["INCR", name] for name in self.names(counter)]

    def work(self) -> None:
        """Counts once, and remembers how sure it is."""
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
        # Somebody else may own the slot by now, but it takes him a while.
        self.owners.pop(slot, None)
        time.sleep(0.05)

    def _choose_counter(self) -> int:
        """Often one that was refused: left alone until the next outage, it would seem to have been refused ever since."""
        if self.refused and self.random.random() < 0.5:
            return self.random.choice(list(self.refused))
        return self.random.randrange(self.count)

    def _note_refusal(self, counter: int, refusal: str) -> None:
        """A key may be out of reach for a while, not for ever: no error is strange, but they don't end."""
        since, _ = self.refused.setdefault(counter, (time.monotonic(), refusal))
        if time.monotonic() > since + REFUSED_SECONDS:
            self.strange[f"no {self.kind} in {REFUSED_SECONDS} s, but: {refusal}"] += 1
            del self.refused[counter]

    def _send(self, slot: int, commands: list[Command]) -> str | None:
        """Why it was not done, or None: it was; OSError: it may have been."""
        port, asking = self.owners.get(slot) or self.random.choice(self.ports), False
        for _ in range(REDIRECTIONS):
            connection = self.connections.setdefault(port, soak_client.Client(port))
            try:
                connection.socket = connection.socket or connection.connect()
            except OSError:
                return "nobody listens"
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
        return "redirected without end"

    def _refusal(self, replies: list[Any]) -> str | None:
        """The first error, if there is one. What was done in part is strange, and so is what no client of a cluster knows."""
        for reply in replies:
            if isinstance(reply, ReplyError):
                if not str(reply).startswith(DEFINED):
                    self.strange[str(reply)] += 1
                return str(reply)
            if isinstance(reply, list) and (errors := [str(each) for each in reply if isinstance(each, ReplyError)]):
                self.strange[f"a transaction was done in part: {errors[0]}"] += 1
                return errors[0]
        return None

    def wrong(self, ask: Ask) -> Iterable[str]:
        """The counters whose value can't be; `ask` gets it."""
        for counter in {**self.known, **self.unsure}:
            least, most = self.known[counter], self.known[counter] + self.unsure[counter]
            values = [int(ask("GET", name) or 0) for name in self.names(counter)]
            if len(set(values)) > 1:
                yield f"{self.names(counter)} are {values}: they change together"
            if not least <= values[0] <= most:
                yield f"{self.names(counter)} are {values}: {least} INCRs were done, {self.unsure[counter]} may have been"

    def report(self) -> str:
        """How much it does not know."""
        return f"{self.unsure.total()} may have been done"


class Pairs(Counting):
    """Counts up two keys together, in scripts and transactions, some of them slow."""

    kind, count = "pairs", PAIRS

    def names(self, counter: int) -> list[str]:
        """Two keys."""
        return [f"{{pair:{self.number}:{counter}}}:{side}" for side in "ab"]

    def change(self, counter: int) -> list[Command]:
        """A script of up to 30 ms, by itself or between two commands."""
        names, loops = self.names(counter), int(LOOPS_PER_MS * self.random.choice((0, 1, 3, 10, 30)))
        if self.random.random() < 0.7:
            return [["EVAL", TWO_KEYS, 2, *names, loops]]
        return [["MULTI"], ["INCR", names[0]], ["EVAL", SLOW, 1, names[0], loops], ["INCR", names[1]], ["EXEC"]]


class Everything(Client):
    """Sends pipelines of everything to any node, and leaves now and then without reading. It looks at no value."""

    kind = "everything"

    def __init__(self, seed: int, ports: list[int], for_redis: bool) -> None:
        super().__init__()
        self.random, self.ports, self.for_redis = random.Random(f"{self.kind} {seed}"), ports, for_redis
        self.mix = Mix(self.random, databases=1, tags=range(30), for_redis=for_redis)
        self.told: Counter[str] = Counter()

    def choose_port(self) -> int:
        """Returns where the next pipelines go."""
        return self.random.choice(self.ports)

    def work(self) -> None:
        """Some pipelines on one connection."""
        with soak_client.Client(self.choose_port()) as connection:
            try:
                for _ in range(self.random.randrange(10)):
                    self.done += len(connection.pipeline(self.mix.pipeline()))
                connection.leave(self.mix.pipeline(), self.random.choice(LEAVING), self.random.uniform(0, 0.01))
            except OSError:
                time.sleep(0.05)
            self.strange += connection.strange
            self.told.update({text.split()[0]: count for text, count in connection.errors.items()})

    def report(self) -> str:
        """The errors that it met most."""
        return f"errors: {dict(self.told.most_common(5))}"


class HotKeys(Everything):
    """The same on few keys, at the node that has them: values grow large, and deadlines are moved before they come."""

    kind = "hot keys"

    def choose_port(self) -> int:
        """Chooses a hash tag, and returns who has its keys."""
        tag, port = self.random.choice(HOT_TAGS), super().choose_port()
        self.mix = Mix(self.random, databases=1, keys=8, tags=[tag], for_redis=self.for_redis)
        with soak_client.Client(port) as connection, suppress(OSError):
            if (told := str(connection.ask("EXISTS", f"{{{tag}}}"))).startswith("MOVED"):
                return int(told.rpartition(":")[2])
        return port


class Routes(Client):
    """Asks the nodes that stay in the cluster who has the slots: each knows, from its first reply on."""

    kind = "routes"

    def __init__(self, ports: list[int]) -> None:
        super().__init__()
        self.connections = cycle([soak_client.Client(port) for port in ports])

    def work(self) -> None:
        """Asks the next one."""
        connection = next(self.connections)
        with suppress(OSError):
            table = connection.ask("CLUSTER", "SLOTS")
            if isinstance(table, list) and table:
                self.done += 1
            elif not str(table).startswith("LOADING"):
                self.strange[f"CLUSTER SLOTS on port {connection.port} is answered by {table!r}"] += 1


class Library(Client):
    """redis-py as it comes, with its own redirections and retries: it adds members to sets, each member once."""

    kind = "redis-py"

    def __init__(self, port: int) -> None:
        super().__init__()
        self.redis = require("redis")
        self.client = self.redis.RedisCluster(host="127.0.0.1", port=port)
        self.turn = 0
        self.added: dict[str, set[str]] = {}
        self.errors: Counter[str] = Counter()
        self.values: dict[str, list[str | None]] = {}  # by key: what it was set to last, acknowledged or not, and before

    def work(self) -> None:
        """A piece of work."""
        self.turn += 1
        try:
            self.write_and_read()
            self.add_members()
        except (self.redis.RedisError, self.redis.exceptions.RedisClusterException, OSError) as error:
            self.errors[type(error).__name__] += 1
            if not self.is_defined(error):
                self.strange[f"{type(error).__name__}: {str(error)[:150]}"] += 1
            time.sleep(0.1)

    def is_defined(self, error: Exception) -> bool:
        """Whether this is of the network, of the protocol, or that redis-py gave up following it."""
        errors = self.redis.exceptions
        kinds = (OSError, errors.ConnectionError, errors.TimeoutError, errors.ClusterError, errors.RedisClusterException)
        return isinstance(error, kinds) or str(error).removeprefix("-").startswith(DEFINED)

    def write_and_read(self) -> None:
        """Reads what it has just written."""
        key, value = f"py:{self.turn % 3000}", f"value {self.turn}".encode()
        self.values.setdefault(key, [None]).append(value.decode())
        self.client.set(key, value)
        self.values[key] = [value.decode()]
        found = self.client.get(key)
        if found != value:
            self.strange[f"{key} holds {found!r} in place of {value!r}, which was acknowledged"] += 1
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
        """The strings that are none of what they may be; the sets that lack members, or have some that nobody added."""
        for key, values in self.values.items():
            if (value := ask("GET", key)) not in values:
                yield f"{key} is {value}, and not one of {values}"
        for key, added in self.added.items():
            found = set(ask("SMEMBERS", key) or ())
            if missing := added - found:
                yield f"{key} lacks {len(missing)} of {len(added)} members: {sorted(missing)[:3]}"
            if strange := [
                member
                for member in found
                if int(member) % SETS != int(key.partition(":")[2]) or int(member) >= self.turn * 20 + 20
            ]:
                yield f"{key} has members that were never added: {strange[:3]}"

    def report(self) -> str:
        """What it was told."""
        return f"errors that it gave up for: {dict(self.errors)}"


class Memtier(Client):
    """memtier_benchmark in cluster mode, which prints each error it is told. It does not always survive the end of a
    connection: where it ends or gets stuck, it is started again, which is counted. (That a node answers is for the others
    to see.)"""

    kind = "memtier_benchmark"

    def __init__(self, program: str, port: int, folder: Path) -> None:
        super().__init__()
        self.program, self.port, self.path = program, port, folder / "memtier"
        self.endings: Counter[str] = Counter()
        self.told: Counter[str] = Counter()

    def work(self) -> None:
        """A piece of work."""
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
            how = "got stuck" if process.poll() is None else f"ended with {process.returncode}"
            last = next((line for line in reversed(self.lines()) if line and "[RUN" not in line), "nothing")
            self.endings[f"{how} after {re.sub(r'[0-9]+', 'N', last)[:100]!r}"] += 1
        process.kill()
        process.wait()
        self.judge()

    def follow(self, process: subprocess.Popen[bytes]) -> None:
        """Counts what it does, until it ends, gets stuck, or is to stop."""
        last, since = 0, time.monotonic()
        while process.poll() is None and not self.stopping and time.monotonic() < since + STUCK_SECONDS:
            time.sleep(0.2)
            now = self.ops()
            if now != last:
                # It counts from 0 again when all its connections had ended.
                self.done += now - last if now > last else now
                last, since = now, time.monotonic()

    def judge(self) -> None:
        """Looks at what it was told: errors of nodes, and what it says itself of connections and of replies."""
        for line in self.lines():
            told = line.partition("handle error response: ")[2].removeprefix("-")
            if told and not told.startswith(DEFINED):
                self.strange[told] += 1
            elif told:
                self.told[told.split()[0]] += 1
            elif any(word in line for word in NO_REPLY):
                self.strange[line] += 1
            elif found := re.search(UNREACHED, line):
                self.told[found[0]] += 1

    def lines(self) -> list[str]:
        """What it has printed."""
        return self.path.read_text(errors="replace").replace("\r", "\n").splitlines()

    def ops(self) -> int:
        """What it has done: it tells so every second."""
        told = [re.search(r"(\d+) ops,", line) for line in self.lines()[-3:]]
        return max((int(found[1]) for found in told if found), default=0)

    def report(self) -> str:
        """What it was told."""
        endings = ", ".join(f"{count} times it {how}" for how, count in self.endings.items())
        return f"{self.endings.total()} times started again: {endings or 'never'}; errors that it told of: {dict(self.told)}"

    def __str__(self) -> str:
        return f"memtier_benchmark, which said {self.lines()[-6:]},"


def memtier() -> str | None:
    """The program, if there is one."""
    return os.environ.get("MEMTIER") or shutil.which("memtier_benchmark")
