"""What the clients sent and saw, and the violations found in it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, NamedTuple

from lib.link import Command

KINDS = {
    "log-syntax": "the log has an unbalanced MULTI, a partial command or one that nobody sent",
    "log-torn": "an atomic unit is logged in pieces",
    "log-missing": "an acknowledged write is not in the log",
    "log-extra": "the log has a write that was refused, is repeated or that no reply explains",
    "log-client-order": "one client's writes are logged out of order",
    "log-real-time": "a write is logged before one that was acknowledged before it was sent",
    "log-gap": "a disconnected client's write ran, but an earlier one did not",
    "abandoned-write": "a client that disconnected during a pause had an effect afterwards",
    "read-unlogged": "a reply shows a value that is not in the log",
    "atomicity": "an operation saw or overwrote part of another",
    "client-order": "no serial order keeps each client's order",
    "real-time": "no serial order keeps the order of replies and later requests, as a pool sees it",
    "own-keys": "a client's private keys do not reflect its own earlier commands",
    "keyspace-atomicity": "KEYS saw part of a write",
    "expiry-atomicity": "a key expired or was evicted during an operation",
    "wake-order": "a later command took an element from a blocked client",
    "event-key-order": "a key's events differ from its writes in the log",
    "event-client-order": "one client's events and messages arrived out of order",
    "message-count": "a published message was lost or repeated",
    "invalidation-late": "a reply showed a later write before the invalidation of an earlier one",
    "invalidation-lost": "a cached key changed without an invalidation",
    "invalidation-flush": "the whole cache was invalidated, although no script had been busy",
    "data": "the data differs from the primary's",
    "error": "an unexpected error reply",
    "no-reply": "an administrator got no reply during an endless script",
    "aborted": "the round could not finish",
}


class Effect(NamedTuple):
    """One change of one key. `verb` is its keyspace event, and `value` is what it stored or removed."""

    verb: str
    key: str
    value: str

    def __str__(self) -> str:
        return " ".join(self)


def family(key: str) -> str:
    """Returns the role of a key, which is named `{TAG}FAMILY:SUFFIX`."""
    return key.partition("}")[2].partition(":")[0]


class Outcome(Enum):
    UNKNOWN = auto()  # The client did not read the reply.
    DONE = auto()
    REFUSED = auto()
    ABANDONED = auto()  # The client disconnected while the server held the command.


@dataclass(eq=False, slots=True)
class Operation:
    """An atomic unit: a command, a transaction or a script. `sent` and `received` come from one logical clock."""

    client: str
    number: int
    commands: Sequence[Command] = ()
    writes: list[Effect] = field(default_factory=list)
    reads: list[tuple[str, str]] = field(default_factory=list)
    # Completes `writes` and `reads` from a successful reply. It is called in the client's order.
    interpret: Callable[[Any], object] | None = None
    outcome: Outcome = Outcome.UNKNOWN
    reply: Any = None
    sent: int = 0
    received: int | None = None
    node: str = "primary"

    @property
    def name(self) -> str:
        return f"{self.client}.{self.number}"

    def __str__(self) -> str:
        # The first line of a script is its name.
        text = "; ".join(" ".join(str(word).partition("\n")[0] for word in command) for command in self.commands)
        return f"{self.name}: {text} -> {self.outcome.name if self.received is None else self.reply}"


class Violations:
    """Counts violations by `NODE:KIND`, and keeps the shortest example of each."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.examples: dict[str, str] = {}

    def add(self, node: str, kind: str, *lines: object) -> None:
        name = f"{node}:{kind}"
        example = "\n      ".join([KINDS[kind], *(str(line)[:240] for line in lines)])
        self.counts[name] += 1
        self.examples[name] = min(self.examples.get(name, example), example, key=len)
