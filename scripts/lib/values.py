"""Compares the data of two Redis-compatible servers, value by value.

Each key is read with the commands of its type, so the result does not depend on encodings or dump formats. Clients may write
concurrently: a differing key is reread until it matches, and is reported only if it stays unchanged on the first node.
"""

from __future__ import annotations

import hashlib
import json
import math
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from lib.node import Connection

KEYS_AT_ONCE = 500
# Larger collections are read in chunks of this many elements, so that no command runs for long.
LARGE = 5000
LENGTHS = {"string": "STRLEN", "list": "LLEN", "set": "SCARD", "zset": "ZCARD", "hash": "HLEN", "stream": "XLEN"}
WHOLE: dict[str, tuple[object, ...]] = {
    "string": ("GET",),
    "list": ("LRANGE", 0, -1),
    "set": ("SMEMBERS",),
    "zset": ("ZRANGE", 0, -1, "WITHSCORES"),
    "hash": ("HGETALL",),
    "stream": ("XRANGE", "-", "+"),
    "ReJSON-RL": ("JSON.GET",),
}
BLOOM = "MBbloom--"
# The precision and least exponent of f32, f16 and bf16. Redis prints an array of floats with the digits that such a type needs.
NARROW_FLOATS = ((24, -125), (11, -13), (8, -125))
# The tolerance for expiry times. MIGRATE sends a relative TTL, so the time in flight delays a key's expiry.
MOST_DELAY_MS = 2000
# How long a replica may take to catch up.
PATIENCE_SECONDS = 10.0


def pairs(flat: list[Any]) -> Iterator[tuple[Any, Any]]:
    """Groups a flat list into pairs."""
    return zip(flat[::2], flat[1::2], strict=True)


def rounds_to(printed: float, exact: float) -> bool:
    """Returns whether `printed` stands for `exact` in a narrow floating-point type."""
    steps = (2.0 ** (max(math.frexp(printed)[1], least) - bits) for bits, least in NARROW_FLOATS)
    return any(round(printed / step, 0) * step == exact for step in steps)


def same_json(one: Any, other: Any) -> bool:
    """Compares parsed documents, ignoring member order and number formatting."""
    if isinstance(one, dict) and isinstance(other, dict):
        return one.keys() == other.keys() and all(same_json(one[name], other[name]) for name in one)
    if isinstance(one, list) and isinstance(other, list) and len(one) == len(other):
        if all(isinstance(item, float) for item in one + other):
            return all(a == b or rounds_to(a, b) or rounds_to(b, a) for a, b in zip(one, other, strict=True))
        return all(map(same_json, one, other))
    if {type(one), type(other)} == {int, float}:
        return float(one) == float(other)
    return type(one) is type(other) and bool(one == other)


class Document:
    """A JSON document that compares by value."""

    def __init__(self, text: str) -> None:
        self.value = json.loads(text)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Document) and same_json(self.value, other.value)


def filter_digest(node: Connection, name: str) -> str:
    """Hashes a Bloom filter, wherever the server splits it into chunks."""
    digest, cursor = hashlib.sha256(), 0
    while isinstance(reply := node.pipeline([("BF.SCANDUMP", name, cursor)])[0], list):
        cursor, chunk = reply
        if cursor == 0:
            return digest.hexdigest()
        digest.update(chunk.encode(errors="surrogateescape"))
    return str(reply)


def plain(kind: str, reply: Any) -> Any:
    """Normalizes a value, because servers differ in the order of set and hash elements and in score formatting."""
    if kind == "ReJSON-RL" and isinstance(reply, str):
        return Document(reply)
    if not isinstance(reply, list):
        return str(reply)
    if kind == "set":
        return sorted(set(reply))
    if kind == "hash":
        return dict(pairs(reply))
    return [(member, float(score)) for member, score in pairs(reply)] if kind == "zset" else reply


def named(group: list[Any]) -> list[str]:
    """Returns the consumer group fields that all servers report."""
    fields = dict(pairs(group))
    return [str(fields.get(name)) for name in ("name", "pending", "last-delivered-id")]


def ask(node: Connection, questions: dict[int, Sequence[object]]) -> dict[int, Any]:
    """Runs the commands in a pipeline, and returns the replies under the same dictionary keys."""
    return dict(zip(questions, node.pipeline(list(questions.values())), strict=True))


def in_pieces(node: Connection, name: str, kind: str) -> list[Any]:
    """Reads a large collection in chunks, and returns it in the format of a single full read."""
    found: list[Any] = []
    if kind in ("set", "hash"):
        cursor = "0"
        while True:
            cursor, piece = node.call("SSCAN" if kind == "set" else "HSCAN", name, cursor, "COUNT", LARGE)
            found += piece
            if cursor == "0":
                return found
    first, place = "-", 0
    while True:
        if kind == "stream":
            piece = node.call("XRANGE", name, first, "+", "COUNT", LARGE)
            first = f"({piece[-1][0]}" if piece else first
        else:
            scores = ("WITHSCORES",) if kind == "zset" else ()
            piece = node.call(WHOLE[kind][0], name, place, place + LARGE - 1, *scores)
            place += LARGE
        if not piece:
            return found
        found += piece


class Key(NamedTuple):
    """A key's type, expiry time, length, value and metadata."""

    kind: str
    deadline: int
    length: str
    value: Any
    details: Any

    def equals(self, other: Key) -> bool:
        """Returns whether the keys are equal, allowing a small difference in expiry time."""
        late = abs(self.deadline - other.deadline) < MOST_DELAY_MS and min(self.deadline, other.deadline) > 0
        return self._replace(deadline=0) == other._replace(deadline=0) and (late or self.deadline == other.deadline)


