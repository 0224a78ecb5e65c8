"""The intended differences from Valkey. Each names the rows and aspects in which it occurs, and changes only its own lines."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from lib.paths.probe import Report
from lib.paths.table import PATHS, Row

Peer = Literal["valkey", "redis"]
Lines = list[str]
Change = Callable[[Row, Lines], Lines]


def _unchanged(_: Row, lines: Lines) -> Lines:
    return lines


@dataclass(frozen=True)
class Allowance:
    name: str
    # An empty tuple stands for all aspects.
    aspects: tuple[str, ...]
    applies: Callable[[Row], bool]
    # Where the expected lines come from, instead of the same row on Valkey.
    source: Callable[[Row], tuple[Peer, Row]] | None = None
    # Turns the peer's lines into ours.
    rewrite: Change = _unchanged
    # Removes from the lines of both servers what varies between runs.
    blur: Change = _unchanged


def _replace(pattern: str, replacement: str) -> Change:
    return lambda _, lines: [re.sub(pattern, replacement, line) for line in lines]


def _on_redis(row: Row) -> tuple[Peer, Row]:
    return "redis", row


def _unqueued(row: Row) -> tuple[Peer, Row]:
    path = next(path for path in PATHS if path.via == row.path.via and not path.is_queued)
    return "valkey", row._replace(path=path)


def _shrink_last(lines: Lines, size: int) -> Lines:
    return lines[:-1] + [re.sub(r"\d+(?= bytes\)$)", lambda found: str(int(found[0]) - size), line) for line in lines[-1:]]


def _own_reply_only(_: Row, lines: Lines) -> Lines:
    return _shrink_last([line for line in lines if not line.startswith(("INCR $c ", "ECHO x "))], len("*3\r\n_\r\n"))


def _without_invalidation(_: Row, lines: Lines) -> Lines:
    return _shrink_last(lines, len(">2\r\n$10\r\ninvalidate\r\n*1\r\n$12\r\n{00}000000:a\r\n"))


def _source_first(_: Row, lines: Lines) -> Lines:
    for index in range(len(lines)):
        if lines[index : index + 2] == ["$b", "$a"]:
            return [*lines[:index], "$a", "$b", *lines[index + 2 :]]
    return lines


def _by_core(row: Row, lines: Lines) -> Lines:
    """Groups lines by the cores of their keys, and keeps the order within each group."""
    cores = dict(zip(("$a", "$b", "$c"), row.path.cores, strict=True))
    return sorted(lines, key=lambda line: sorted({cores[word] for word in line.split() if word in cores}))


def _waker_first(row: Row, lines: Lines) -> Lines:
    return sorted(lines, key=lambda line: line.split()[0] != row.case.wake.split()[0])


def _rewritten_keys(row: Row) -> set[str]:
    """Returns the keys that two separate commands of a row write."""
    keys = {"$c"} if row.path.frame.count("INCR $c") > 1 else set()
    if row.wakes and row.path.via == "replication":
        keys.add(row.case.wake.split()[1])
    return keys


def _merged(row: Row, lines: Lines) -> Lines:
    keys = _rewritten_keys(row)
    return sorted([line for line in lines if line not in keys] + list(keys.intersection(lines)))


# The parts of replies that depend on the time since the setup.
_ELAPSED = {
    "TTL": r"\b(999\d\d|100000)\b",
    "HTTL": r"\b(999\d\d|100000)\b",
    "PTTL": r"\b(999\d{5}|100000000)\b",
    "HPTTL": r"\b(999\d{5}|100000000)\b",
    "XINFO CONSUMERS": r"(?<='idle', )\d+|(?<='inactive', )\d+",
    "OBJECT IDLETIME": r"^\d\d?$|(?<=^\[None, )\d\d?(?=, )",
}


def _elapsed(row: Row) -> str:
    return next((pattern for command, pattern in _ELAPSED.items() if row.case.command.startswith(command)), "")


# The paths on which a command can finish before an earlier one on another core. The UNWATCH after a case of WATCH can too.
_OVERTAKING = ("pipeline-across", "watch-forwarded", "multi-split", "replica", "replica-multi")
ALLOWANCES = [
    # Where Valkey and Redis 8.8 disagree, coreslot follows Redis.
    Allowance(
        "a script's error has its SHA",
        ("replies",),
        lambda row: row.path.is_script or row.case.name.startswith("EVAL"),
        rewrite=_replace(" script: on @user_script", " script: <sha>, on @user_script"),
    ),
    Allowance(
        "a script's arity error names Redis",
        ("replies",),
        lambda row: row.path.is_script,
        rewrite=_replace("ERR Wrong number of args calling command", "ERR Wrong number of args calling Redis command"),
    ),
    Allowance(
        "a script's forbidden command names Redis",
        ("replies",),
        lambda row: row.path.is_script,
        rewrite=_replace("ERR This Valkey command is not allowed", "ERR This Redis command is not allowed"),
    ),
    Allowance(
        "WATCH in MULTI does not abort the transaction",
        (),
        lambda row: row.case.name == "WATCH" and row.path.is_queued and row.path.via == "client",
        source=_on_redis,
    ),
    Allowance(
        "HGETEX counts no hit or miss",
        ("stats", "events"),
        lambda row: row.case.name == "HGETEX" and row.path.via != "replication",
        source=_on_redis,
    ),
    # Faults of Valkey's COMMANDLOG, which Redis lacks.
    Allowance(
        "Valkey loses the size of a queued request",
        ("large-request",),
        lambda row: row.path.is_queued and not row.case.wake,
        source=_unqueued,
    ),
    Allowance(
        "Valkey charges a queued command for the replies before it",
        ("large-reply",),
        lambda row: row.path.is_queued and row.path.via == "client",
        rewrite=_own_reply_only,
    ),
    Allowance(
        "Valkey charges a woken XREAD for an invalidation",
        ("large-reply",),
        lambda row: row.case.name == "XREAD" and row.wakes and row.mode == "tracking",
        rewrite=_without_invalidation,
    ),
    # Replies that no two servers share.
    Allowance(
        "replies show elapsed time",
        ("replies",),
        lambda row: bool(_elapsed(row)),
        blur=lambda row, lines: _replace(_elapsed(row), "<time>")(row, lines),
    ),
    Allowance(
        "MEMORY USAGE depends on the layout",
        ("replies",),
        lambda row: row.case.name == "MEMORY",
        blur=_replace(r"\b[1-9]\d{1,2}\b", "<bytes>"),
    ),
    Allowance(
        "DUMP ends with the RDB version and a checksum",
        ("replies",),
        lambda row: row.case.name == "DUMP",
        blur=_replace(r"""(\\n|P)\\x00(\\x..|\\[^x]|[^\\]){8}(?=['"])""", "<footer>"),
    ),
    # Invalidations have no promised order among themselves.
    Allowance(
        "Valkey invalidates a list move's destination first",
        ("tracking",),
        lambda row: row.case.name in ("LMOVE", "BLMOVE", "RPOPLPUSH", "BRPOPLPUSH"),
        rewrite=_source_first,
    ),
    Allowance(
        "each core sends its own invalidations",
        ("tracking", "bcast"),
        lambda row: len(set(row.path.cores)) > 1,
        blur=_by_core,
    ),
    Allowance(
        "BCAST merges the writes of one turn of the event loop",
        ("bcast",),
        lambda row: bool(_rewritten_keys(row)),
        blur=_merged,
    ),
    # docs/compatibility.md lists these under "Multiple cores".
    Allowance(
        "the slow log has results in the order of their arrival",
        ("slowlog",),
        lambda row: row.path.name in _OVERTAKING or row.case.name == "WATCH",
        blur=_by_core,
    ),
    Allowance("a waker's result can arrive after the woken command's", ("slowlog",), lambda row: row.wakes, blur=_waker_first),
    Allowance(
        "a replica does not show MULTI and EXEC",
        ("slowlog", "monitor"),
        lambda row: row.path.via == "replication",
        rewrite=lambda _, lines: [line for line in lines if line not in ("MULTI", "EXEC")],
    ),
    Allowance(
        "a replica's MONITOR interleaves the cores",
        ("monitor",),
        lambda row: row.path.via == "replication",
        blur=_by_core,
    ),
]


