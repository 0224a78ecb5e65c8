"""Clients at work while things happen to their nodes. Each knows what it may be told, and tells what can't be."""

from __future__ import annotations

import threading
import time
from collections import Counter
from random import Random
from typing import Any

from lib.mix import Mix
from lib.node import Node
from lib.soaks.client import LEAVING, Client, Command, ReplyError, Silence, Wrong
from lib.soaks.scene import Scene

CONSTANTS = 2000
PAIRS = 12
USER, PASSWORD = "pairs", "secret"
# Some milliseconds of work, of a length that the caller names.
SLOW = "for i = 1, tonumber(ARGV[#ARGV]) do end "
LOOPS_PER_MS = 100_000
TWO_KEYS = f"redis.call('incr', KEYS[1]) {SLOW} return redis.call('incr', KEYS[2])"
UNDECLARED = f"redis.call('incr', ARGV[1]) {SLOW} return redis.call('incr', ARGV[2])"
WITH_FLAGS = "#!lua\nreturn redis.call('incr', KEYS[1])"
# What shows how much there is, in each of the ways that one may ask. The last script works meanwhile.
COUNTS: tuple[Command, ...] = (
    ["INFO", "keyspace", "persistence"],
    ["DBSIZE"],
    ["MULTI"],
    ["INFO", "keyspace", "persistence"],
    ["DBSIZE"],
    ["EXEC"],
    ["EVAL", "return redis.call('info', 'keyspace')", 0],
)


class Worker(threading.Thread):
    """A client that does `work` until the round is over. What it finds wrong ends it."""

    def __init__(self, scene: Scene, node: Node, number: int = 0) -> None:
        super().__init__(daemon=True)
        self.scene, self.node, self.number = scene, node, number
        self.client = Client(node.port)
        self.random = Random(f"{scene.seed} {scene.round} {type(self).__name__} {number}")

    def run(self) -> None:
        """Works, and comes back when the connection has ended."""
        try:
            while not self.scene.stopping:
                self._unless_cut_off()
            self.check_in_step()
        except Silence as error:
            self.scene.found(f"{type(self).__name__}: {error}; threads of the node: {self.node.describe_threads()}")
        except Exception as error:  # whatever it is: a thread that ended in silence would seem to be content
            self.scene.found(f"{type(self).__name__}: {error if isinstance(error, Wrong) else repr(error)}")
        self.client.close()

    def _unless_cut_off(self) -> None:
        try:
            self.work()
        except OSError:
            self.client.close()
            time.sleep(0.005)  # killed by an event, or the node is down

    def work(self) -> None:
        """A piece of work."""
        raise NotImplementedError

    def check_in_step(self) -> None:
        """Looks whether the connection is still in step."""
        try:
            if self.client.pipeline([["DISCARD"], ["UNWATCH"], ["ECHO", "end"]])[-1] != b"end":
                raise Wrong("a connection gives a wrong reply at the end of a round")
        except OSError:
            pass

    def judge(self) -> None:
        """What is wrong, now that all is quiet."""


class Mixer(Worker):
    """Sends pipelines of everything, and leaves now and then without reading."""

    def __init__(self, scene: Scene, node: Node, number: int) -> None:
        super().__init__(scene, node, number)
        self.mix = Mix(self.random, scene.databases, tags=scene.tags, flushes=scene.flushes, for_redis=scene.options.redis)

    def work(self) -> None:
        """One pipeline."""
        commands = self.mix.pipeline()
        if self.node is not self.scene.primary:  # what it counts it keeps in the value, of which others don't hear
            commands = [command for command in commands if command[0] != "PFCOUNT"]
        if self.random.random() < 0.03:
            self.client.leave(commands, self.random.choice(LEAVING), self.random.uniform(0, 0.01))
        else:
            self._check(commands, self.client.pipeline(commands))

    def _check(self, commands: list[list[str]], replies: list[Any]) -> None:
        good = {"STRLEN": int, "EXISTS": int, "DBSIZE": int, "LRANGE": list, "MGET": list, "LASTSAVE": int}
        for command, reply in zip(commands, replies, strict=True):
            kind = good.get(command[0])
            if kind and not isinstance(reply, (kind, ReplyError)) and reply != b"QUEUED":
                raise Wrong(f"{command[0]} is answered by {reply!r:.100}")


