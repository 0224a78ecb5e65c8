"""The clients that run during a soak round. Each validates its replies and reports violations."""

from __future__ import annotations

import threading
import time
from collections import Counter
from random import Random
from typing import Any

from lib.node import Node
from lib.soaks.client import DISCONNECT_MODES, CheckFailed, Client, Command, ReplyError, ReplyTimeout
from lib.soaks.mix import Mix
from lib.soaks.scene import Scene

CONSTANTS = 2000
PAIRS = 12
USER, PASSWORD = "pairs", "secret"
# A Lua busy loop whose iteration count is the script's last argument.
SLOW = "for i = 1, tonumber(ARGV[#ARGV]) do end "
LOOPS_PER_MS = 100_000
TWO_KEYS = f"redis.call('incr', KEYS[1]) {SLOW} return redis.call('incr', KEYS[2])"
UNDECLARED = f"redis.call('incr', ARGV[1]) {SLOW} return redis.call('incr', ARGV[2])"
WITH_FLAGS = "#!lua\nreturn redis.call('incr', KEYS[1])"
# The ways to read the key count: directly, in a transaction and in a script.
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
    """A client thread that repeats `work` until the round ends or a check fails."""

    def __init__(self, scene: Scene, node: Node, number: int = 0) -> None:
        super().__init__(daemon=True)
        self.scene, self.node, self.number = scene, node, number
        self.client = Client(node.port)
        self.random = Random(f"{scene.seed} {scene.round} {type(self).__name__} {number}")

    def run(self) -> None:
        """Runs the workload, reconnecting after each disconnect."""
        try:
            while not self.scene.stopping:
                self._try_work()
            self.check_reply_order()
        except ReplyTimeout as error:
            self.scene.report_problem(f"{type(self).__name__}: {error}; threads of the node: {self.node.describe_threads()}")
        except Exception as error:  # report every exception, or a dead thread would look like a pass
            self.scene.report_problem(f"{type(self).__name__}: {error if isinstance(error, CheckFailed) else repr(error)}")
        self.client.close()

    def _try_work(self) -> None:
        try:
            self.work()
        except OSError:
            self.client.close()
            time.sleep(0.005)  # an event killed the connection, or the node is down

    def work(self) -> None:
        """Performs one unit of work."""
        raise NotImplementedError

    def check_reply_order(self) -> None:
        """Checks that the connection's replies still line up with its requests."""
        try:
            if self.client.pipeline([["DISCARD"], ["UNWATCH"], ["ECHO", "end"]])[-1] != b"end":
                raise CheckFailed("a connection's replies do not match its requests at the end of the round")
        except OSError:
            pass

    def verify(self) -> None:
        """Runs the final checks, after all clients have stopped."""


class Mixer(Worker):
    """Sends random pipelines, and sometimes disconnects without reading the replies."""

    def __init__(self, scene: Scene, node: Node, number: int) -> None:
        super().__init__(scene, node, number)
        self.mix = Mix(self.random, scene.databases, tags=scene.tags, flushes=scene.flushes, for_redis=scene.options.redis)

    def work(self) -> None:
        """Sends one pipeline."""
        commands = self.mix.pipeline()
        if self.node is not self.scene.primary:  # PFCOUNT caches its result in the value, so a replica would diverge
            commands = [command for command in commands if command[0] != "PFCOUNT"]
        if self.random.random() < 0.03:
            self.client.send_and_disconnect(commands, self.random.choice(DISCONNECT_MODES), self.random.uniform(0, 0.01))
        else:
            self._check(commands, self.client.pipeline(commands))

    def _check(self, commands: list[list[str]], replies: list[Any]) -> None:
        reply_types = {"STRLEN": int, "EXISTS": int, "DBSIZE": int, "LRANGE": list, "MGET": list, "LASTSAVE": int}
        for command, reply in zip(commands, replies, strict=True):
            kind = reply_types.get(command[0])
            if kind and not isinstance(reply, (kind, ReplyError)) and reply != b"QUEUED":
                raise CheckFailed(f"{command[0]} returned {reply!r:.100}")


class Ledger(Worker):
    """Increments its own keys, and tracks which increments were acknowledged and which have an unknown outcome."""

    def __init__(self, scene: Scene, node: Node, number: int) -> None:
        super().__init__(scene, node, number)
        self.turn = 0
        self.acknowledged: dict[str, int] = {}
        self.unacknowledged: Counter[str] = Counter()

    def work(self) -> None:
        """Increments ten keys."""
        self.turn += 1
        keys = [f"ledger:{self.number}:{(self.turn * 7 + n) % 50}" for n in range(10)]
        try:
            replies = self.client.pipeline([["SELECT", self.scene.verified_db], *(["INCR", key] for key in keys)])[1:]
        except OSError:
            self.unacknowledged.update(keys)
            raise
        for key, reply in zip(keys, replies, strict=True):
            if isinstance(reply, int):
                self._acknowledge(key, reply)

    def _acknowledge(self, key: str, value: int) -> None:
        """Checks that the value grew by one, plus at most the number of unanswered INCRs. No other client writes the key."""
        last = self.acknowledged.get(key)
        if last is not None and not last < value <= last + 1 + self.unacknowledged[key]:
            raise CheckFailed(f"{key} is {value} after {last}, with {self.unacknowledged[key]} unanswered INCRs")
        self.acknowledged[key], self.unacknowledged[key] = value, 0

    def verify(self) -> None:
        """Reports INCRs that were lost or executed twice."""
        keys = list(self.acknowledged)
        values = self.scene.pipeline(self.node, [["SELECT", self.scene.verified_db], *(["GET", key] for key in keys)])[1:]
        for key, value in zip(keys, values, strict=True):
            minimum, maximum = self.acknowledged[key], self.acknowledged[key] + self.unacknowledged[key]
            if not (value is None or isinstance(value, bytes)) or not minimum <= int(value or 0) <= maximum:
                self.scene.report_problem(f"{key} is {value}, expected {minimum} to {maximum}")


