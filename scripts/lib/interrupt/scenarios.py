"""What to interrupt. A scenario prepares the nodes, says how many copies they must keep, and returns a `Job`."""

from __future__ import annotations

import json
import shlex
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from lib.cluster import slot_of
from lib.interrupt.testbed import KEYS, PASSWORD, Host, Testbed, check_even, check_reset, check_shape, expect, settle
from lib.node import SLOTS

# Moves slots in a few batches.
BATCHES = "--at-once=2048"
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)\n"
# Asks the test to restart a node, which makes that a step.
RESTART = """\
import os, socket, sys
gate = socket.socket(socket.AF_UNIX)
gate.connect(os.environ["INTERRUPT_GATE"])
gate.sendall(f"restart {os.environ['CORESLOT_HOST']}".encode())
gate.shutdown(socket.SHUT_WR)
sys.exit(not gate.recv(1))
"""


@dataclass
class Job:
    """A command line of `coreslot cluster`, and the checks of its outcome."""

    arguments: Sequence[str]
    # Checks the final state, and may be repeated until gossip has spread.
    check_end: Callable[[], None]
    # Checks what must hold at all times, besides the number of copies.
    check_always: Callable[[], None] = lambda: None
    # Runs between the interrupted run and the next.
    between: Callable[[], None] = lambda: None
    # Whether the interrupted run has left a state in which the command must be refused. The end is checked all the same.
    is_refused: Callable[[], bool] = lambda: False
    # The keeper does not exit, but creates this file.
    ready_file: Path | None = None


@dataclass(frozen=True)
class Scenario:
    subcommand: str
    prepare: Callable[[Testbed], Job]
    # Whether some interruption must leave a sync or slot migration running.
    syncs: bool


SCENARIOS: dict[str, Scenario] = {}
Prepare = Callable[[Testbed], Job]


def scenario(subcommand: str, syncs: bool = False) -> Callable[[Prepare], Prepare]:
    def register(prepare: Prepare) -> Prepare:
        SCENARIOS[prepare.__name__.strip("_").replace("_", "-")] = Scenario(subcommand, prepare, syncs)
        return prepare

    return register


def addresses(hosts: Sequence[Host]) -> list[str]:
    return [host.address for host in hosts]


def reshape(bed: Testbed, arguments: list[str], hosts: Sequence[Host], sizes: list[int], keys: Sequence[str] = KEYS) -> Job:
    """Returns a job that must leave `hosts` as an even cluster, and the other nodes that it names empty.

    A second run cannot find a node that it does not name, once the cluster has forgotten it."""

    def check_end() -> None:
        check_shape(hosts, sizes, keys)
        check_even(hosts)
        check_reset([host for host in bed.hosts if host not in hosts and host.address in arguments])

    return Job(arguments, check_end)


def apply(bed: Testbed, hosts: Sequence[Host], shards: int, keys: Sequence[str] = KEYS) -> Job:
    size = len(hosts) // shards
    arguments = ["apply", f"--shards={shards}", f"--replicas={size - 1}", BATCHES, *addresses(hosts)]
    return reshape(bed, arguments, hosts, [size] * shards, keys)


@scenario("create")
def create(bed: Testbed) -> Job:
    hosts = bed.start(4)
    return reshape(bed, ["create", "--replicas=1", *addresses(hosts)], hosts, [2, 2], [])


@scenario("apply")
def apply_create(bed: Testbed) -> Job:
    return apply(bed, bed.start(4), 2, [])


@scenario("apply", syncs=True)
def apply_grow(bed: Testbed) -> Job:
    hosts = bed.cluster(2, 2) + bed.start(2)
    bed.guard(2)
    return apply(bed, hosts, 3)


@scenario("apply", syncs=True)
def apply_shrink(bed: Testbed) -> Job:
    hosts = bed.cluster(3, 2)
    bed.guard(2)
    return apply(bed, hosts[:2] + hosts[3:5], 2)


@scenario("apply", syncs=True)
def apply_replica_host(bed: Testbed) -> Job:
    hosts = bed.cluster(2, 2)
    bed.guard(2)
    return apply(bed, hosts[:3] + bed.start(1), 2)


@scenario("apply", syncs=True)
def apply_primary_host(bed: Testbed) -> Job:
    hosts = bed.cluster(2, 2)
    bed.guard(2)
    return apply(bed, hosts[1:] + bed.start(1), 2)


@scenario("apply", syncs=True)
def apply_more_replicas(bed: Testbed) -> Job:
    hosts = bed.cluster(2, 2) + bed.start(2)
    bed.guard(2)
    return apply(bed, hosts, 2)


