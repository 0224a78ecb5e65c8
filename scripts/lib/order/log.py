"""Reads the bytes of an AOF, and checks them against the clients' operations.

A *unit* is a MULTI block or a command outside one. It may hold several whole operations. Their order within it matters only for
common keys, which `serial` checks. Concurrent writes of different clients can be logged in any order.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from functools import partial

from lib.link import parse
from lib.order.history import Effect, Operation, Outcome, Violations, family

# No reply tells which value these keys lost: they expire, are evicted, or are deleted by any client. Replies do tell how often
# a group was deleted.
DELETED_ANONYMOUSLY = ("volatile", "group")
# Only `replay` checks the keys that fill the memory.
FILLER = "filler"
FILLER_COMMANDS = ("SETRANGE", "PEXPIREAT")
GROUP_SIZE = 3


def units(data: bytes) -> Iterator[list[list[str]]]:
    """Yields the commands of each unit. Raises ValueError for a malformed log."""
    text, position = data.decode("latin-1"), 0
    block: list[list[str]] | None = None
    while position < len(text):
        try:
            command, position = parse(text, position)
        except EOFError:
            raise ValueError(f"partial command at byte {position}") from None
        if isinstance(command, str):  # an annotation
            continue
        name, arguments = command[0].upper(), command[1:]
        if name == "MULTI" and block is None:
            block = []
        elif name == "EXEC" and block is not None:
            yield block
            block = None
        elif name in ("MULTI", "EXEC"):
            raise ValueError(f"unbalanced {name} before byte {position}")
        elif block is None:
            yield [[name, *arguments]]
        else:
            block.append([name, *arguments])
    if block is not None:
        raise ValueError("the last MULTI has no EXEC")


class Store:
    """Turns logged commands into effects."""

    def __init__(self) -> None:
        self._strings: dict[str, str] = {}
        self._lists: dict[str, deque[str]] = defaultdict(deque)

    def apply(self, command: list[str]) -> list[Effect]:
        match command:
            case ["SET", key, value, *_]:
                return [self._store("set", key, value)]
            case ["MSET", *pairs]:
                return [self._store("set", key, value) for key, value in zip(pairs[::2], pairs[1::2], strict=True)]
            case ["INCR", key]:
                return [self._store("incrby", key, str(int(self._strings.get(key, 0)) + 1))]
            case ["DEL" | "UNLINK", *keys]:
                return [Effect("del", key, self._strings.pop(key)) for key in keys if key in self._strings]
            case ["RENAME", source, target]:
                value = self._strings.pop(source, "nothing")
                return [Effect("rename_from", source, value), self._store("rename_to", target, value)]
            case ["RPUSH", key, value]:
                self._lists[key].append(value)
                return [Effect("rpush", key, value)]
            case ["LPOP", key]:
                return [Effect("lpop", key, self._lists[key].popleft() if self._lists[key] else "nothing")]
            case ["LMOVE", source, target, _, _]:
                popped = self.apply(["LPOP", source])
                return popped + self.apply(["RPUSH", target, popped[0].value])
            case [name, key, *_] if command == ["SELECT", "0"] or (name in FILLER_COMMANDS and family(key) == FILLER):
                return []
        raise ValueError(f"unexpected command {command}")

    def _store(self, verb: str, key: str, value: str) -> Effect:
        self._strings[key] = value
        return Effect(verb, key, value)


class Log:
    """One node's log, matched with the operations. Each client's operations must be in its order."""

    def __init__(self, node: str, operations: Sequence[Operation], violations: Violations) -> None:
        self.node = node
        self.operations = operations
        self.report = partial(violations.add, node)
        self.unit: dict[Effect, int] = {}
        self.by_key: dict[str, list[Effect]] = defaultdict(list)
        self.author: dict[Effect, Operation] = {}
        self._versions: dict[tuple[str, str], int] = {}

    def check(self, data: bytes) -> bool:
        """Loads and checks the log. Returns whether it was readable."""
        try:
            self._load(data)
        except ValueError as error:
            self.report("log-syntax", error)
            return False
        places = {operation: self._place(operation) for operation in self.operations if operation.writes}
        for effect, unit in self.unit.items():
            if effect not in self.author and not (effect.verb == "del" and family(effect.key) in DELETED_ANONYMOUSLY):
                self.report("log-extra", f"unit {unit}: {effect}")
        self._check_group_deletions()
        self._check_client_order(places)
        self._check_real_time(places)
        return True

    def lifetime(self, key: str, value: str) -> list[Effect]:
        """Returns the effect that stored a value and the one that replaced it, as far as they exist."""
        index = self._versions.get((key, value))
        return [] if index is None else self.by_key[key][index : index + 2]

    def _load(self, data: bytes) -> None:
        store = Store()
        for number, commands in enumerate(units(data)):
            effects = [effect for command in commands for effect in store.apply(command)]
            for effect in effects:
                if effect in self.unit:
                    self.report("log-extra", f"units {self.unit[effect]} and {number}: {effect}")
                self.unit[effect] = number
                self._versions.setdefault((effect.key, effect.value), len(self.by_key[effect.key]))
                self.by_key[effect.key].append(effect)
            deleted = [effect.value for effect in effects if effect.verb == "del" and family(effect.key) == "group"]
            if any(deleted.count(value) != GROUP_SIZE for value in deleted):
                self.report("log-torn", f"unit {number} deletes only some of {GROUP_SIZE} keys that change together:", commands)

    def _place(self, operation: Operation) -> list[int]:
        """Checks that an operation is logged whole if it ran, and returns its units in order."""
        logged = [effect for effect in operation.writes if effect in self.unit]
        found = sorted({self.unit[effect] for effect in logged})
        for effect in logged:
            if self.author.setdefault(effect, operation) is not operation:
                self.report("atomicity", f"two operations report `{effect}`", self.author[effect], operation)
        if not found:
            if operation.outcome is Outcome.DONE:
                self.report("log-missing", operation)
        elif operation.outcome is Outcome.ABANDONED:
            self.report("abandoned-write", f"unit {found[0]}: {operation}")
        elif operation.outcome is Outcome.REFUSED:
            self.report("log-extra", f"unit {found[0]}: {operation}")
        elif len(found) > 1 or len(logged) < len(operation.writes):
            self.report("log-torn", operation, *(f"unit {self.unit.get(effect)}: {effect}" for effect in operation.writes))
        return found

    def _check_group_deletions(self) -> None:
        logged = Counter(effect.key for effect in self.unit if effect.verb == "del" and family(effect.key) == "group")
        reported: Counter[str] = Counter()
        for operation in self.operations:
            name, *keys = operation.commands[0]
            if name in ("DEL", "UNLINK") and operation.outcome is Outcome.DONE and operation.reply:
                reported.update(key for key in map(str, keys) if family(key) == "group")
        for kind, keys_over in (("log-extra", logged - reported), ("log-missing", reported - logged)):
            for key in keys_over:
                self.report(kind, f"{key} has {logged[key]} deletions in the log, and {reported[key]} in replies")

    def _check_client_order(self, places: dict[Operation, list[int]]) -> None:
        latest: dict[str, Operation] = {}
        dropped: dict[str, Operation] = {}
        for operation, found in places.items():
            if not found:
                if operation.outcome is Outcome.UNKNOWN:
                    dropped[operation.client] = operation
                continue
            if skipped := dropped.pop(operation.client, None):
                self.report("log-gap", f"not logged: {skipped}", f"unit {found[0]}: {operation}")
            earlier = latest.get(operation.client)
            if earlier and places[earlier][-1] > found[0]:
                self.report("log-client-order", f"unit {places[earlier][-1]}: {earlier}", f"unit {found[0]}: {operation}")
            latest[operation.client] = operation

    def _check_real_time(self, places: dict[Operation, list[int]]) -> None:
        newest = None
        for operation in sorted((each for each in places if places[each]), key=lambda each: (places[each][0], each.sent)):
            if newest and operation.received is not None and operation.received < newest.sent:
                self.report("log-real-time", f"unit {places[operation][0]}: {operation}", f"unit {places[newest][0]}: {newest}")
            if not newest or operation.sent > newest.sent:
                newest = operation
