"""The paths that a command can take, and the combinations that a run tries."""

from dataclasses import dataclass
from typing import Literal, NamedTuple

from lib.paths.cases import CASES, HUGE, ROUTES, Case

# Each observer can change the path: MONITOR locks transactions, and WATCH is not forwarded if the slow log takes every command.
Mode = Literal["monitor", "slowlog", "tracking"]
MODES: tuple[Mode, ...] = ("monitor", "slowlog", "tracking")


@dataclass(frozen=True)
class Path:
    """A way to send a command. `cores` places $a, $b and $c, where core 0 has the connection.

    In `frame`, `*` is the command, and `script COMMAND` a script that declares the same keys as the command's script."""

    name: str
    cores: tuple[int, int, int]
    frame: str = "*"
    via: Literal["client", "script", "suspended", "undeclared", "replication"] = "client"

    @property
    def is_script(self) -> bool:
        return self.via in ("script", "suspended", "undeclared")

    @property
    def is_queued(self) -> bool:
        return "MULTI" in self.frame.partition("*")[0]


PATHS = [
    Path("local", (0, 0, 0)),
    Path("hop", (1, 1, 1)),
    Path("split-or-locked", (1, 2, 0)),
    Path("pipeline-local", (0, 0, 0), "GET $c; *; GET $c"),
    Path("pipeline-hop", (1, 1, 1), "GET $c; *; GET $c"),
    Path("pipeline-across", (1, 0, 2), "GET $c; *; GET $c"),
    # EXEC shows whether the command touched the watched key.
    Path("watch-forwarded", (1, 1, 1), "WATCH $a; *; MULTI; GET $c; EXEC"),
    Path("multi-local", (0, 0, 0), "MULTI; GET $c; *; INCR $c; EXEC"),
    Path("multi-forwarded", (1, 1, 1), "MULTI; GET $c; *; INCR $c; EXEC"),
    Path("multi-watched", (1, 1, 1), "WATCH $c; MULTI; GET $c; *; INCR $c; EXEC"),
    Path("multi-split", (1, 1, 2), "MULTI; GET $c; *; INCR $c; EXEC"),
    Path("multi-locked", (1, 2, 0), "MULTI; GET $c; *; ECHO x; EXEC"),
    Path("script-local", (0, 0, 0), via="script"),
    Path("script-hop", (1, 1, 1), via="script"),
    Path("script-across", (1, 2, 0), via="script"),
    Path("script-pipeline", (1, 2, 0), "script INCR $c; *; script INCR $c", "script"),
    Path("script-suspended-local", (0, 0, 0), via="suspended"),
    Path("script-suspended-hop", (1, 1, 1), via="suspended"),
    Path("script-undeclared", (1, 2, 0), via="undeclared"),
    Path("replica", (1, 2, 1), "INCR $c; *; INCR $c", "replication"),
    Path("replica-multi", (1, 2, 0), "MULTI; INCR $c; *; EXEC", "replication"),
]


class Row(NamedTuple):
    path: Path
    case: Case
    mode: Mode

    @property
    def wakes(self) -> bool:
        """Whether the command blocks until another ends the wait. In a script or transaction, it returns at once."""
        return bool(self.case.wake) and not self.path.is_script and not self.path.is_queued


def rows(one_in: int = 1, seed: int = 0) -> list[Row]:
    """Returns each case of ROUTES on all paths, and each other case in one of `one_in` of its combinations.

    `one_in` consecutive seeds cover all combinations."""
    chosen = []
    for number, case in enumerate(CASES):
        combinations = [Row(path, case, mode) for mode in MODES for path in PATHS]
        if case is HUGE:  # It only tests the slow log, and Lua cannot pass that many arguments.
            combinations = [row for row in combinations if row.mode == "slowlog" and not row.path.is_script]
        chosen += combinations if case in ROUTES else combinations[(number + seed) % one_in :: one_in]
    return chosen
