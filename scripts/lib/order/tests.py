"""Tests the checks on constructed logs and histories: PYTHONPATH=scripts python3 -m unittest lib.order.tests"""

import unittest
from collections.abc import Sequence

from lib.link import Error, encode
from lib.order import pushes, refusals, serial
from lib.order.history import Effect, Operation, Outcome, Violations
from lib.order.log import Log


def op(name: str, sets: str = "", sees: str = "", at: int = 0, outcome: Outcome = Outcome.DONE) -> Operation:
    """Returns an operation such as `op("a1", sets="x y", sees="z=b1")`. It stores its name."""
    writes = [Effect("set", key, name) for key in sets.split()]
    reads = [(pair[0], pair[2:]) for pair in sees.split()]
    return Operation(name[0], int(name[1]), [("TEST",)], writes, reads, outcome=outcome, sent=at, received=at + 1)


def kinds(text: str, *operations: Operation, events: str = "", trace: Sequence[Operation | str] = (), cut: int = 0) -> str:
    """Returns the kinds of violation in a log of comma-separated commands."""
    violations = Violations()
    log = Log(operations[-1].node if operations else "primary", operations, violations)
    data = b"#TS:1\r\n" + encode(command.split() for command in text.split(","))
    if log.check(data[: len(data) - cut]):
        serial.check(log)
        pushes.check_invalidations(log, list(trace))
        if events:
            pushes.check_events(log, [(f"__keyspace@0__:{pair[0]}", pair[2:]) for pair in events.split()], cluster=False)
    return " ".join(sorted(name.partition(":")[2] for name in violations.counts))


class LogTests(unittest.TestCase):
    def test_allows_wrapped_units_and_concurrent_writes_in_any_order(self) -> None:
        operations = op("a1", "x y"), op("a2", "z"), op("b1", "w")
        self.assertEqual(kinds("SELECT 0, MSET x a1 y a1, SET z a2, SET w b1", *operations), "")
        self.assertEqual(kinds("SET w b1, MULTI, SET x a1, SET z a2, SET y a1, EXEC", *operations), "")

    def test_malformed(self) -> None:
        for text in ("MULTI", "EXEC", "MULTI, MULTI, EXEC", "FLUSHALL", "SELECT 1", "PUBLISH messages x"):
            self.assertEqual(kinds(text), "log-syntax")
        self.assertEqual(kinds("SET x a1", cut=1), "log-syntax")

    def test_torn(self) -> None:
        for text in ("SET x a1, SET y a1", "MULTI, SET x a1, EXEC, MULTI, SET y a1, EXEC", "SET x a1"):
            for outcome in (Outcome.DONE, Outcome.UNKNOWN):
                self.assertEqual(kinds(text, op("a1", "x y", outcome=outcome)), "log-torn")

    def test_torn_deletion(self) -> None:
        x, y, z = (f"{{1}}group:{index}" for index in range(3))
        created, writer = f"MSET {x} a1 {y} a1 {z} a1", op("a1", f"{x} {y} {z}")
        deleter = Operation("b", 1, [("DEL", x, y, z)], outcome=Outcome.DONE, reply=3)
        self.assertEqual(kinds(f"{created}, DEL {x} {y} {z} absent", writer, deleter), "")
        self.assertEqual(kinds(f"{created}, DEL {x} {y}, DEL {z}", writer, deleter), "log-torn")
        self.assertEqual(kinds(f"{created}, DEL {x} {y} {z}", writer), "log-extra")
        self.assertEqual(kinds(created, writer, deleter), "log-missing")

    def test_interleaved_within_one_multi(self) -> None:
        text = "MULTI, SET x a1, SET x b1, SET y b1, SET y a1, EXEC"
        self.assertEqual(kinds(text, op("a1", "x y"), op("b1", "x y")), "atomicity")

    def test_order(self) -> None:
        self.assertEqual(kinds("SET y a2, SET x a1", op("a1", "x"), op("a2", "y")), "log-client-order")
        self.assertEqual(kinds("MULTI, SET x a2, SET x a1, EXEC", op("a1", "x"), op("a2", "x")), "client-order")
        self.assertEqual(kinds("SET y b1, SET x a1", op("a1", "x"), op("b1", "y", at=2)), "log-real-time")

    def test_missing_and_extra_writes(self) -> None:
        self.assertEqual(kinds("SELECT 0", op("a1", "x")), "log-missing")
        self.assertEqual(kinds("SET x a1, SET x a1", op("a1", "x")), "log-extra")
        self.assertEqual(kinds("SET x a1, DEL x", op("a1", "x")), "log-extra")
        self.assertEqual(kinds("SET x a1", op("a1", "x", outcome=Outcome.REFUSED)), "log-extra")
        self.assertEqual(kinds("SET x a1", op("a1", "x", outcome=Outcome.ABANDONED)), "abandoned-write")

    def test_a_disconnect_keeps_a_prefix(self) -> None:
        operations = op("a1", "x", outcome=Outcome.UNKNOWN), op("a2", "y", outcome=Outcome.UNKNOWN)
        self.assertEqual(kinds("SET x a1", *operations), "")
        self.assertEqual(kinds("SET y a2", *operations), "log-gap")


