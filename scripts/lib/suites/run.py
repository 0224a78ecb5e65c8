"""Runs one file of Redis's or Valkey's test suite and parses the results. Shared by `redis-suite` and `valkey-suite`."""

import re
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from lib.gate import retry
from lib.suites.source import run_suite

UNIT_SECONDS = 900
RESULT = re.compile(r"^\[(ok|err|skip|ignore|exception|TIMEOUT)\]: (.*)$")
# Test name -> (verdict, details). A name that starts with a parenthesis is a failure outside any test.
Verdicts = dict[str, tuple[str, str]]


def run_tests(command: list[str], folder: Path, skips: Iterable[str], deliberate_signals: bool = False) -> Verdicts:
    """Runs the `runtest` command line `command` in `folder`, without the tests in `skips`."""
    with tempfile.NamedTemporaryFile("w", suffix=".skips") as skipfile:
        skipfile.write("\n".join(skips))
        skipfile.flush()
        output, status = run_suite([*command, "--skipfile", skipfile.name], folder, folder / "tests/tmp", UNIT_SECONDS)
    results = parse_output(output)
    if status is None:
        results["(timeout)"] = ("err", f"not finished after {UNIT_SECONDS} s")
    elif status and not count(results, "err"):
        results["(runner)"] = ("err", f"exit status {status}\n{output[-500:]}")
    logs = [log for name in ("stdout", "stderr") for log in (folder / "tests/tmp").rglob(name)]
    if reports := retry.crashes(logs, deliberate_signals):
        results["(crash)"] = ("err", "\n".join(reports))
    if retry.lost_server(output):
        results["(lost server)"] = ("lost", "")
    return results


def parse_output(text: str) -> Verdicts:
    """Returns the verdict of each test in the output of `runtest`."""
    results: Verdicts = {}
    last = None
    for line in text.splitlines():
        if line.startswith("!!! WARNING"):
            break  # a summary that repeats the failures
        if found := RESULT.match(line):
            verdict, rest = found.groups()
            if verdict == "ok":
                rest = re.sub(r" \(\d+ ms\)$", "", rest)
            elif verdict == "err":
                rest, in_test = re.subn(r" in tests/\S+\.tcl$", "", rest)
                rest = rest if in_test else f"(aborted) {rest}"
            elif verdict == "ignore" and ": " in rest:
                rest = rest.rpartition(": ")[0].removesuffix(": Tag")
            elif verdict in ("exception", "TIMEOUT"):
                verdict, rest = "err", f"({verdict}) {rest}"
            last = unique(results, rest)
            results[last] = (verdict, "")
        elif last and results[last][0] == "err" and not line.startswith("["):
            results[last] = ("err", (results[last][1] + "\n" + line).strip())
    return results


def unique(results: Verdicts, name: str) -> str:
    """Returns `name`, with a number appended if `results` already has a test of that name."""
    number, candidate = 1, name
    while candidate in results:
        number += 1
        candidate = f"{name} #{number}"
    return candidate


def count(results: Mapping[Any, tuple[str, str]], verdict: str) -> int:
    return sum(1 for found, _ in results.values() if found == verdict)
