"""Records a node's per-key digests, so that a soak can check them after a restart or on another node."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import zip_longest
from typing import Any

from lib.soaks.client import Client

EXPIRY_MARGIN_MS = 3000  # a key with a shorter TTL may have expired on only one of the nodes
READ_COMMANDS = {
    b"string": "GET",
    b"list": "LRANGE 0 -1",
    b"set": "SMEMBERS",
    b"zset": "ZRANGE 0 -1 WITHSCORES",
    b"hash": "HGETALL",
    b"stream": "XRANGE - +",
    b"ReJSON-RL": "JSON.GET",
}


@dataclass
class Contents:
    """A node's data: its function libraries, and the digest and expiry time of each key, indexed by database and key name."""

    keys: dict[tuple[int, str], tuple[str, int]]
    functions: str


def contents(port: int, databases: int) -> Contents:
    """Reads all keys and functions of the node on this port."""
    keys = {}
    with Client(port) as client:
        client.call("READONLY")  # otherwise a cluster replica replies with MOVED
        for database in range(databases):
            names = client.pipeline([["SELECT", database], ["KEYS", "*"]])[1]
            commands = [command for name in names for command in (["DEBUG", "DIGEST-VALUE", name], ["PEXPIRETIME", name])]
            replies = client.pipeline(commands)
            for name, digest, expires_at in zip(names, replies[::2], replies[1::2], strict=True):
                if expires_at != -2:  # -2 means that the key no longer exists
                    keys[database, name.decode()] = (str(digest), expires_at)
        libraries = client.call("FUNCTION", "LIST", "WITHCODE")
    return Contents(keys, "; ".join(sorted(map(str, libraries))) if isinstance(libraries, list) else str(libraries))


def differences(expected: Contents, found: Contents) -> list[str]:
    """Describes how `found` differs from `expected`, ignoring keys that are about to expire."""
    soon = time.time() * 1000 + EXPIRY_MARGIN_MS

    def long_lived(all_keys: dict[tuple[int, str], tuple[str, int]]) -> dict[tuple[int, str], tuple[str, int]]:
        return {key: value for key, value in all_keys.items() if value[1] == -1 or value[1] > soon}

    wanted, actual = long_lived(expected.keys), long_lived(found.keys)
    messages = [f"{len(each)} keys {what}: {sorted(each)[:5]}" for what, each in (
        ("are missing", wanted.keys() - actual.keys()),
        ("should not be there", actual.keys() - wanted.keys()),
        ("differ in value or expiry time", {key for key in wanted.keys() & actual.keys() if wanted[key] != actual[key]}),
    ) if each]  # fmt: skip
    if expected.functions != found.functions:
        messages.append(f"functions are {found.functions[:300] or 'none'} instead of {expected.functions[:300] or 'none'}")
    return messages


def describe_differences(primary: int, replica: int, databases: int) -> Iterator[str]:
    """Reports the keys that differ between the nodes on these ports, with a sample of the differing values."""
    wanted, found = contents(primary, databases), contents(replica, databases)
    yield from differences(wanted, found)
    unequal = [key for key in sorted(wanted.keys.keys() | found.keys.keys()) if wanted.keys.get(key) != found.keys.get(key)]
    for database, name in unequal[:5]:
        one, other = value_of(primary, database, name), value_of(replica, database, name)
        if isinstance(one, list) and isinstance(other, list):
            pairs = [pair for pair in zip_longest(one, other) if pair[0] != pair[1]][:4]
            one, other = [pair[0] for pair in pairs], [pair[1] for pair in pairs]
        yield f"  db {database} {name}: primary {str(one)[:200]}; replica {str(other)[:200]}"


def value_of(port: int, database: int, name: str) -> Any:
    """Reads a key for a failure report. Sets and hashes are sorted, because their order differs between nodes."""
    with Client(port) as client:
        kind = client.pipeline([["READONLY"], ["SELECT", database], ["TYPE", name]])[2]
        command, *arguments = READ_COMMANDS.get(kind, "DUMP").split()
        value = client.call(command, name, *arguments)
    if kind == b"hash":
        return sorted(zip(value[::2], value[1::2], strict=True))
    return sorted(value) if kind == b"set" else value