class ObserverTests(unittest.TestCase):
    history = "MSET x a1 y a1, MSET x a2 y a2", op("a1", "x y"), op("a2", "x y")

    def test_readers(self) -> None:
        self.assertEqual(kinds(*self.history, op("b1", sees="x=a1"), op("b2", sees="x=a2 y=a2")), "")
        self.assertEqual(kinds(*self.history, op("b1", sees="x=a1 y=a2")), "atomicity")
        self.assertEqual(kinds(*self.history, op("b1", sees="x=a2"), op("b2", sees="y=a1")), "client-order")
        self.assertEqual(kinds(*self.history, op("b1", sees="x=a1", at=2)), "real-time")
        self.assertEqual(kinds(*self.history, op("b1", sees="x=a3")), "read-unlogged")

    def test_a_replica_may_lag_but_not_go_back(self) -> None:
        new, old = op("b1", sees="x=a2", at=2), op("c1", sees="y=a1", at=4)
        new.node = old.node = "replica"
        self.assertEqual(kinds(*self.history, old), "")
        self.assertEqual(kinds(*self.history, new, old), "real-time")

    def test_events(self) -> None:
        self.assertEqual(kinds(*self.history, events="x=set y=set x=set y=set"), "")
        self.assertEqual(kinds(*self.history, events="x=set x=set y=set y=set"), "event-client-order")
        self.assertEqual(kinds(*self.history, events="x=set y=set x=set"), "event-key-order")
        self.assertEqual(kinds(*self.history, events="x=set x=expire y=set x=set y=set"), "event-key-order")

    def test_only_the_last_pop_deletes_a_list(self) -> None:
        both = op("a1")
        both.writes = [Effect(verb, "x", value) for verb in ("rpush", "lpop") for value in "12"]
        text = "MULTI, RPUSH x 1, RPUSH x 2, LPOP x, LPOP x, EXEC"
        self.assertEqual(kinds(text, both, events="x=rpush x=rpush x=lpop x=lpop x=del"), "")
        self.assertEqual(kinds(text, both, events="x=rpush x=rpush x=lpop x=del x=lpop"), "event-key-order")

    def test_a_standalone_replica_gets_every_message(self) -> None:
        message = Operation("a", 1, [("PUBLISH", pushes.CHANNEL, "a.1")], outcome=Outcome.DONE)
        for cluster, expected in ((False, ["replica:message-count"]), (True, [])):
            violations = Violations()
            pushes.check_events(Log("replica", [message], violations), [], cluster)
            self.assertEqual(list(violations.counts), expected)

    def test_invalidations(self) -> None:
        old, new, pending = op("b1", sees="x=a1"), op("b2", sees="y=a2"), op("b3", sees="x=a2")
        self.assertEqual(kinds(*self.history, trace=[old, "x", new]), "")
        self.assertEqual(kinds(*self.history, trace=[old, new, pending, "x"]), "")
        self.assertEqual(kinds(*self.history, trace=[old, new, "x"]), "invalidation-late")


class RefusalTests(unittest.TestCase):
    @staticmethod
    def explains(state: refusals.State | None, names: str, *errors: str, previous: Outcome = Outcome.DONE) -> bool:
        operation = Operation("a", 2, [(name,) for name in names.split()])
        replies = [Error(text) if text else "OK" for text in errors]
        return refusals.are_explained(operation, replies, [state] if state else [], op("a1", outcome=previous))

    def test_each_error_needs_its_state_and_command(self) -> None:
        self.assertTrue(self.explains("busy", "GET", "BUSY script"))
        self.assertFalse(self.explains("full", "GET", "BUSY script"))
        self.assertTrue(self.explains("full", "SET", "OOM memory"))
        self.assertFalse(self.explains("full", "GET", "OOM memory"))
        self.assertFalse(self.explains("busy", "GET", "ERR Script killed by user"))

    def test_consequences_need_a_refusal(self) -> None:
        aborted = "EXECABORT Transaction discarded because of previous errors."
        self.assertTrue(self.explains("busy", "MULTI GET EXEC", "", "BUSY script", aborted))
        self.assertFalse(self.explains("busy", "MULTI GET EXEC", "", "", aborted))
        self.assertTrue(self.explains(None, "RENAME", "ERR no such key", previous=Outcome.REFUSED))
        self.assertFalse(self.explains("busy", "RENAME", "ERR no such key"))
