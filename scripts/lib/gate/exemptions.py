"""Exemptions from Redis's and Valkey's suites: which failures they excuse, and when they are stale."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

WILDCARD = "<...>"
# Test name -> (verdict, details).
Verdicts = Mapping[str, tuple[str, str]]


@dataclass
class Exemption:
    """Tests that are not expected to pass."""

    # A test name, or a slash and a regular expression.
    pattern: str
    reason: str
    kind: str = "differs"
    runs: bool = True
    # A failure is excused only if its output contains one of these messages.
    messages: list[str] = field(default_factory=list)

    def names(self, test: str) -> bool:
        # Failures outside a test, such as an abort, start with "(". They never match, because they can hide later tests.
        names = () if test.startswith("(") else (test, re.sub(r" #\d+$", "", test))
        return any(re.search(self.pattern[1:], name) for name in names) if self.pattern[0] == "/" else self.pattern in names

    def excuses(self, test: str, verdict: str, details: str) -> bool:
        if not self.runs:
            return verdict == "skip" and self.names(test)
        return verdict == "err" and self.names(test) and any(contains(details, message) for message in self.messages)

    def staleness(self, verdicts: Verdicts, must_exist: bool) -> str | None:
        """Returns why these results make the exemption unnecessary, or None if it is still needed."""
        found = {verdict for test, (verdict, _) in verdicts.items() if self.names(test)}
        if not found and must_exist:
            return "it matches no test"
        return "its tests pass" if found == {"ok"} and not self.reason.startswith("intermittent: ") else None


def contains(details: str, message: str) -> bool:
    """Returns whether a failure's details contain `message`. The stack trace is ignored, because it quotes the test's source
    and so could match for any failure."""
    text = re.split(r" while executing | invoked from within ", " ".join(details.split()))[0]
    return re.search(".*".join(map(re.escape, message.split(WILDCARD))), text) is not None


def excuse(exemptions: Iterable[Exemption], test: str, verdict: str, details: str) -> Exemption | None:
    return next((exemption for exemption in exemptions if exemption.excuses(test, verdict, details)), None)


def stale(exemptions: Iterable[Exemption], verdicts: Verdicts, must_exist: bool = True) -> dict[str, tuple[str, str]]:
    """Returns a failure verdict for each stale exemption of one test file."""
    is_aborted = any(test.startswith("(") and verdict == "err" for test, (verdict, _) in verdicts.items())
    return {
        f"(stale exemption) {exemption.pattern}": ("err", f"{why}: remove it from the list")
        for exemption in exemptions
        if not is_aborted and (why := exemption.staleness(verdicts, must_exist))
    }