@scenario("apply")
def apply_fewer_replicas(bed: Testbed) -> Job:
    """One shard loses its primary, and the other a replica."""
    hosts = bed.cluster(2, 3)
    bed.guard(2)
    return apply(bed, hosts[1:5], 2)


@scenario("apply", syncs=True)
def apply_replicas_to_shard(bed: Testbed) -> Job:
    """The same hosts in another shape, so that nodes leave and join again."""
    hosts = bed.cluster(2, 3)
    bed.guard(2)
    return apply(bed, hosts, 3)


@scenario("add", syncs=True)
def add(bed: Testbed) -> Job:
    hosts = bed.cluster(2, 1) + bed.start(2)
    bed.guard(1)
    return reshape(bed, ["add", hosts[0].address, *addresses(hosts[2:])], hosts, [2, 2])


@scenario("add", syncs=True)
def add_shard(bed: Testbed) -> Job:
    hosts = bed.cluster(2, 2) + bed.start(2)
    bed.guard(2)
    return reshape(bed, ["add", hosts[0].address, "--shard", BATCHES, *addresses(hosts[4:])], hosts, [2, 2, 2])


@scenario("remove")
def remove_primary(bed: Testbed) -> Job:
    hosts = bed.cluster(2, 3)
    bed.guard(2)
    return reshape(bed, ["remove", hosts[1].address, hosts[0].address], hosts[1:], [2, 3])


@scenario("remove", syncs=True)
def remove_shard(bed: Testbed) -> Job:
    hosts = bed.cluster(3, 2)
    bed.guard(2)
    return reshape(bed, ["remove", hosts[0].address, BATCHES, *addresses(hosts[2::3])], hosts[:2] + hosts[3:5], [2, 2])


def replace(bed: Testbed, index: int) -> Job:
    hosts = bed.cluster(2, 2) + bed.start(1)
    bed.guard(2)
    old = hosts.pop(index)
    return reshape(bed, ["replace", hosts[0].address, old.address, hosts[-1].address], hosts, [2, 2])


@scenario("replace", syncs=True)
def replace_primary(bed: Testbed) -> Job:
    return replace(bed, 1)


@scenario("replace", syncs=True)
def replace_replica(bed: Testbed) -> Job:
    return replace(bed, 3)


@scenario("rebalance", syncs=True)
def rebalance(bed: Testbed) -> Job:
    hosts = bed.cluster(2, 2, bounds=[0, 2000, SLOTS])
    bed.guard(2)
    return reshape(bed, ["rebalance", hosts[0].address, BATCHES], hosts, [2, 2])


def lose(bed: Testbed, hosts: Sequence[Host], lost: Sequence[Host]) -> list[Host]:
    """Kills the `lost` nodes, and returns the others once they have noticed."""
    bed.crash(lost)
    live = [host for host in hosts if host not in lost]

    def check_noticed() -> None:
        for host in live:
            expect(sum("fail" in row[2] for row in host.rows()) == len(lost), f"{host.ip} has not noticed the failures")

    settle(check_noticed)
    return live


@scenario("recover")
def recover_majority(bed: Testbed) -> Job:
    hosts = bed.cluster(3, 2)
    live = lose(bed, hosts, hosts[1:3])
    bed.guard(1)
    return Job(["recover", live[0].address, "--yes"], lambda: check_shape(live, [2, 1, 1], KEYS, dead=2))


@scenario("recover")
def recover_lost_shard(bed: Testbed) -> Job:
    hosts = bed.cluster(3, 2)
    slots = hosts[2].slots()
    keys = [key for key in KEYS if slot_of(key) not in slots]
    live = lose(bed, hosts, hosts[2::3])
    bed.guard(2, keys)
    # The dead replica stays known until it is removed.
    return Job(["recover", live[0].address, "--yes", "--discard-lost-slots"], lambda: check_shape(live, [2, 2], keys, dead=1))


@scenario("restart", syncs=True)
def restart(bed: Testbed) -> Job:
    """The nodes have no files of their data, so each restart needs a full sync."""
    hosts = bed.cluster(2, 2)
    bed.guard(2)
    processes = [host.process for host in hosts]

    def check_end() -> None:
        check_shape(hosts, [2, 2], KEYS)
        expect(all(process.poll() is not None for process in processes), "a node was not restarted")

    return Job(["restart", hosts[0].address, "--exec", shlex.join([sys.executable, "-ISc", RESTART])], check_end)


def administer(bed: Testbed, words: Sequence[str], is_done: Callable[[Host], object], before: Sequence[str] = ()) -> Job:
    """Returns a job after which `is_done` must hold for every node. The subcommand first runs with the words `before`."""
    hosts = bed.cluster(2, 2)
    bed.guard(2)
    if before:
        bed.tool(words[0], hosts[0].address, *before)
    assert not any(map(is_done, hosts))

    def check_end() -> None:
        check_shape(hosts, [2, 2], KEYS)
        for host in hosts:
            expect(is_done(host), f"{host.ip} lacks the change, or has not saved it")

    return Job([words[0], hosts[0].address, *words[1:]], check_end)


