"""The retry policy for Redis's test suites. Nothing else is ever retried.

Upstream tests depend on earlier tests in their file, so a retry runs the whole file again. That happens only if no server
died and every failure matches a rule in scripts/check/upstream.retries.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

from lib.gate.results import Result, record

RULES = Path(__file__).resolve().parents[2] / "check" / "upstream.retries"
MAX_ATTEMPTS = 3
CRASH = re.compile(r"^.*(?:panicked at|crashed by signal|overflowed its stack|memory allocation of \d+ bytes).*\n?.*", re.M)
# The suites print this (see `suites.source`) when a server they are about to stop is already dead.
SERVER_GONE = "Server exited without a clean shutdown"


class Rule(NamedTuple):
    file: str
    test: str
    message: str
    reason: str


@dataclass(frozen=True)
class Attempt:
    """One run of one upstream file. A failed result's reason is the suite's failure message."""

    results: Sequence[Result]
    # Whether a server died or hung. Some tests kill servers on purpose, so this is not a failure. It only prevents a retry.
    lost_server: bool = False

    def with_status(self, status: str) -> list[Result]:
        return [result for result in self.results if result.status == status]


def read_rules() -> list[Rule]:
    lines = [line for line in RULES.read_text().splitlines() if line and not line.startswith("#")]
    return [Rule(*line.split(" | ")) for line in lines]


def lost_server(output: str) -> bool:
    """Returns whether the suite found a server dead, or had to kill one that hung."""
    return SERVER_GONE in output or "Forcing process" in output


def crashes(logs: Iterable[Path], deliberate_signals: bool = False) -> list[str]:
    """Returns the crash reports in the server logs."""
    reports = [report for log in logs for report in CRASH.findall(log.read_text(errors="replace"))]
    return [report for report in reports if not (deliberate_signals and "crashed by signal" in report)]


def may_retry(file: str, attempt: Attempt, rules: Sequence[Rule]) -> bool:
    def is_listed(failure: Result) -> bool:
        return any(
            fnmatchcase(file, rule.file) and failure.name == rule.test and re.match(rule.message, failure.reason)
            for rule in rules
        )

    failures = attempt.with_status("failed")
    return bool(failures) and not attempt.lost_server and all(map(is_listed, failures))


def run_with_policy(file: str, label: str, run: Callable[[], Attempt], rules: Sequence[Rule]) -> Attempt:
    """Runs `file`, retries it if `rules` allow, and records its results under `label`. Returns the last attempt."""
    for number in range(1, MAX_ATTEMPTS + 1):
        attempt = run()
        if number == MAX_ATTEMPTS or not may_retry(file, attempt, rules):
            break
        for failure in attempt.with_status("failed"):
            print(f"RETRIED {label}: {failure.name}: {failure.reason[:300]}", flush=True)
            record("retried", f"{label}: {failure.name}", failure.reason)
    for result in attempt.results:
        record(result.status, f"{label}: {result.name}", result.reason)
    return attempt
