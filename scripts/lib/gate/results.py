"""Collects and summarizes the results of one `scripts/test` run.

Runners append one line per test to the file named by $TEST_RESULTS: status, name and reason, separated by tabs. A retried test
has a `retried` line for each failed attempt in addition to its final result.

  python3 -m lib.gate.results nextest LOG       record the tests in cargo-nextest's output
  python3 -m lib.gate.results summary FILE...   print the summary; exit with 1 if anything failed
"""

import os
import re
import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

STATUSES = ("passed", "skipped", "retried", "failed")
NEXTEST_LINE = re.compile(r"^ *([A-Z][A-Z0-9 +-]*) \[ *(?:[\d.]+s)?\] (?:\([^)]*\) )?(\S+ \S+)$", re.MULTILINE)
NEXTEST_STATUSES = {"PASS": "passed", "LEAK": "passed", "SLOW": "passed", "SKIP": "skipped"}


class Result(NamedTuple):
    status: str
    name: str
    reason: str = ""


def record(status: str, name: str, reason: str = "") -> None:
    """Appends one result. Does nothing outside `scripts/test`."""
    assert status in STATUSES, status
    if path := os.environ.get("TEST_RESULTS"):
        with open(path, "a", encoding="utf-8") as file:
            print(status, " ".join(name.split()), " ".join(reason.split())[:200], sep="\t", file=file)


def read(path: Path) -> list[Result]:
    """Returns the results of one step. A step that recorded no results is treated as failed."""
    results = [Result(*line.split("\t")) for line in path.read_text(encoding="utf-8").splitlines()]
    assert all(result.status in STATUSES for result in results), path
    return results or [Result("failed", path.stem, "the step ran no test")]


def parse_nextest(output: str) -> list[Result]:
    """Returns one result per test. An unknown status is treated as a failure, and no later line overrides a failure."""
    results: dict[str, Result] = {}
    for label, name in NEXTEST_LINE.findall(output):
        if label != "START" and (name not in results or results[name].status != "failed"):
            status = NEXTEST_STATUSES.get(label, "failed")
            results[name] = Result(status, name, {"passed": "", "skipped": "marked #[ignore]", "failed": label}[status])
    return list(results.values())


def summary(results: Sequence[Result]) -> list[str]:
    """Lists skipped, retried and failed tests, then the totals. Ignores a skip if another step ran the same test."""
    ran = {result.name for result in results if result.status != "skipped"}
    results = [result for result in results if result.status != "skipped" or result.name not in ran]
    lines = [
        f"{status.upper():8}{result.name}" + (f" ({result.reason})" if result.reason else "")
        for status in STATUSES[1:]
        for result in results
        if result.status == status
    ]
    counts = Counter(result.status for result in results)
    return [*lines, f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped"]


def main() -> None:
    match sys.argv[1:]:
        case ["nextest", log]:
            for result in parse_nextest(Path(log).read_text(encoding="utf-8", errors="replace")):
                record(*result)
        case ["summary", *paths] if paths:
            results = [result for path in paths for result in read(Path(path))]
            print(*summary(results), sep="\n")
            sys.exit(any(result.status == "failed" for result in results))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
