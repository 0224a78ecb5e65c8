"""Generates the requests that a specification's memtier_benchmark command line describes.

Key ranges and request counts shrink by one factor, until the preload fits. That keeps value sizes, pipeline depths, hit ratios
and elements per key; only a huge collection shrinks. Unlike memtier_benchmark's, connections do not repeat each other's keys.
"""

import codecs
import itertools
import math
import random
import re
import shlex
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

PRELOAD_BYTES_PER_KEY = 300
ACCUMULATING = {b"LPUSH", b"RPUSH", b"XADD", b"PFADD"}
WORD = re.compile(r""""((?:\\.|[^"\\])*)"|'((?:\\.|[^'\\])*)'|(\S+)""", re.DOTALL)
Spec = dict[str, Any]


def bulk(word: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(word), word)


def encode(*words: object) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(bulk(str(word).encode()) for word in words)


def split(command: str) -> list[bytes]:
    """Splits a command as redis-cli does."""
    return [
        codecs.decode(double, "unicode_escape").encode("latin-1") or (single or bare).encode()
        for double, single, bare in WORD.findall(command)
    ]


@dataclass
class Command:
    words: list[bytes]
    ratio: int = 1
    pattern: str = "R"


class Workload:
    """The requests of one memtier_benchmark command line."""

    def __init__(self, arguments: str) -> None:
        self.commands: list[Command] = []
        self.options: dict[str, str] = {}
        aliases = {"c": "clients", "t": "threads", "n": "requests", "d": "data-size", "R": "random-data"}
        for word, following in itertools.pairwise([*shlex.split(arguments), ""]):
            if not word.startswith("-"):
                continue
            name, equals, value = word.lstrip("-").partition("=")
            value = value if equals else following
            if name == "command":
                self.commands.append(Command(split(value)))
            elif name == "command-ratio":
                self.commands[-1].ratio = int(value)
            elif name == "command-key-pattern":
                self.commands[-1].pattern = value
            else:
                self.options[aliases.get(name, name)] = value
        option = self.options.get
        patterns = option("key-pattern", "R:R").split(":")
        if not self.commands:
            defaults = zip(("SET __key__ __data__", "GET __key__"), option("ratio", "1:10").split(":"), patterns, strict=False)
            self.commands = [Command(split(text), int(n), pattern) for text, n, pattern in defaults if n != "0"]
        self.low, self.high = int(option("key-minimum", 0)), int(option("key-maximum", 10**7))
        self.clients = int(option("clients", 50)) * int(option("threads", 4))
        self.pipeline = int(option("pipeline", 1))
        self.sizes = [int(size) for size in option("data-size-range", option("data-size", "32")).split("-")]
        if "test-time" in self.options:
            self.count = sys.maxsize
        elif option("requests") == "allkeys":
            self.count = self.keys if patterns == ["P", "P"] else max(1, self.keys - 1) * self.clients
        else:
            self.count = int(option("requests", 10_000)) * self.clients

    @property
    def keys(self) -> int:
        return self.high - self.low + 1

    def numbers(self, pattern: str, rng: random.Random) -> Iterator[int]:
        """Yields key numbers. A parallel pattern interleaves the ranges of the specified clients."""
        low, keys = self.low, self.keys
        share = math.ceil(keys / self.clients)
        while True:
            if pattern == "S":
                yield from range(low, low + keys)
            elif pattern == "P":
                for first in range(low, low + share):
                    yield from range(first, low + keys, share)
            elif pattern == "Z":  # approximates Zipf with exponent 1
                yield low + round((2 * keys + 1) ** rng.random() / 2) - 1
            elif pattern == "G":
                yield low + int(rng.gauss(keys / 2, keys / 6)) % keys
            else:
                yield low + int(rng.random() * keys)

    def maker(self, command: Command, rng: random.Random) -> Callable[[], bytes]:
        """Returns a function that makes the command's next request."""
        numbers, prefix = self.numbers(command.pattern, rng), self.options.get("key-prefix", "memtier-").encode()
        data = rng.randbytes if "random-data" in self.options else b"x".__mul__
        least, spread = self.sizes[0], self.sizes[-1] - self.sizes[0] + 1
        values = (data(least + int(rng.random() * spread)) for _ in itertools.count())
        template, sources = [b"*%d\r\n" % len(command.words)], list[Iterator[bytes]]()
        for word in command.words:
            if b"__key__" in word:
                form = word.replace(b"%", b"%%").replace(b"__key__", prefix + b"%d", 1)
                sources.append(map(form.__mod__, numbers))
                template.append(b"%b")
            elif word == b"__data__" and (spread > 1 or "random-data" in self.options):
                sources.append(values)
                template.append(b"%b")
            else:
                template.append(bulk(data(least) if word == b"__data__" else word).replace(b"%", b"%%"))
        request = b"".join(template)
        return lambda: request % tuple(map(bulk, map(next, sources)))

    def streams(self, connections: int, seed: int = 0) -> list[Iterator[bytes]]:
        """Returns each connection's endless requests."""
        rng = random.Random(seed)
        cycle = [make for command in self.commands for make in [self.maker(command, rng)] * command.ratio]
        return [(make() for make in itertools.cycle(cycle)) for _ in range(connections)]


def shrink(preload: Workload | None, load: Workload, limit: int) -> int:
    """Scales both workloads down, and returns the divisor."""
    if preload and not any(command.words[0].upper() in ACCUMULATING for command in preload.commands):
        preload.count = min(preload.count, preload.keys * sum(command.ratio for command in preload.commands))
    writer, count = (preload, preload.count) if preload else (load, min(load.keys, 10**7))
    fitting = max(1, min(limit, limit * PRELOAD_BYTES_PER_KEY // len(next(writer.streams(1)[0]))))
    divisor: int = next(d for power in range(12) for step in (1, 2, 5) if count // (d := step * 10**power) <= fitting)
    bit_offsets = writer.commands[0].words[0].upper() == b"SETBIT" and writer.commands[0].pattern == "R"
    base, keys = writer.low, writer.keys
    for workload in filter(None, (preload, load)):
        workload.count = math.ceil(workload.count / divisor)
        if not bit_offsets and workload.keys * 100 > keys:  # a far smaller range numbers clients or consumers
            workload.low, workload.high = (base + (n - base) // divisor for n in (workload.low, workload.high))
    return divisor


def setup(database: Spec, preload: Workload | None, divisor: int) -> Iterator[bytes]:
    """Yields the requests that configure and fill a server."""
    for name, value in database["configuration-parameters"].items():
        if name not in ("save", "enable-debug-command", "rdbchecksum"):
            yield encode("CONFIG", "SET", name, int(value) // divisor if name == "maxmemory" else value)
    if preload:
        yield from itertools.islice(preload.streams(1)[0], preload.count)
    commands = database.get("init_commands", [])
    for command in [commands] if isinstance(commands, str) else commands:
        yield encode(*(shlex.split(command) if isinstance(command, str) else command))
    if "init_lua" in database:
        yield encode("EVAL", database["init_lua"], 0)
