"""Tests of result counting, exemptions, the retry policy and the isolation of runs. Run by `scripts/test harness`."""

import os
import re
import runpy
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from lib.gate import results, retry
from lib.gate.exemptions import Exemption, contains, stale
from lib.gate.results import Result
from lib.gate.retry import Attempt, Rule
from lib.suites.source import claim_folder

SCRIPTS = Path(__file__).resolve().parents[2]
RULES = [Rule("unit/expire", "TTL", "Too late", "timing")]
PASSED = Result("passed", "TTL")
LATE = Result("failed", "TTL", "Too late by 5 ms")


class GateTest(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.results = self.folder / "results"
        self.enterContext(mock.patch.dict(os.environ, TEST_RESULTS=str(self.results)))


class Isolation(GateTest):
    def test_a_suite_folder_is_reused_only_after_its_run_exits(self) -> None:
        self.enterContext(mock.patch.dict(os.environ, CARGO_TARGET_DIR=str(self.folder)))
        other = ["python3", "-c", "from lib.suites.source import claim_folder; print(claim_folder('suite').name)"]
        self.assertEqual(subprocess.check_output(other, cwd=SCRIPTS), b"suite\n")
        self.assertEqual(claim_folder("suite"), self.folder / "suite")
        self.assertEqual(subprocess.check_output(other, cwd=SCRIPTS), b"suite.1\n")


class Comparison(GateTest):
    def test_only_listed_or_random_tests_may_be_absent(self) -> None:
        suite = runpy.run_path(str(SCRIPTS / "check/redis-suite"))
        for options, ran, failures in (
            ({}, {"x = 2": "ok"}, 1),
            ({"skips": {"/^x = 1": "reason"}}, {"x = 2": "ok"}, 0),
            ({"skips": {"x": "reason"}}, {"x = 2": "ok"}, 1),
            ({"random": True}, {"x = 2": "ok"}, 0),
            ({"random": True}, {"x = 2": "ok", "(exception)": "err"}, 1),
            ({"random": True}, {}, 1),
        ):
            with self.subTest(options=options, ran=ran):
                common = {("other", "test"): ("ok", "")}
                node = common | {("unit", test): (verdict, "") for test, verdict in ran.items()}
                both = suite["comparable"]([suite["Unit"]("unit", **options)], node, common | {("unit", "x = 1"): ("ok", "")})
                self.assertEqual(suite["compare"]("own", *both, False, []), failures)


class Exemptions(GateTest):
    EXEMPTION = Exemption("/TTL", "reason", "fails", messages=["Expected '<...>' to match '*a*'"])
    FAILURE = "Expected '12' to\nmatch '*a*' (context)"

    def test_only_the_listed_failure_is_excused(self) -> None:
        self.assertTrue(self.EXEMPTION.excuses("TTL", "err", self.FAILURE))
        for test, details in (
            ("GET", self.FAILURE),
            ("(aborted) TTL", self.FAILURE),
            ("TTL", "Expected '12' to match 'banana'"),
            ("TTL", f"I/O error reading reply\n    while executing\n{self.FAILURE}"),
        ):
            self.assertFalse(self.EXEMPTION.excuses(test, "err", details), details)

    def test_an_exemption_is_stale_if_its_tests_pass_or_are_gone(self) -> None:
        for verdicts, expected in (
            ({"TTL": "ok"}, [1, 0]),
            ({"GET": "ok"}, [1, 1]),
            ({"TTL": "ok", "PTTL": "err"}, [0, 0]),
            ({"TTL": "ignore"}, [0, 0]),
            ({"(timeout)": "err"}, [0, 0]),
        ):
            run = {test: (verdict, "") for test, verdict in verdicts.items()}
            found = [len(stale([it], run)) for it in (self.EXEMPTION, Exemption("TTL", "intermittent: a race"))]
            self.assertEqual(found, expected, verdicts)

    def test_another_failure_or_a_pass_fails_the_run(self) -> None:
        suite = runpy.run_path(str(SCRIPTS / "check/redis-suite"))
        units = [suite["Unit"]("unit", exemptions=[self.EXEMPTION])]
        for result, failures in ((("err", self.FAILURE), 0), (("err", "I/O error"), 1), (("ok", ""), 1)):
            node = suite["apply_exemptions"](units, "own", 3, {("unit", "TTL"): result})
            self.assertEqual(suite["compare"]("own", node, {("unit", "TTL"): ("ok", "")}, False, []), failures)

    def test_every_listed_test_that_runs_has_a_specific_message(self) -> None:
        redis = runpy.run_path(str(SCRIPTS / "check/redis-suite"))["read_selection"]()
        valkey = runpy.run_path(str(SCRIPTS / "check/valkey-suite"))["read_lists"]().values()
        for exemption in [it for unit in redis for it in unit.exemptions] + [it for unit in valkey for it in unit.entries]:
            self.assertEqual(bool(exemption.messages), exemption.runs, exemption)
            for failure in ("I/O error reading reply", "Expected 'foo' to be equal to 'bar'"):
                self.assertFalse(any(contains(failure, message) for message in exemption.messages), exemption)


class Counting(GateTest):
    def run_steps(self, *bodies: str, group: str = "") -> tuple[int, str]:
        steps = "".join(f"step_{number}() {{ {body}; }}\n" for number, body in enumerate(bodies))
        script = f'set -euo pipefail; source lib/shell.sh; source lib/gate/run.sh\n{steps}run_steps "$0" "$@"'
        command = ["bash", "-c", script, str(self.folder), *([group] if group else map(str, range(len(bodies))))]
        done = subprocess.run(command, cwd=SCRIPTS, capture_output=True, text=True)
        return done.returncode, done.stdout.splitlines()[-1]

    def test_totals_span_steps(self) -> None:
        found = self.run_steps("check true; check echo", "record skipped disk 'needs root'")
        self.assertEqual(found, (0, "2 passed, 0 failed, 1 skipped"))

    def test_each_kind_of_failure_counts_once_and_later_steps_run(self) -> None:
        for body in (
            """check sh -c '! mkdir "$0/fails-only-once"' "$0" """,
            "TEST_TIMEOUT=0.1 check sleep 100",
            "check no-such-program",
            "runner false",
            "runner eval 'record failed one; false'",
            "runner record failed one",
            "cargo() { return 101; }; runner nextest",
            "false; check true",
            "true",
        ):
            with self.subTest(body):
                self.assertEqual(self.run_steps(body, "check true"), (1, "1 passed, 1 failed, 0 skipped"))

    def test_a_resumed_run_repeats_only_what_has_not_passed_with_its_stamp(self) -> None:
        def runs(stamp: str) -> str:
            (self.folder / "runs").write_text("")
            with mock.patch.dict(os.environ, RESUME_STAMP=stamp):
                found = self.run_steps('printf a >>"$0/runs"; check true', 'printf b >>"$0/runs"; check false')
            self.assertEqual(found, (1, "1 passed, 1 failed, 0 skipped"))
            return (self.folder / "runs").read_text()

        self.assertEqual([runs(stamp) for stamp in ("1", "1", "2", "", "", "2")], ["ab", "b", "ab", "ab", "ab", "ab"])

    def test_steps_of_a_group_run_concurrently_and_count_once(self) -> None:
        # Each of these two steps passes only if the other one runs at the same time.
        meet = """touch "$0/{}"; TEST_TIMEOUT=60 check sh -c 'until [ -e "$0/{}" ]; do sleep 0.05; done' "$0" """
        found = self.run_steps("false; check true", meet.format("a", "b"), meet.format("b", "a"), group="0,1,1,++2,")
        self.assertEqual(found, (1, "2 passed, 1 failed, 0 skipped"))

    def test_a_background_step_spans_consecutive_groups(self) -> None:
        wait = """TEST_TIMEOUT=60 check sh -c 'until [ -e "$0/{}" ]; do sleep 0.05; done' "$0"; """
        touch, exists = 'touch "$0/{}"', 'check test -e "$0/{}"; '
        first = wait.format("background") + "sleep 0.3; " + touch.format("first")
        second = exists.format("first") + touch.format("second")
        background = touch.format("background") + "; " + wait.format("second") + "true"
        found = self.run_steps(first, exists.format("first") + "true", second, background, group="0/1+2//&3")
        self.assertEqual(found, (0, "4 passed, 0 failed, 0 skipped"))

    def test_nextest_output(self) -> None:
        output = """
        SKIP [         ] (───) crate::sim ignored
        SLOW [>120.000s] (───) crate slow
        PASS [ 130.000s] (1/4) crate slow
        FAIL [   0.100s] (2/4) crate wrong
     SIGABRT [   0.100s] crate::server crash
     TIMEOUT [ 600.000s] (4/4) crate hang
     Summary [ 600.000s] 4 tests run: 1 passed, 2 failed, 1 timed out, 1 skipped
        FAIL [   0.100s] (2/4) crate wrong
"""
        self.assertEqual(results.summary(results.parse_nextest(output))[-1], "1 passed, 3 failed, 1 skipped")

    def test_skipped_tests_are_listed_unless_another_step_ran_them(self) -> None:
        found = results.summary([Result("skipped", "TTL"), Result("skipped", "disk", "needs root"), PASSED])
        self.assertEqual(found, ["SKIPPED disk (needs root)", "1 passed, 0 failed, 1 skipped"])

    def test_cluster_suite_output(self) -> None:
        parse = runpy.run_path(str(SCRIPTS / "check/redis-cluster-suite"))["parse"]
        output = "10:00:00> a: b: OK\n10:00:01> c: progress\nOK\n10:00:02> d: FAILED: got: OK\nFAILED: caught an error\n"
        failures = [Result("failed", "d", "got: OK"), Result("failed", "(runner)", "caught an error")]
        self.assertEqual(parse(output), [Result("passed", "a: b"), Result("passed", "c"), *failures])


class Retries(GateTest):
    def summary_of(self, *attempts: Attempt, file: str = "unit/expire") -> list[str]:
        """Returns the summary for a file that passes after these attempts."""
        self.results.write_text("")
        retry.run_with_policy(file, "unit", iter([*attempts, Attempt([PASSED])]).__next__, RULES)
        return results.summary(results.read(self.results))

    def test_a_listed_failure_is_retried_and_reported(self) -> None:
        expected = ["RETRIED unit: TTL (Too late by 5 ms)", "1 passed, 0 failed, 0 skipped"]
        self.assertEqual(self.summary_of(Attempt([LATE])), expected)

    def test_retries_are_bounded(self) -> None:
        self.assertEqual(self.summary_of(*[Attempt([LATE])] * 3)[-1], "0 passed, 1 failed, 0 skipped")

    def test_other_failures_are_final(self) -> None:
        for attempt in (
            Attempt([LATE._replace(name="TTL of a hash")]),
            Attempt([LATE._replace(reason="Expected 'a'\n\tbut got 'b'")]),
            Attempt([LATE, Result("failed", "(crash)")]),
            Attempt([LATE], retry.lost_server(f"...\n{retry.SERVER_GONE}\n")),
        ):
            with self.subTest(attempt):
                self.assertEqual(self.summary_of(attempt)[-1], f"0 passed, {len(attempt.results)} failed, 0 skipped")
        self.assertEqual(self.summary_of(Attempt([LATE]), file="unit/other")[-1], "0 passed, 1 failed, 0 skipped")

    def test_crash_reports(self) -> None:
        log = self.folder / "log"
        for text, expected in {"ready to exit": [0, 0], "panicked at a.rs": [1, 1], "crashed by signal: 6": [1, 0]}.items():
            log.write_text(f"started\n1:M # {text}\n")
            self.assertEqual([len(retry.crashes([log], deliberate)) for deliberate in (False, True)], expected)

    def test_no_rule_accepts_a_lost_connection_or_a_wrong_value(self) -> None:
        for rule in retry.read_rules():
            self.assertRegex(rule.reason, "^(timing|setup): ")
            for message in ("", "I/O error reading reply", "Expected 'foo' to be equal to 'bar'"):
                self.assertIsNone(re.match(rule.message, message), rule)