def pair(scene: Scene, number: int) -> tuple[str, str]:
    """Returns two keys that are always updated together. Outside cluster mode, they may be in different slots."""
    return (f"a{{{number}}}", f"b{{{number}}}") if scene.cluster or number % 3 == 0 else (f"a:{number}", f"b:{number}")


class Pairs(Worker):
    """Increments both keys of a pair in transactions and scripts, often slow ones, and may disconnect while they run."""

    def work(self) -> None:
        """Sends a pipeline of transactions and scripts."""
        commands: list[Command] = [["SELECT", self.scene.verified_db]]
        if self.random.random() < 0.3:
            commands.append(["AUTH", USER, PASSWORD])
        for _ in range(self.random.randint(1, 4)):
            commands += self._change(*pair(self.scene, self.random.randrange(PAIRS)))
        if self.random.random() < 0.5:
            self.client.pipeline(commands)
        else:
            self.client.send_and_disconnect(commands, self.random.choice(DISCONNECT_MODES), self.random.uniform(0, 0.03))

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
    """Repeatedly reads each pair atomically, on a primary or replica, and checks that its keys are equal."""

    def work(self) -> None:
        """Checks every pair once."""
        time.sleep(0.02)
        pairs = [pair(self.scene, number) for number in range(PAIRS)]
        begin: list[Command] = [["READONLY"] if self.scene.cluster else ["SELECT", self.scene.verified_db]]
        for keys, values in zip(pairs, self.client.pipeline(begin + [["MGET", *keys] for keys in pairs])[1:], strict=True):
            if isinstance(values, list) and values[0] != values[1]:
                raise CheckFailed(
                    f"on the {self.node.name}, {keys[0]} is {values[0]} and {keys[1]} is {values[1]}: they must be equal"
                )


class Producer(Worker):
    """Stores a job and enqueues its name in one pipeline. Jobs have no TTL, so that they cannot be evicted."""

    def __init__(self, scene: Scene, node: Node, number: int) -> None:
        super().__init__(scene, node, number)
        self.stored: set[bytes] = set()
        self.turn = 0

    def work(self) -> None:
        """Produces one job."""
        self.turn += 1
        name = f"job:{self.scene.round}:{self.turn}"
        replies = self.client.pipeline(
            [["SELECT", self.scene.verified_db], ["SET", name, "data"], ["RPUSH", f"queue:{self.turn % 3}", name]]
        )
        if replies[1] == b"OK":
            self.stored.add(name.encode())


class Consumer(Worker):
    """Pops a job name and fetches the job, which must exist."""

    def __init__(self, scene: Scene, producer: Producer, number: int) -> None:
        super().__init__(scene, producer.node, number)
        self.producer = producer
        self.missing: list[bytes] = []

    def work(self) -> None:
        """Consumes one job."""
        popped = self.client.pipeline([["SELECT", self.scene.verified_db], ["BLPOP", f"queue:{self.number}", 0.2]])[1]
        if isinstance(popped, list) and self.client.call("GETDEL", popped[1]) is None:
            self.missing.append(popped[1])

    def verify(self) -> None:
        """Reports jobs that were missing although their SET was acknowledged."""
        if lost := [name for name in self.missing if name in self.producer.stored]:
            self.scene.report_problem(f"{len(lost)} jobs were missing when their names were dequeued: {lost[:3]}")


class Census(Worker):
    """Checks that every way of counting keys is exact for an unmodified database, while the node is under load."""

    @property
    def database(self) -> int:
        """The database that holds the unmodified keys."""
        return self.scene.verified_db + 1

    def prepare(self) -> None:
        """Creates the keys."""
        args = [arg for number in range(CONSTANTS) for arg in (f"constant:{number}", number)]
        self.scene.pipeline(self.node, [["SELECT", self.database], ["MSET", *args]])

    def work(self) -> None:
        """Checks each counting method once."""
        time.sleep(0.02)
        replies = self.client.pipeline([["SELECT", self.database], *COUNTS])[1:]
        inner = replies[5] if isinstance(replies[5], list) else []
        for how, reply in zip(
            ("INFO", "DBSIZE", "INFO in MULTI", "DBSIZE in MULTI", "INFO in a script"),
            (*replies[:2], *inner, replies[-1]),
            strict=False,
        ):
            if (count := self._key_count(reply)) not in (None, CONSTANTS):
                raise CheckFailed(f"{how} reports {count} keys instead of {CONSTANTS}")

    def _key_count(self, reply: Any) -> int | None:
        """Returns the key count in a reply, or None for an error or while the node is loading (DEBUG LOADAOF)."""
        if not isinstance(reply, bytes):
            return reply if isinstance(reply, int) else None
        if b"loading:1" in reply:
            return None
        line = next((line for line in reply.decode().split() if line.startswith(f"db{self.database}:")), "keys=0,")
        return int(line.partition("keys=")[2].partition(",")[0])


NAMES = tuple(kind.__name__.lower() for kind in (Mixer, Ledger, Pairs, Auditor, Producer, Consumer, Census))


def create_workers(scene: Scene) -> list[Worker]:
    """Creates a round's workers. Those that rely on persistent keys are omitted if FLUSHALL is allowed."""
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
    return [worker for worker in workers if scene.is_enabled(type(worker).__name__.lower())]
