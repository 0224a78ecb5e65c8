"""The operations that clients mix in their pipelines. Random hash tags make each of them local, a hop, or span cores.

Key families:
  r         strings that always exist
  n         counters
  list      queues; elements move only to a higher suffix, so none enters a list twice
  group     keys that are always set and deleted together
  volatile  pairs with one short TTL
  toggle    strings that scripts alternately set and delete
  own       keys of one client
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from lib.link import Command
from lib.order import lua
from lib.order.clients import Client
from lib.order.history import Effect, Operation
from lib.order.log import GROUP_SIZE
from lib.order.pushes import CHANNEL

Maker = Callable[[Client], list[Operation]]
BLOCK_SECONDS = 0.005
TTLS_MS = (1, 3, 20)


def multi(*commands: Command) -> list[Command]:
    return [("MULTI",), *commands, ("EXEC",)]


def plain(client: Client, *command: object) -> list[Operation]:
    """Returns an operation that changes nothing, or nothing that it can identify."""
    op = client.begin()
    op.commands = [command]
    return [op]


def _observe(client: Client, op: Operation, keys: Sequence[str], reply: Any) -> None:
    values = reply if isinstance(reply, list) else [reply]
    client.expect(None not in values, "read-unlogged", op)
    op.reads += [(key, value) for key, value in zip(keys, values, strict=False) if value is not None]


def _loops(client: Client, slow: bool) -> int:
    milliseconds = client.random.choices((0, 3, 70), (400, 40, 1))[0] if slow else 0
    return milliseconds * client.scene.loops_per_ms


def store(client: Client, keys: Sequence[str]) -> list[Operation]:
    op = client.begin()
    op.commands = [("MSET" if len(keys) > 1 else "SET", *(word for key in keys for word in (key, op.name)))]
    op.writes = [Effect("set", key, op.name) for key in keys]
    return [op]


def write(client: Client, count: int = 1) -> list[Operation]:
    return store(client, client.keys("r", count))


def read(client: Client, count: int = 1) -> list[Operation]:
    keys = client.keys("r", count)
    (op,) = plain(client, "MGET" if count > 1 else "GET", *keys)
    op.interpret = partial(_observe, client, op, keys)
    return [op]


def read_transaction(client: Client) -> list[Operation]:
    op = client.begin()
    keys = client.keys(client.random.choice("rn"), 3)
    op.commands = multi(*(("GET", key) for key in keys))
    op.interpret = partial(_observe, client, op, keys)
    return [op]


def write_transaction(client: Client, locked: bool = False) -> list[Operation]:
    op = client.begin()
    source, *targets = client.keys("r", 3)
    op.commands = multi(("GET", source), *(("SET", key, op.name) for key in targets), *[("PING",)] * locked)
    op.writes = [Effect("set", key, op.name) for key in targets]
    op.interpret = partial(_observe, client, op, [source])
    return [op]


def increment(client: Client, keys: Sequence[str] = ()) -> list[Operation]:
    op = client.begin()
    keys = keys or client.keys("n", 2)
    op.commands = multi(*(("INCR", key) for key in keys))
    op.interpret = lambda reply: op.writes.extend(Effect("incrby", key, str(n)) for key, n in zip(keys, reply, strict=True))
    return [op]


def intersect(client: Client) -> list[Operation]:
    return plain(client, "SINTER", *client.keys("absent", 2))


def publish(client: Client) -> list[Operation]:
    op = client.begin()
    op.commands = [("PUBLISH", CHANNEL, op.name)]
    return [op]


def _fixed_keys(client: Client, family: str, count: int) -> list[str]:
    """Picks one of two disjoint sets of keys."""
    scene = client.scene
    first = client.random.randrange(2) * count
    return [f"{scene.tags[first if scene.cluster else first + index]}{family}:{index}" for index in range(count)]


def write_group(client: Client) -> list[Operation]:
    keys = _fixed_keys(client, "group", GROUP_SIZE)
    name = client.random.choice(("MSET", "MSET", "DEL", "UNLINK"))
    return store(client, keys) if name == "MSET" else count_group(client, name)


def count_group(client: Client, name: str = "EXISTS") -> list[Operation]:
    (op,) = plain(client, name, *_fixed_keys(client, "group", GROUP_SIZE))
    op.interpret = lambda count: client.expect(count in (0, GROUP_SIZE), "atomicity", op, "(these keys change together)")
    return [op]


def list_groups(client: Client) -> list[Operation]:
    if client.random.random() < 0.8:
        return count_group(client)
    (op,) = plain(client, "KEYS", "*group:*")
    op.interpret = lambda keys: client.expect(len(keys) % GROUP_SIZE == 0, "keyspace-atomicity", op)
    return [op]


def own_keys(client: Client, middle: str = "", loops: int = 0) -> list[Operation]:
    """Sets private keys, optionally runs RENAME or a script that copies one, and deletes them."""
    tags = client.tags(1) * 2 if loops else client.tags(2)
    source, target = keys = [f"{tag}own:{client.name}:{index}" for index, tag in enumerate(tags)]
    if middle:  # A new name keeps the effect unique even if the commands around it are refused.
        target = keys[1] = f"{target}:{client.begin().number}"
    (first,) = store(client, [source] if middle else keys)
    first.interpret = lambda _: client.own.update((effect.key, effect.value) for effect in first.writes)
    operations = [first]

    def renamed(_: object) -> None:
        value = client.own[target] = client.own.pop(source, "nothing")
        operations[1].writes = [Effect("rename_from", source, value), Effect("rename_to", target, value)]

    def copied(value: str | None) -> None:
        client.expect(value == client.own.get(source), "own-keys", *operations)
        if value:
            client.own[target] = value
            operations[1].writes = [Effect("set", target, value)]

    def deleted(count: int) -> None:
        operations[-1].writes = [Effect("del", key, client.own.pop(key)) for key in keys if key in client.own]
        client.expect(count == len(operations[-1].writes), "own-keys", *operations)

    if middle:
        operations += plain(client, *(("RENAME", *keys) if middle == "RENAME" else ("EVAL", lua.COPY, 2, *keys, "-", loops)))
        operations[1].interpret = renamed if middle == "RENAME" else copied
    operations += plain(client, client.random.choice(("DEL", "UNLINK")), *keys)
    operations[-1].interpret = deleted
    return operations


def push(client: Client, key: str = "") -> list[Operation]:
    op = client.begin()
    key = key or client.keys("list", 1)[0]
    op.commands = [("RPUSH", key, op.name)]
    op.writes = [Effect("rpush", key, op.name)]
    return [op]


def pop(client: Client, keys: Sequence[str], timeout: float | None) -> list[Operation]:
    if timeout is None:
        (op,) = plain(client, "LPOP", *keys)
        op.interpret = lambda value: op.writes.append(Effect("lpop", keys[0], value)) if value else None
    else:
        (op,) = plain(client, "BLPOP", *keys, timeout)
        op.interpret = lambda reply: op.writes.append(Effect("lpop", *reply)) if reply else None
    return [op]


def move(client: Client, keys: Sequence[str], timeout: float | None) -> list[Operation]:
    command = ("LMOVE", *keys, "LEFT", "RIGHT") if timeout is None else ("BLMOVE", *keys, "LEFT", "RIGHT", timeout)
    (op,) = plain(client, *command)
    op.interpret = lambda value: op.writes.extend(
        [Effect("lpop", keys[0], value), Effect("rpush", keys[1], value)] if value else []
    )
    return [op]


def block(client: Client) -> list[Operation]:
    if client.random.random() < 0.3:
        return move(client, client.keys("list", 2), BLOCK_SECONDS)
    return pop(client, client.keys("list", client.random.choice((1, 1, 2, 3))), BLOCK_SECONDS)


def push_and_pop(client: Client) -> list[Operation]:
    keys = client.keys("list", 1)
    return push(client, keys[0]) + pop(client, keys, BLOCK_SECONDS)


def write_script(client: Client, declared: int = 2, slow: bool = False, loops: int = 0) -> list[Operation]:
    op = client.begin()
    keys = client.keys("r", 2, declared == 2)
    arguments = (op.name, loops or _loops(client, slow), *keys[declared:])
    script = lua.replace(declared, client.random.random() < 0.5)
    op.commands = [("EVAL", script, declared, *keys[:declared], *arguments)]
    op.writes = [Effect("set", key, op.name) for key in keys]
    op.interpret = partial(_observe, client, op, keys)
    return [op]


def read_script(client: Client) -> list[Operation]:
    keys = client.keys("r", 2)
    (op,) = plain(client, "EVAL_RO", lua.READ, 2, *keys, "-", 0)
    op.interpret = partial(_observe, client, op, keys)
    return [op]


def toggle(client: Client, slow: bool = False) -> list[Operation]:
    op = client.begin()
    (key,) = _fixed_keys(client, "toggle", 1)
    op.commands = [("EVAL", lua.TOGGLE, 1, key, op.name, _loops(client, slow))]
    op.interpret = lambda old: op.writes.append(Effect("del", key, old) if old else Effect("set", key, op.name))
    return [op]


def write_volatile(client: Client) -> list[Operation]:
    op = client.begin()
    keys = _fixed_keys(client, "volatile", 2)
    milliseconds = client.random.choice(TTLS_MS)
    op.commands = multi(*(("SET", key, op.name, "PX", milliseconds) for key in keys))
    op.writes = [Effect("set", key, op.name) for key in keys]
    return [op]


def read_volatile(client: Client) -> list[Operation]:
    keys = _fixed_keys(client, "volatile", 2)
    if client.random.random() < 0.2:
        keys[1] = keys[0]
        (op,) = plain(client, "EVAL", lua.READ, 2, *keys, "-", client.scene.loops_per_ms)
    else:
        (op,) = plain(client, "MGET", *keys)

    def interpret(values: list[str | None]) -> None:
        op.reads = [(key, value) for key, value in zip(keys, values, strict=True) if value]
        one_may_be_evicted = keys[0] != keys[1] and "full" in client.scene.states_during(op)
        client.expect(len(op.reads) != 1 or one_may_be_evicted, "expiry-atomicity", op, "(one transaction set the same TTL)")

    op.interpret = interpret
    return [op]


WORKLOADS: dict[str, list[Maker]] = {
    "single": [write, write, read],
    "split": [partial(write, count=2), partial(read, count=3), write_group, count_group, own_keys],
    "transactions": [increment, increment, write_transaction, read_transaction],
    "locked": [
        intersect,
        partial(write_transaction, locked=True),
        partial(own_keys, middle="RENAME"),
        lambda client: move(client, client.keys("list", 2), None),
    ],
    "blocking": [push, block, push_and_pop],
    "scripts": [write_script, read_script, toggle, partial(own_keys, middle="EVAL")],
    "undeclared": [partial(write_script, declared=1), partial(write_script, declared=0)],
    "slow": [partial(write_script, slow=True), partial(toggle, slow=True)],
    "expiry": [write_volatile, read_volatile],
    "publish": [publish],
    "keyspace": [write_group, list_groups],
}
# The effects of these are known without a reply.
BLIND_WRITES: list[Maker] = [write, write, partial(write, count=3), write_transaction, write_script]
READS: list[Maker] = [read, partial(read, count=3), read_transaction, count_group]


def pipeline(client: Client, makers: Sequence[Maker], depth: int) -> list[Operation]:
    return [op for maker in client.random.choices(makers, k=depth) for op in maker(client)]
