"""The error replies that a disturbance explains."""

from collections.abc import Collection, Sequence
from typing import Any, Literal

from lib.link import Error
from lib.order.history import Operation, Outcome

# A script is past the busy threshold, or the memory is over the limit.
State = Literal["busy", "full"]
# The workloads' commands that can use more memory. Any command that is queued in a transaction can too.
GROWING = ("SET", "MSET", "RPUSH", "LMOVE", "BLMOVE", "EVAL")


def are_explained(operation: Operation, replies: Sequence[Any], states: Collection[State], previous: Operation | None) -> bool:
    """Returns whether each error is explained by the node's states, or by the client's previous operation."""
    is_transaction = len(operation.commands) > 1
    has_failed = False
    for (name, *_), reply in zip(operation.commands, replies, strict=True):
        if not isinstance(reply, Error):
            continue
        text = reply.text.removeprefix("EXECABORT Transaction discarded because of: ")
        if text.startswith("BUSY "):
            is_explained = "busy" in states
        elif text.startswith("OOM "):
            is_explained = "full" in states and (is_transaction or name in GROWING)
        elif text.startswith("ERR Script killed by user"):
            # On a stalled machine, any script can become busy.
            is_explained = "busy" in states and name in ("EVAL", "EVAL_RO")
        elif text == "ERR no such key":
            is_explained = name == "RENAME" and previous is not None and previous.outcome is Outcome.REFUSED
        else:
            is_explained = has_failed and text == "EXECABORT Transaction discarded because of previous errors."
        if not is_explained:
            return False
        has_failed = True
    return True
