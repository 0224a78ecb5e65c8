"""The faults of scripts/check/network. Nodes 0 to 2 are the primaries, and node N belongs to shard N % 3."""

import itertools
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass

from lib.cluster import fields, slot_of, wait_until
from lib.node import Node
from lib.soaks import partition
from lib.soaks.history import Trial

SHARDS = 3
PORT = 7000
BUS_PORT = PORT + 10000
FILLER_KEYS = 300
RESET = "reject with tcp reset"


def between(is_cut: Callable[[int, int], bool], verdict: str = "drop") -> list[str]:
    """Returns rules for the packets from one node to another."""
    pairs = (pair for pair in itertools.permutations(range(3 * SHARDS), 2) if is_cut(*pair))
    return [f"ip saddr {partition.address(one)} ip daddr {partition.address(other)} {verdict}" for one, other in pairs]


def isolate(*nodes: int, verdict: str = "drop") -> list[str]:
    return between(lambda one, other: (one in nodes) != (other in nodes), verdict)


def fill(trial: Trial) -> tuple[str, list[str]]:
    """Adds keys to the slot that the client writes on node 0, and makes that node's snapshots take 3 s. Returns the hash tag
    and the keys."""
    tag = next(account.tag for account in trial.accounts if trial.owner(account) is trial.nodes[0])
    keys = [f"{{{tag}}}{number}" for number in range(FILLER_KEYS)]
    trial.nodes[0].call("MSET", *(arg for key in keys for arg in (key, "x" * 4096)))
    trial.nodes[0].call("CONFIG", "SET", "rdb-key-save-delay", 10000, "rdbcompression", "no")
    return tag, keys


def has_keys(node: Node, tag: str) -> bool:
    return bool(node.call("CLUSTER", "COUNTKEYSINSLOT", slot_of(tag)) > FILLER_KEYS)


@contextmanager
def full_sync(trial: Trial) -> Iterator[None]:
    (tag, _), replica = fill(trial), trial.nodes[SHARDS]
    replica.kill()
    (replica.folder / "dump.rdb").unlink(missing_ok=True)
    replica.start()
    wait_until("a full sync", lambda: fields(replica.call("INFO", "replication"))["master_sync_in_progress"] == "1")
    yield
    wait_until("the replica has all keys", lambda: has_keys(replica, tag))


@contextmanager
def key_migration(trial: Trial) -> Iterator[None]:
    (tag, keys), (source, target, *_) = fill(trial), trial.nodes
    slot, target_id = slot_of(tag), target.call("CLUSTER", "MYID")
    migrate = ("MIGRATE", "127.0.0.1", target.port, "", 0, 10000, "KEYS")
    target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.call("CLUSTER", "MYID"))
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target_id)
    source.call(*migrate, *keys[::2])
    yield
    trial.settle()
    source.call(*migrate, *source.call("CLUSTER", "GETKEYSINSLOT", slot, 2 * FILLER_KEYS))
    for node in (target, source):
        node.call("CLUSTER", "SETSLOT", slot, "NODE", target_id)
    assert has_keys(target, tag)


@contextmanager
def atomic_migration(trial: Trial) -> Iterator[None]:
    """Runs an atomic slot migration during the fault. Redis 7.0 has none, so its keys are migrated one by one instead."""
    source, target, *_ = trial.nodes
    if not source.call("INFO", "coreslot"):
        with key_migration(trial):
            yield
        return
    tag, _ = fill(trial)
    # The migration waits for this slow snapshot, so it starts to send keys only once the network is partitioned.
    source.call("BGSAVE")
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot_of(tag), slot_of(tag), "NODE", target.call("CLUSTER", "MYID"))
    wait_until("the migration starts", lambda: target.call("CLUSTER", "GETSLOTMIGRATIONS"))
    assert has_keys(source, tag), "the migration ended before the fault"
    yield
    wait_until("the migration ends", lambda: has_keys(target, tag) and not has_keys(source, tag))


@contextmanager
def kill_primary(trial: Trial) -> Iterator[None]:
    trial.nodes[0].kill()
    yield
    trial.nodes[0].start()


@dataclass(frozen=True)
class Fault:
    description: str
    rules: list[str]
    durations: tuple[int, ...]
    during: Callable[[Trial], AbstractContextManager[object]] = nullcontext
    # The lengths in seconds of the periods in which the rules are alternately on and off. If empty, they stay on.
    flaps: tuple[int, ...] = ()
    # Whether the other primaries lose contact with node 0, but can still reach all of its replicas.
    silences_primary: bool = False

    def apply(self, seconds: int) -> None:
        end = time.monotonic() + seconds
        for rules, period in zip(itertools.cycle([self.rules, []]), itertools.cycle(self.flaps or [seconds])):
            partition.set_firewall(rules)
            time.sleep(max(0, min(period, end - time.monotonic())))
            if time.monotonic() >= end:
                break
        partition.set_firewall([])


BETWEEN_SHARDS = between(lambda one, other: one % SHARDS != other % SHARDS)
FAULTS = {
    "all": Fault("all nodes isolated", ["drop"], (1, 4, 10, 20)),
    "primary": Fault("one primary isolated", isolate(0), (2, 5, 13, 20, 30), silences_primary=True),
    "pair": Fault("two primaries lose each other", between(lambda one, other: one + other == 1), (20,)),
    "shard": Fault("one shard isolated", isolate(0, 3, 6), (5, 20)),
    "sites": Fault("two sites separated", isolate(0, 4, 5), (5, 20), silences_primary=True),
    "zone": Fault("a primary and one replica isolated", isolate(0, 3), (20,)),
    "inbound": Fault("packets to a primary dropped", between(lambda _, to: to == 0), (10,), silences_primary=True),
    "outbound": Fault("packets from a primary dropped", between(lambda one, _: one == 0), (10,), silences_primary=True),
    "reset": Fault("primary rejected with TCP resets", isolate(0, verdict=RESET), (5, 13), silences_primary=True),
    "icmp": Fault("primary rejected with ICMP", isolate(0, verdict="reject"), (13,), silences_primary=True),
    "flapping": Fault("primary's link flaps every 2 to 4 s", isolate(0), (30,), flaps=(2, 3, 4)),
    "loss": Fault("20% packet loss", ["numgen random mod 100 < 20 drop"], (30,)),
    "bus-port": Fault("primary's bus port dropped", [f"tcp dport {BUS_PORT} drop"], (22,)),
    "bus-reset": Fault("primary's bus port rejected", [f"tcp dport {BUS_PORT} {RESET}"], (10,)),
    "data-port": Fault("primary's data port dropped", [f"tcp dport {PORT} drop"], (10,)),
    "ports": Fault("both its ports dropped", [f"tcp dport {{ {PORT}, {BUS_PORT} }} drop"], (22,)),
    "full-sync": Fault("all isolated during a full sync", ["drop"], (5,), full_sync),
    "key-migration": Fault("shards separated during MIGRATE", BETWEEN_SHARDS, (5,), key_migration),
    "migration": Fault("shards separated during atomic migration", BETWEEN_SHARDS, (5,), atomic_migration),
    "kill": Fault("kill -9 of a primary", [], (25,), kill_primary),
}