@scenario("config")
def config_set(bed: Testbed) -> Job:
    def is_done(host: Host) -> bool:
        return host.call("CONFIG", "GET", "timeout")[1] == "777" and "timeout 777" in host.config.read_text()

    return administer(bed, ["config", "set", "timeout", "777"], is_done)


def places_of_user(host: Host) -> list[bool]:
    """Returns whether the user `app` is in the running node, and in its file."""
    return ["app" in host.call("ACL", "USERS"), "user app " in host.config.read_text()]


SET_USER = ["setuser", "app", "on", ">app", "~*", "+get"]


@scenario("acl")
def acl_setuser(bed: Testbed) -> Job:
    return administer(bed, ["acl", *SET_USER], lambda host: all(places_of_user(host)))


@scenario("acl")
def acl_deluser(bed: Testbed) -> Job:
    return administer(bed, ["acl", "deluser", "app"], lambda host: not any(places_of_user(host)), SET_USER)


def load_library(bed: Testbed) -> list[str]:
    (path := bed.folder / "lib.lua").write_text(LIBRARY)
    return ["load", str(path)]


@scenario("function")
def function_load(bed: Testbed) -> Job:
    return administer(bed, ["function", *load_library(bed)], lambda host: host.call("FUNCTION", "LIST"))


@scenario("function")
def function_delete(bed: Testbed) -> Job:
    return administer(bed, ["function", "delete", "lib"], lambda host: not host.call("FUNCTION", "LIST"), load_library(bed))


def back_up_keys(bed: Testbed) -> str:
    """Returns a backup of all keys, whose source is gone."""
    (source,) = bed.cluster(1, 1)
    bed.tool("backup", source.address, bed.folder / "backup")
    source.kill()
    return str(bed.folder / "backup")


@scenario("restore")
def restore(bed: Testbed) -> Job:
    """The target has some of the keys already, and must keep them throughout."""
    backup = back_up_keys(bed)
    hosts = bed.cluster(2, 2, KEYS[:20])
    bed.guard(2, KEYS[:20])
    return reshape(bed, ["restore", hosts[0].address, backup], hosts, [2, 2])


def copy_from_source(bed: Testbed, option: str) -> Job:
    (source,) = bed.cluster(1, 1)
    hosts = bed.cluster(2, 2, [])
    return Job(
        ["import", hosts[0].address, "--from", source.address, f"--from-pass={PASSWORD}", "--erase-target", "--yes", option],
        check_end=lambda: check_shape(hosts, [2, 2], KEYS),
        check_always=lambda: expect(source.keys() == set(KEYS), "the source has changed"),
    )


@scenario("import")
def import_live(bed: Testbed) -> Job:
    return copy_from_source(bed, "--until-idle=0.2")


@scenario("import")
def import_scan(bed: Testbed) -> Job:
    return copy_from_source(bed, "--scan")


@scenario("move-in", syncs=True)
def move_in(bed: Testbed) -> Job:
    old = bed.cluster(2, 2)
    new = bed.start(4)
    bed.guard(2)
    job = reshape(bed, ["move-in", old[0].address, "--linger=0", "--to", *addresses(new)], new, [2, 2])
    # The last step resets the named node, after which the command looks like one with swapped arguments.
    job.is_refused = lambda: all(len(host.rows()) == 1 for host in old)
    return job


def is_complete(backup: Path) -> bool:
    try:
        parts = json.loads((backup / "backup.json").read_text())["files"]
        has_files = all((backup / part["name"]).stat().st_size == part["size"] for part in parts)
    except (FileNotFoundError, KeyError, TypeError):
        return False
    return has_files and sum(part["keys"] for part in parts) == len(KEYS)


@scenario("backup")
def backup_prune(bed: Testbed) -> Job:
    hosts = bed.cluster(2, 2)
    bed.guard(2)
    arguments = ["backup", hosts[0].address, str(bed.backups), "--keep=1"]
    bed.tool(*arguments)
    (old,) = bed.backups.iterdir()

    def check_always() -> None:
        expect(any(map(is_complete, sorted(bed.backups.iterdir()))), "no backup is complete")

    def check_end() -> None:
        # A kill can leave a folder that has at most a temporary file.
        left = [folder for folder in bed.backups.iterdir() if (folder / "backup.json").exists() or any(folder.glob("*.rdb"))]
        expect(len(left) == 1 and left != [old] and is_complete(left[0]), f"the series has {[it.name for it in left]}")

    return Job(arguments, check_end, check_always)