class Ledger(Worker):
    """Counts up keys of its own, and knows what was done and what may have been."""

    def __init__(self, scene: Scene, node: Node, number: int) -> None:
        super().__init__(scene, node, number)
        self.turn = 0
        self.acknowledged: dict[str, int] = {}
        self.unsure: Counter[str] = Counter()

    def work(self) -> None:
        """Counts ten keys up."""
        self.turn += 1
        keys = [f"ledger:{self.number}:{(self.turn * 7 + n) % 50}" for n in range(10)]
        try:
            replies = self.client.pipeline([["SELECT", self.scene.kept], *(["INCR", key] for key in keys)])[1:]
        except OSError:
            self.unsure.update(keys)
            raise
        for key, reply in zip(keys, replies, strict=True):
            if isinstance(reply, int):
                self._acknowledge(key, reply)

    def _acknowledge(self, key: str, value: int) -> None:
        """Nobody else counts: each value is one more than the last, but for those of which no reply came."""
        last = self.acknowledged.get(key)
        if last is not None and not last < value <= last + 1 + self.unsure[key]:
            raise Wrong(f"{key} is {value} after {last}, and {self.unsure[key]} more may have been counted")
        self.acknowledged[key], self.unsure[key] = value, 0

    def judge(self) -> None:
        """Looks for INCRs that were lost, or done twice."""
        keys = list(self.acknowledged)
        values = self.scene.ask_all(self.node, [["SELECT", self.scene.kept], *(["GET", key] for key in keys)])[1:]
        for key, value in zip(keys, values, strict=True):
            least, most = self.acknowledged[key], self.acknowledged[key] + self.unsure[key]
            if not (value is None or isinstance(value, bytes)) or not least <= int(value or 0) <= most:
                self.scene.found(f"{key} is {value}, and {least} was acknowledged, {most} may be")


def pair(scene: Scene, number: int) -> tuple[str, str]:
    """Two keys that are always changed together: of one slot, or of any two where there is no cluster."""
    return (f"a{{{number}}}", f"b{{{number}}}") if scene.cluster or number % 3 == 0 else (f"a:{number}", f"b:{number}")


class Pairs(Worker):
    """Counts up both keys of a pair in transactions and scripts, often slow ones, and leaves in the middle of them."""

    def work(self) -> None:
        """Some transactions and scripts in one pipeline."""
        commands: list[Command] = [["SELECT", self.scene.kept]]
        if self.random.random() < 0.3:
            commands.append(["AUTH", USER, PASSWORD])
        for _ in range(self.random.randint(1, 4)):
            commands += self._change(*pair(self.scene, self.random.randrange(PAIRS)))
        if self.random.random() < 0.5:
            self.client.pipeline(commands)
        else:
            self.client.leave(commands, self.random.choice(LEAVING), self.random.uniform(0, 0.03))

    def _change(self, one: str, other: str) -> list[Command]:
        loops = int(LOOPS_PER_MS * self.random.choice((0, 0, 1, 3, 10, 50)))
        scripts: list[Command] = [["EVAL", TWO_KEYS, 2, one, other, loops]]
        if not self.scene.cluster:
            scripts.append(["EVAL", UNDECLARED, 0, one, other, loops])
        if self.random.random() < 0.4:
            return [self.random.choice(scripts)]
        between: list[Command] = self.random.choices(
            (
                ["EVAL", SLOW, 0, loops],
                ["EVAL", SLOW, 0, loops],
                ["EVAL", "return redis.call('publish', 'news', 'x')", 0],
                ["PUBLISH", "news", "x"],
                ["CONFIG", "GET", "maxmemory"],
                ["CONFIG", "SET", "slowlog-max-len", "100"],
                ["LASTSAVE"],
                ["CLIENT", "LIST"],
                ["ACL", "SETUSER", "somebody", "on"],
            ),
            k=self.random.randint(1, 4),
        )
        last: Command = self.random.choice((["INCR", other], ["EVAL", WITH_FLAGS, 1, other]))
        return [["MULTI"], ["INCR", one], *between, last, ["EXEC"]]


class Auditor(Worker):
    """Looks at both keys of each pair at once: on the primary and on replicas, all the time."""

    def work(self) -> None:
        """Looks once."""
        time.sleep(0.02)
        pairs = [pair(self.scene, number) for number in range(PAIRS)]
        begin: list[Command] = [["READONLY"] if self.scene.cluster else ["SELECT", self.scene.kept]]
        for keys, values in zip(pairs, self.client.pipeline(begin + [["MGET", *keys] for keys in pairs])[1:], strict=True):
            if isinstance(values, list) and values[0] != values[1]:
                raise Wrong(
                    f"on the {self.node.name}, {keys[0]} is {values[0]} and {keys[1]} is {values[1]}: they change together"
                )