def read_keys(node: Connection, names: list[str], expiry: bool = True, field_expiry: bool = False) -> list[Key]:
    """Reads keys of the selected database. The flags select the expiry times to read, which older servers cannot report."""
    kinds = node.pipeline([("TYPE", name) for name in names])
    deadlines = node.pipeline([("PEXPIRETIME" if expiry else "EXISTS", name) for name in names])
    lengths = node.pipeline([(LENGTHS.get(kind, "EXISTS"), name) for name, kind in zip(names, kinds, strict=True)])
    questions: dict[int, Sequence[object]] = {}
    values: dict[int, Any] = {}
    for number, (name, kind, length) in enumerate(zip(names, kinds, lengths, strict=True)):
        if kind in WHOLE and kind != "string" and isinstance(length, int) and length > LARGE:
            values[number] = in_pieces(node, name, kind)
        elif kind == BLOOM:
            values[number] = filter_digest(node, name)
        elif kind in WHOLE:
            command, *rest = WHOLE[kind]
            questions[number] = (command, name, *rest)
    values = {number: plain(kinds[number], value) for number, value in (values | ask(node, questions)).items()}
    more = details(node, names, kinds, values, field_expiry)
    return [
        Key(kind, deadlines[number], str(lengths[number]), values.get(number), more.get(number))
        for number, kind in enumerate(kinds)
    ]


def details(node: Connection, names: list[str], kinds: list[str], values: dict[int, Any], field_expiry: bool) -> dict[int, Any]:
    """Returns the values' metadata: consumer groups of streams, and expiry times of hash fields."""
    streams = [number for number, kind in enumerate(kinds) if kind == "stream"]
    groups = ask(node, {number: ("XINFO", "GROUPS", names[number]) for number in streams})
    found: dict[int, Any] = {}
    for number, told in groups.items():
        found[number] = [named(group) for group in told] if isinstance(told, list) else str(told)
    if field_expiry:
        hashes = {number: value for number, value in values.items() if isinstance(value, dict) and value}
        words = {number: (names[number], "FIELDS", len(fields), *fields) for number, fields in hashes.items()}
        for number, told in ask(node, {number: ("HPEXPIRETIME", *rest) for number, rest in words.items()}).items():
            found[number] = dict(zip(hashes[number], told, strict=True)) if isinstance(told, list) else str(told)
    return found


class Comparison:
    """Compares two nodes and holds the result."""

    def __init__(self, expected: Connection, found: Connection, tell: Callable[[int], object] = lambda _: None) -> None:
        """`tell` is a progress callback, which receives the number of keys compared so far."""
        self.nodes, self.tell = (expected, found), tell
        # The numbers of keys compared, of keys that kept changing, and of keys with an unsupported type.
        self.keys = self.changing = self.unread = 0
        self.different: list[str] = []
        known = [node.call("COMMAND", "INFO", "PEXPIRETIME", "HPEXPIRETIME") for node in self.nodes]
        self.has_deadlines, self.has_field_deadlines = (all(node[number] for node in known) for number in (0, 1))

    def run(self) -> Comparison:
        """Compares all databases that either node has."""
        lines = [line for node in self.nodes for line in node.call("INFO", "keyspace").splitlines()]
        for database in sorted({int(line[2:].split(":")[0]) for line in lines if line.startswith("db")}):
            for node in self.nodes:
                node.pipeline([("SELECT", database)])  # may fail in a cluster, which has only database 0
            for names in self._names(self.nodes[0]):
                self._compare(database, names)
            for names in self._names(self.nodes[1]):
                there = self.nodes[0].pipeline([("EXISTS", name) for name in names])
                self._compare(database, [name for name, exists in zip(names, there, strict=True) if exists == 0])
        libraries = [node.pipeline([("FUNCTION", "LIST", "WITHCODE")])[0] for node in self.nodes]
        if all(isinstance(each, list) for each in libraries) and len({str(sorted(map(str, each))) for each in libraries}) > 1:
            self.different.append("the functions")
        return self

    @staticmethod
    def _names(node: Connection) -> Iterator[list[str]]:
        cursor = "0"
        while True:
            cursor, names = node.call("SCAN", cursor, "COUNT", KEYS_AT_ONCE)
            yield names
            if cursor == "0":
                return

    def _compare(self, database: int, names: list[str]) -> None:
        expected, found = (self._read(node, names) for node in self.nodes)
        for name, wanted, value in zip(names, expected, found, strict=True):
            self.unread += wanted.kind not in (*WHOLE, BLOOM, "none")
            if not wanted.equals(value) and not self._becomes_equal(name):
                self.different.append(f"{name} in database {database}")
        self.keys += len(names)
        self.tell(self.keys)

    def _becomes_equal(self, name: str) -> bool:
        """Rereads a differing key, because the second node may lag. Returns True if it matches or keeps changing."""
        end = time.monotonic() + PATIENCE_SECONDS
        changes = False
        while time.monotonic() < end:
            before, value, after = (self._read(self.nodes[number], [name])[0] for number in (0, 1, 0))
            if before.equals(value) or after.equals(value):
                return True
            changes |= not before.equals(after)
            time.sleep(0.05)
        self.changing += changes
        return changes

    def _read(self, node: Connection, names: list[str]) -> list[Key]:
        return read_keys(node, names, self.has_deadlines, self.has_field_deadlines)

    def __str__(self) -> str:
        told = f"{self.keys} keys were compared, value by value: {len(self.different) or 'none'} differ"
        told += f"; {self.changing} were being written all the time" if self.changing else ""
        return told + (f"; {self.unread} are of types that can't be read" if self.unread else "")
