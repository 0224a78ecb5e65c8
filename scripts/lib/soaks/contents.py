"""Records a node's per-key digests, for comparison with another node or after a restart. `lib.values` reads the values."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from itertools import zip_longest
from typing import Any

from lib.node import Connection
from lib.soaks.client import REPLY_SECONDS, Client
from lib.values import read_keys

SOON_MS = 3000  # a key with a shorter TTL may have expired on only one of the nodes


@dataclass
class Contents:
    """The digest and expiry time of each key, by database and name, and the function libraries."""

    keys: dict[tuple[int, str], tuple[str, int]]
    functions: str


def contents(port: int, databases: int) -> Contents:
    """Reads all keys and functions of the node on this port."""
    keys = {}
    with Client(port) as client:
        client.ask("READONLY")  # otherwise a cluster replica replies with MOVED
        for database in range(databases):
            names = client.pipeline([["SELECT", database], ["KEYS", "*"]])[1]
            questions = [command for name in names for command in (["DEBUG", "DIGEST-VALUE", name], ["PEXPIRETIME", name])]
            replies = client.pipeline(questions)
            for name, digest, deadline in zip(names, replies[::2], replies[1::2], strict=True):
                if deadline != -2:  # -2 means that the key no longer exists
                    keys[database, name.decode()] = (str(digest), deadline)
        libraries = client.ask("FUNCTION", "LIST", "WITHCODE")
    return Contents(keys, "; ".join(sorted(map(str, libraries))) if isinstance(libraries, list) else str(libraries))


def differences(expected: Contents, found: Contents) -> list[str]:
    """Describes how `found` differs from `expected`, ignoring keys that are about to expire."""
    soon = time.time() * 1000 + SOON_MS

    def lasting(all_keys: dict[tuple[int, str], tuple[str, int]]) -> dict[tuple[int, str], tuple[str, int]]:
        return {key: value for key, value in all_keys.items() if value[1] == -1 or value[1] > soon}

    wanted, there = lasting(expected.keys), lasting(found.keys)
    told = [f"{len(each)} keys {what}: {sorted(each)[:5]}" for what, each in (
        ("are missing", wanted.keys() - there.keys()),
        ("should not be there", there.keys() - wanted.keys()),
        ("differ in value or expiry time", {key for key in wanted.keys() & there.keys() if wanted[key] != there[key]}),
    ) if each]  # fmt: skip
    if expected.functions != found.functions:
        told.append(f"functions are {found.functions[:300] or 'none'} instead of {expected.functions[:300] or 'none'}")
    return told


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
    """The value of a key, in an order that does not depend on the node."""
    with closing(Connection(port, REPLY_SECONDS, errors="backslashreplace")) as node:
        node.pipeline([("READONLY",), ("SELECT", database)])
        value = read_keys(node, [name])[0].value
    return sorted(value.items()) if isinstance(value, dict) else value