def sources(rows: Sequence[Row], peer: Peer) -> list[Row]:
    """Returns the rows that a peer must run for the allowances of `rows`."""
    wanted = [each.source(row) for row in rows for each in ALLOWANCES if each.source and each.applies(row)]
    return list(dict.fromkeys(row for server, row in wanted if server == peer))


@dataclass(frozen=True)
class Difference:
    row: Row
    aspect: str
    found: Lines
    expected: Lines


class Comparison:
    """Compares reports with the peers', and notes the allowances without which some lines would differ."""

    def __init__(self, references: Mapping[Peer, Mapping[Row, Report]]) -> None:
        self._references = references
        self._needed: set[str] = set()

    def unneeded(self) -> list[str]:
        return [allowance.name for allowance in ALLOWANCES if allowance.name not in self._needed]

    def differences(self, row: Row, report: Report) -> Iterator[Difference]:
        for aspect, lines in self._references["valkey"][row].items():
            if report[aspect] == lines:
                continue
            allowances = [each for each in ALLOWANCES if aspect in (each.aspects or [aspect]) and each.applies(row)]
            found, expected = self._apply(allowances, row, aspect, report[aspect])
            if found != expected:
                yield Difference(row, aspect, found, expected)
                continue
            for allowance in allowances:
                others = [each for each in allowances if each is not allowance]
                found, expected = self._apply(others, row, aspect, report[aspect])
                if found != expected:
                    self._needed.add(allowance.name)

    def _apply(self, allowances: list[Allowance], row: Row, aspect: str, found: Lines) -> tuple[Lines, Lines]:
        expected = self._references["valkey"][row][aspect]
        for allowance in allowances:
            if allowance.source:
                peer, other = allowance.source(row)
                expected = self._references[peer][other].get(aspect, expected)
            expected = allowance.blur(row, allowance.rewrite(row, expected))
            found = allowance.blur(row, found)
        return found, expected