class Producer(Worker):
    """Stores a job, then tells its name in a queue, both in one pipeline. One with a deadline could be evicted."""

    def __init__(self, scene: Scene, node: Node, number: int) -> None:
        super().__init__(scene, node, number)
        self.stored: set[bytes] = set()
        self.turn = 0

    def work(self) -> None:
        """One job."""
        self.turn += 1
        name = f"job:{self.scene.round}:{self.turn}"
        replies = self.client.pipeline(
            [["SELECT", self.scene.kept], ["SET", name, "data"], ["RPUSH", f"queue:{self.turn % 3}", name]]
        )
        if replies[1] == b"OK":
            self.stored.add(name.encode())


class Consumer(Worker):
    """Waits for the name of a job, and fetches the job: it has to be there."""

    def __init__(self, scene: Scene, producer: Producer, number: int) -> None:
        super().__init__(scene, producer.node, number)
        self.producer = producer
        self.missing: list[bytes] = []

    def work(self) -> None:
        """One job."""
        told = self.client.pipeline([["SELECT", self.scene.kept], ["BLPOP", f"queue:{self.number}", 0.2]])[1]
        if isinstance(told, list) and self.client.ask("GETDEL", told[1]) is None:
            self.missing.append(told[1])

    def judge(self) -> None:
        """Looks whether jobs that were missing had been stored."""
        if lost := [name for name in self.missing if name in self.producer.stored]:
            self.scene.found(f"{len(lost)} jobs were not there when their names were: {lost[:3]}")


class Census(Worker):
    """Counts keys that nobody touches, in all the ways that there are, while others are at work."""

    @property
    def database(self) -> int:
        """Where they are."""
        return self.scene.kept + 1

    def prepare(self) -> None:
        """Makes them."""
        words = [word for number in range(CONSTANTS) for word in (f"constant:{number}", number)]
        self.scene.ask_all(self.node, [["SELECT", self.database], ["MSET", *words]])

    def work(self) -> None:
        """Counts once."""
        time.sleep(0.02)
        replies = self.client.pipeline([["SELECT", self.database], *COUNTS])[1:]
        inner = replies[5] if isinstance(replies[5], list) else []
        for how, reply in zip(
            ("INFO", "DBSIZE", "INFO in MULTI", "DBSIZE in MULTI", "INFO in a script"),
            (*replies[:2], *inner, replies[-1]),
            strict=False,
        ):
            if (count := self._counted(reply)) not in (None, CONSTANTS):
                raise Wrong(f"{how} says that {CONSTANTS} keys, which nobody touches, are {count}")

    def _counted(self, reply: Any) -> int | None:
        """How many keys the reply tells; None: it is an error, or the node is loading (DEBUG LOADAOF)."""
        if not isinstance(reply, bytes):
            return reply if isinstance(reply, int) else None
        if b"loading:1" in reply:
            return None
        line = next((line for line in reply.decode().split() if line.startswith(f"db{self.database}:")), "keys=0,")
        return int(line.partition("keys=")[2].partition(",")[0])


NAMES = tuple(kind.__name__.lower() for kind in (Mixer, Ledger, Pairs, Auditor, Producer, Consumer, Census))


def staff(scene: Scene) -> list[Worker]:
    """Those who work in a round: with what may be flushed, nobody counts what is there."""
    primary, replica, _ = scene.nodes
    workers: list[Worker] = [Mixer(scene, primary, number) for number in range(4)]
    workers += [Mixer(scene, replica, 4), Mixer(scene, replica, 5), Pairs(scene, primary, 0), Pairs(scene, primary, 1)]
    workers += [Auditor(scene, node) for node in scene.nodes]
    if scene.flushes != "all":
        producer = Producer(scene, primary, 0)
        workers += [Ledger(scene, primary, 0), Ledger(scene, primary, 1), producer]
        workers += [Consumer(scene, producer, number) for number in range(3)]
        if not scene.cluster:
            census = Census(scene, primary)
            census.prepare()
            workers.append(census)
    return [worker for worker in workers if scene.runs(type(worker).__name__.lower())]
