"""The commands, the paths that they take, and the intended differences from Valkey."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

LARGE_BYTES = 4000
HUGE_MEMBERS = 100_000


@dataclass(frozen=True)
class Case:
    """A command. $a and $b are keys, $large exceeds the COMMANDLOG thresholds, and $huge is many scores and members."""

    command: str
    setup: str = ""
    # The command that ends the wait, if this one blocks.
    wake: str = ""
    writes: bool = True

    def __str__(self) -> str:
        return self.command + (f" after {self.setup}" if self.setup else "") + (f" woken by {self.wake}" if self.wake else "")


# Runs with the default slow log threshold. All other cases run with 0.
HUGE = Case("ZADD $a $huge")
CASES = [
    Case("GET $a", writes=False),
    Case("GET $a", "SET $a $large", writes=False),
    Case("GET $a", "RPUSH $a x", writes=False),
    Case("GET $a", "SET $a x PX 1", writes=False),
    Case("GET $a extra", writes=False),
    Case("SET $a $large"),
    Case("SET $a x EX 1000"),
    Case("SET $a y NX", "SET $a x", writes=False),
    Case("INCR $a", "SET $a x", writes=False),
    Case("ZADD $a 1 x"),
    Case("SPOP $a", "SADD $a x"),
    Case("BLPOP $a 0", "RPUSH $a x"),
    # Split, if the keys are on different cores.
    Case("MGET $a $b", "SET $a $large", writes=False),
    Case("EXISTS $a $b", "SET $b x", writes=False),
    Case("MSET $a x $b $large"),
    Case("DEL $a $b", "MSET $a x $b y"),
    Case("UNLINK $a $b", "SET $b x"),
    # Locked, if the keys are on different cores.
    Case("RENAME $a $b", "SET $a x"),
    Case("RENAME $a $b", writes=False),
    Case("SUNION $a $b", "SADD $a $large", writes=False),
    Case("MSETNX $a x $b $large"),
    Case("BLPOP $a 0", wake="RPUSH $a $large"),
    Case("BLPOP $a $b 0", wake="RPUSH $b $large"),
    Case("BLMOVE $a $b LEFT RIGHT 0", wake="RPUSH $a $large"),
    Case("BLMOVE $a $b LEFT RIGHT 0", "SET $b x", wake="RPUSH $a x"),
    Case("BZPOPMIN $a 0", wake="ZADD $a 1 x"),
    Case("XREAD BLOCK 0 STREAMS $a 0", wake="XADD $a 1-1 f $large"),
    HUGE,
]


@dataclass(frozen=True)
class Path:
    """A way to send a command. `cores` places $a, $b and $c, where core 0 has the connection. `*` is the command."""

    name: str
    cores: tuple[int, int, int]
    frame: str = "*"
    via: Literal["client", "script", "undeclared", "replication"] = "client"

    def takes(self, case: Case) -> bool:
        if case.wake:
            return self.via == "client" and "MULTI" not in self.frame
        if self.via == "replication":
            return case.writes
        # Lua cannot pass that many arguments.
        return case is not HUGE or self.via == "client"


PATHS = [
    Path("local", (0, 0, 0)),
    Path("hop", (1, 1, 1)),
    Path("split-or-locked", (1, 2, 0)),
    Path("pipeline-local", (0, 0, 0), "GET $c; *; GET $c"),
    Path("pipeline-hop", (1, 1, 1), "GET $c; *; GET $c"),
    Path("pipeline-across", (1, 0, 2), "GET $c; *; GET $c"),
    Path("multi-local", (0, 0, 0), "MULTI; GET $c; *; INCR $c; EXEC"),
    Path("multi-forwarded", (1, 1, 1), "MULTI; GET $c; *; INCR $c; EXEC"),
    Path("multi-split", (1, 1, 2), "MULTI; GET $c; *; INCR $c; EXEC"),
    Path("multi-locked", (1, 2, 0), "MULTI; GET $c; *; ECHO x; EXEC"),
    Path("script-local", (0, 0, 0), via="script"),
    Path("script-hop", (1, 1, 1), via="script"),
    Path("script-across", (1, 2, 0), via="script"),
    Path("script-undeclared", (1, 2, 0), via="undeclared"),
    Path("replica", (1, 2, 1), "INCR $c; *; INCR $c", "replication"),
    Path("replica-multi", (1, 2, 0), "MULTI; INCR $c; *; EXEC", "replication"),
]


@dataclass(frozen=True)
class Allowance:
    """An intended difference. On the paths that start with `paths`, both servers' lines pass through `reduce`."""

    aspect: str
    paths: str
    reduce: Callable[[list[str]], list[str]]


ALLOWANCES = [
    # The manual follows Redis 7.0: its error texts differ, so only the codes are compared.
    Allowance("replies", "", lambda lines: [re.sub(r"""Error\(text=(['"])(\w+).*?\1\)""", r"\2", line) for line in lines]),
    # The manual follows Redis 7.0: a script that reads also tracks $c, which it only declares.
    Allowance("tracked-reads", "script", lambda lines: [line for line in lines if line != "$c"]),
    # Valkey also tracks the key of an XREAD that is still blocked, when the client has nothing to invalidate.
    Allowance("tracked-reads", "", lambda lines: sorted(set(lines))),
    # Valkey charges each command of a transaction for the replies before it too, so only its first entry is a large reply.
    Allowance("large-reply", "multi", lambda lines: [line.rpartition(" (")[0] for line in lines[:1]]),
    # Valkey loses the size of a queued request, and logs nothing.
    Allowance("large-request", "multi", lambda _: []),
    Allowance("large-request", "replica-multi", lambda _: []),
    # The manual lists these: cores add entries to the slow log as they finish, and a replica does not show MULTI and EXEC.
    Allowance("slowlog", "", sorted),
    Allowance("slowlog", "replica-multi", lambda lines: [line for line in lines if line != "MULTI"]),
    Allowance("monitor", "replica-multi", lambda lines: sorted(line for line in lines if line not in ("MULTI", "EXEC"))),
]


def comparable(path: Path, aspect: str, lines: list[str]) -> list[str]:
    for allowance in ALLOWANCES:
        if allowance.aspect == aspect and path.name.startswith(allowance.paths):
            lines = allowance.reduce(lines)
    return lines
