"""The bad neighbours. Each leaves no more data than it found, except `databases`, whose keys are what it measures."""

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from lib.neighbours.clients import TIMEOUT_SECONDS, Clients, Handshake, call_each, discard, encode, read_each, run_all
from lib.node import Connection

MIB = 1 << 20
BYTES_PER_SIZE = 10 * MIB
EXPIRING_KEYS_PER_SIZE = 20_000


@dataclass(frozen=True)
class Scale:
    size: int
    cores: int

    def keys(self, length: int) -> list[str]:
        """Returns as many keys as values of `length` bytes fit this size."""
        return [f"key:{number}" for number in range(self.size * BYTES_PER_SIZE // length)]


Step = Callable[[Clients, Scale], None]


@dataclass(frozen=True)
class Scenario:
    disturb: Step
    load: Step = lambda _clients, _scale: None  # runs before the measurement
    settings: Mapping[str, object] = field(default_factory=dict)
    tls: bool = False
    grows_with_cores: bool = False


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    end = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > end:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(0.1)


def array_bytes(count: int, length: int) -> int:
    """Returns the encoded size of `count` strings of `length` bytes."""
    return len(f"*{count}\r\n") + count * (len(f"${length}\r\n") + length + 2)


def strings(length: int) -> Step:
    def load(clients: Clients, scale: Scale) -> None:
        value = b"v" * length
        run_all(clients.connect(), [("SET", key, value) for key in scale.keys(length)])

    return load


def get_all(connection: Connection, keys: list[str], length: int) -> None:
    connection.socket.sendall(encode("MGET", *keys))
    discard(connection, array_bytes(len(keys), length))


def set_all(connection: Connection, keys: list[str], length: int) -> None:
    value = b"v" * length
    connection.call("MSET", *(word for key in keys for word in (key, value)))


def mget(length: int) -> Scenario:
    return Scenario(lambda clients, scale: get_all(clients.connect(), scale.keys(length), length), strings(length))


def limited(scenario: Scenario) -> Scenario:
    def disturb(clients: Clients, scale: Scale) -> None:
        try:
            scenario.disturb(clients, scale)
        except ConnectionError:
            pass  # the server enforced the limit

    return replace(scenario, disturb=disturb, settings={"client-output-buffer-limit": "normal 8mb 0 0"})


def multi(clients: Clients, scale: Scale) -> None:
    connection, keys = clients.connect(), scale.keys(MIB)
    connection.socket.sendall(encode("MULTI") + b"".join(encode("GET", key) for key in keys) + encode("EXEC"))
    discard(connection, len("+OK\r\n" + "+QUEUED\r\n" * len(keys)) + array_bytes(len(keys), MIB))


def hgetall(length: int) -> Scenario:
    def load(clients: Clients, scale: Scale) -> None:
        value = b"v" * length
        run_all(clients.connect(), [("HSET", "hash", name, value) for name in scale.keys(length)])

    def disturb(clients: Clients, scale: Scale) -> None:
        connection, names = clients.connect(), scale.keys(length)
        at_least = len(encode(*names)) + array_bytes(len(names), length) - len(f"*{len(names)}\r\n")
        connection.socket.sendall(encode("HGETALL", "hash"))
        discard(connection, at_least)

    return Scenario(disturb, load)


def mset(clients: Clients, scale: Scale) -> None:
    connection, keys = clients.connect(), scale.keys(MIB)
    set_all(connection, keys, MIB)
    run_all(connection, [("DEL", key) for key in keys])


def unread(length: int) -> Scenario:
    def disturb(clients: Clients, scale: Scale) -> None:
        tcp = clients.dial()
        tcp.settimeout(2)
        try:
            tcp.sendall(b"".join(encode("GET", key) for key in scale.keys(length)))
        except TimeoutError:
            return  # the server has stopped reading from this client
        time.sleep(2)

    return Scenario(disturb, strings(length))


def fanout(messages: int, length: int) -> Scenario:
    def disturb(clients: Clients, scale: Scale) -> None:
        subscribers, message = clients.connect_many(100 * scale.size), b"m" * length
        call_each(subscribers, "SUBSCRIBE", "news")
        run_all(clients.connect(), [("PUBLISH", "news", message)] * messages)
        delivered = messages * len(encode("message", "news", message))
        for subscriber in subscribers:
            discard(subscriber, delivered)

    return Scenario(disturb)


def monitor(clients: Clients, scale: Scale) -> None:
    """Ten monitors fall behind a writer, and then catch up."""
    monitors, length, writes = clients.connect_many(10), 1000, 1000 * scale.size
    call_each(monitors, "MONITOR")
    run_all(clients.connect(), [("SET", f"key:{number % 64}", b"v" * length) for number in range(writes)])
    for connection in monitors:
        discard(connection, writes * length)


def storm(clients: Clients, scale: Scale) -> None:
    for _ in range(5):
        clients.connect_many(90 * scale.size)
        clients.close()


def storm_tls(clients: Clients, scale: Scale) -> None:
    assert clients.tls
    handshakes = [Handshake(clients.tls) for _ in range(90 * scale.size)]
    for handshake in handshakes:
        handshake.send_hello(clients.dial())
    for handshake in handshakes:
        handshake.finish_and_ping()
    for handshake in handshakes:
        handshake.read_pong()


def blocked(clients: Clients, scale: Scale) -> None:
    """One push wakes all clients."""
    producer, waiters = clients.connect(), clients.connect_many(1000 * scale.size)
    for waiter in waiters:
        waiter.socket.sendall(encode("BLPOP", "jobs", 0))
    wait_for("the clients to block", lambda: f"blocked_clients:{len(waiters)}" in producer.call("INFO", "clients").split())
    producer.call("RPUSH", "jobs", *range(len(waiters)))
    read_each(waiters)


def load_expiring(clients: Clients, scale: Scale) -> None:
    """Gives all keys the same deadline, and returns shortly before it."""
    connection, keys, value = clients.connect(), range(EXPIRING_KEYS_PER_SIZE * scale.size), b"v" * 500
    began = time.monotonic()
    run_all(connection, [("SET", key, value, "EX", 3600) for key in keys])
    deadline = time.time() + 1.5 * (time.monotonic() - began) + 2
    run_all(connection, [("PEXPIREAT", key, int(deadline * 1000)) for key in keys])
    time.sleep(max(0, deadline - time.time() - 1.5))


def expiry(clients: Clients, scale: Scale) -> None:
    connection, count = clients.connect(), EXPIRING_KEYS_PER_SIZE * scale.size
    if "expired_keys:0" not in connection.call("INFO", "stats").split():
        raise RuntimeError("keys expired before the measurement began")
    wait_for("the keys to expire", lambda: f"expired_keys:{count}" in connection.call("INFO", "stats").split())


def per_core(clients: Clients, scale: Scale) -> None:
    keys, length = [f"key:{number}" for number in range(128)], 10_000 * scale.size
    for connection in clients.connect_many(scale.cores):
        set_all(connection, keys, length)
        get_all(connection, keys, length)
    clients.connect().call("DEL", *keys)


def databases(clients: Clients, scale: Scale) -> None:
    connection = clients.connect()
    for database in range(256):
        run_all(connection, [("SELECT", database), *(("SET", f"key:{number}", "v") for number in range(scale.size))])


SCENARIOS = {
    "mget-5k": mget(5000),
    "mget-5k-limited": limited(mget(5000)),
    "mget-100k": mget(100_000),
    "mget-100k-limited": limited(mget(100_000)),
    "mget-100k-tls": replace(mget(100_000), tls=True),
    "multi": Scenario(multi, strings(MIB)),
    "hgetall": hgetall(5000),
    "hgetall-limited": limited(hgetall(5000)),
    "mset": Scenario(mset),
    "unread-5k": unread(5000),
    "unread-1m": unread(MIB),
    "fanout-large": fanout(1, 200_000),
    "fanout-small": fanout(1000, 70),
    "monitor": Scenario(monitor),
    "storm": Scenario(storm),
    "storm-tls": Scenario(storm_tls, tls=True),
    "blocked": Scenario(blocked),
    "expiry": Scenario(expiry, load_expiring),
    "per-core": Scenario(per_core, grows_with_cores=True),
    "databases": Scenario(databases, settings={"databases": 256}),
}
