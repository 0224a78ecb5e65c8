"""Checks keyspace events, published messages and invalidations against a node's log."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from lib.order.history import Effect, Operation, Outcome, family
from lib.order.log import FILLER, Log

CHANNEL = "messages"
# What a tracking client received, in order: replies, and the names of invalidated keys.
Trace = list[Operation | str]


def check_events(log: Log, messages: Sequence[tuple[str, str]], cluster: bool) -> None:
    """Checks the channels and payloads that a subscriber to everything received."""
    published = {op.name: op for op in log.operations if op.commands[0][0] == "PUBLISH" and op.outcome is Outcome.DONE}
    counts = Counter(payload for channel, payload in messages if channel == CHANNEL)
    # In a cluster, messages reach the replica over the bus. They need not be in order with the log, or have arrived yet.
    by_bus = cluster and log.node == "replica"
    for name, operation in published.items():
        if counts[name] > 1 or (counts[name] == 0 and not by_bus):
            log.report("message-count", operation, f"received {counts[name]} times")
    causes = _match_events(log, messages)
    if not by_bus:
        causes |= {index: published[payload] for index, (_, payload) in enumerate(messages) if payload in published}
    latest: dict[str, tuple[int, Operation]] = {}
    for index, operation in sorted(causes.items()):
        before, previous = latest.get(operation.client, (index, operation))
        latest[operation.client] = index, operation
        if previous.number > operation.number:
            log.report("event-client-order", f"{messages[before]} of {previous}", f"{messages[index]} of {operation}")


def _events_of(effects: Sequence[Effect]) -> Iterator[tuple[Effect, str]]:
    """Yields the events of one key's effects. Setting a TTL and emptying a list cause a second event."""
    length = 0
    for effect in effects:
        yield effect, effect.verb
        length += {"rpush": 1, "lpop": -1}.get(effect.verb, 0)
        if effect.verb == "lpop" and length == 0:
            yield effect, "del"
        elif effect.verb == "set" and family(effect.key) == "volatile":
            yield effect, "expire"


def _match_events(log: Log, messages: Sequence[tuple[str, str]]) -> dict[int, Operation]:
    """Compares each key's events with its effects. Returns the operation behind each event of the keys that match."""
    events = defaultdict(list)
    for index, (channel, event) in enumerate(messages):
        key = channel.partition(":")[2]
        if key and family(key) != FILLER:
            # The log has a DEL for these, and a replica reports that.
            is_logged_as_del = event in ("expired", "evicted") and family(key) == "volatile" and log.node == "primary"
            events[key].append((index, "del" if is_logged_as_del else event))
    causes = {}
    for key in events.keys() | log.by_key.keys():
        expected = list(_events_of(log.by_key.get(key, [])))
        effects = [effect for effect, _ in expected]
        seen = [event for _, event in events[key]]
        logged = [event for _, event in expected]
        if seen == logged:
            causes.update({i: log.author[e] for (i, _), e in zip(events[key], effects, strict=True) if e in log.author})
            continue
        at = next(i for i in range(len(seen) + 1) if seen[i : i + 1] != logged[i : i + 1])
        summary = f"{key} has {len(seen)} events instead of {len(logged)}; from number {at}, events {seen[at : at + 3]} for"
        log.report("event-key-order", summary, *(f"{e.verb} by {log.author.get(e, 'anyone')}" for e in effects[at : at + 3]))
    return causes


def cache_after(trace: Trace) -> dict[str, str]:
    cache: dict[str, str] = {}
    for item in trace:
        if isinstance(item, str):
            cache.pop(item, None)
        else:
            cache.update(item.reads)
    return cache


def check_invalidations(log: Log, trace: Trace) -> None:
    """Checks that no reply shows a write while the client still caches a value that was replaced no later than that write.

    An invalidation may follow the pending replies that use its key. Otherwise the client would cache their older values."""
    last_use = {(op.sent, key): op.number for op in trace if isinstance(op, Operation) for key, _ in op.reads}
    replacers: dict[str, tuple[Operation, Operation]] = {}
    for item in trace:
        if isinstance(item, str):
            replacers.pop(item, None)
            continue
        writers = {key: [log.author.get(effect) for effect in log.lifetime(key, value)] for key, value in item.reads}
        shown = [each[0] for each in writers.values() if each and each[0]]
        for key, (reader, replacer) in list(replacers.items()):
            if last_use.get((item.sent, key), -1) < item.number and any(_precedes(replacer, write) for write in shown):
                log.report(
                    "invalidation-late", f"{key} cached by {reader}", f"replaced by {replacer}", f"still cached at {item}"
                )
                del replacers[key]
        for key, each in writers.items():
            if len(each) > 1 and each[1]:
                replacers.setdefault(key, (item, each[1]))


def _precedes(first: Operation, second: Operation) -> bool:
    if first.client == second.client:
        return first.number <= second.number
    return first.received is not None and first.received < second.sent
