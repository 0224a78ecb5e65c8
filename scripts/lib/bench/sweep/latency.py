"""Open-loop latency on one core, at fractions of Valkey's unpipelined peak."""

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import Any

from lib.bench.contest import alternate, take_medians
from lib.bench.generators import Scenario
from lib.bench.sweep.hosts import Placement
from lib.bench.sweep.testbed import CONNECTIONS, GENERATOR_LIMIT, LOOPBACK, Ranges, Testbed, log
from lib.cluster import fields, wait_until
from lib.node import SLOTS, Node

BASELINE = "Valkey"
PERCENTS = (5, 10, 20, 40, 60, 80)
# Gives every primary a Valkey replica, so that only the primaries differ. This matters when the replica shares a CPU with the
# generator, because the replica's CPU time then adds to the measured latency.
SAME_REPLICA = Scenario("SET with a Valkey replica and the AOF", True, 1, CONNECTIONS)
WORKLOADS = (
    Scenario("GET", False, 1, CONNECTIONS),
    Scenario("SET with a replica and the AOF", True, 1, CONNECTIONS),
    SAME_REPLICA,
)
DURABLE = ("--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0")
# The possible numbers of generator threads. Each divides CONNECTIONS, and no more are needed to saturate one core.
THREAD_COUNTS = (1, 2, 5)


@dataclass(frozen=True)
class Cpus:
    primary: int
    replica: int
    generator: list[int]
    # "generator", "primary" or None.
    replica_shares_with: str | None


def choose_cpus(placement: Placement) -> Cpus:
    """Gives the replica its own CPU if one is free. Otherwise the replica shares a local generator's CPU, so that the primary
    keeps a whole core."""
    (primary, *spare), load = placement.server_cpus, placement.load_cpus
    replica = spare[0] if spare else load[-1] if placement.same_machine else primary
    if placement.same_machine:
        load = [cpu for cpu in load if cpu != replica] or load
    load = load[: max(count for count in THREAD_COUNTS if count <= len(load))]
    shared = "generator" if placement.same_machine and replica in load else "primary" if replica == primary else None
    return Cpus(primary, replica, load, shared)


@dataclass
class Shard:
    primary: Node
    replica: Node | None = None

    def ranges(self) -> Ranges:
        return [(self.primary.port, 0, SLOTS - 1)]

    def replica_lag(self) -> int:
        """Returns the bytes that the replica has yet to apply."""
        assert self.replica
        primary, replica = (fields(node.call("INFO", "replication")) for node in (self.primary, self.replica))
        if replica["master_link_status"] != "up":
            raise RuntimeError(f"the replica is disconnected:\n{self.replica.log_tail()}")
        return max(0, int(primary["master_repl_offset"]) - int(replica["slave_repl_offset"]))

    def settle(self) -> None:
        """Completes replication and disk writes, which would otherwise delay the next server's run."""
        if not self.replica:
            return
        wait_until("the replica catches up", lambda: self.replica_lag() == 0)
        for node in (self.primary, self.replica):
            wait_until("the AOF is synced", partial(sync_aof, node))


def sync_aof(node: Node) -> bool:
    """Fsyncs the node's AOF files. Returns False while a rewrite is scheduled or running, such as after a full sync."""
    info = fields(node.call("INFO", "persistence"))
    for path in node.folder.rglob("*.aof"):
        with path.open("rb") as file:
            os.fdatasync(file)
    return info["aof_rewrite_in_progress"] == info["aof_rewrite_scheduled"] == "0"


def start_shards(stack: ExitStack, testbed: Testbed, cpus: Cpus, workload: Scenario) -> dict[str, Shard]:
    servers: dict[str, tuple[Callable[[list[int], Sequence[str]], Node], list[str]]] = {
        "coreslot, io_uring": (testbed.start_coreslot, []),
        "coreslot, epoll": (testbed.start_coreslot, ["--io-backend", "epoll"]),
        BASELINE: (testbed.start_valkey, []),
    }
    shards, common = {}, [*DURABLE, "--repl-diskless-sync-delay", "0"] * workload.write
    for name, (start, extra) in servers.items():
        shard = Shard(stack.enter_context(start([cpus.primary], extra + common)))
        if name.endswith("io_uring") and fields(shard.primary.call("INFO", "server"))["multiplexing_api"] != "io_uring":
            testbed.warn("io_uring is unavailable, so only epoll is measured; see docs/platforms.md")
            shard.primary.kill()
            continue
        if workload.write:
            start_replica, own = servers[BASELINE if workload is SAME_REPLICA else name]
            follow = ["--replicaof", LOOPBACK, str(shard.primary.port)]
            shard.replica = stack.enter_context(start_replica([cpus.replica], own + common + follow))
        testbed.record_version(shard.primary)
        testbed.fill(shard.ranges())
        shards[name] = shard
    for shard in shards.values():
        shard.settle()
    return shards


def measure_workload(testbed: Testbed, cpus: Cpus, workload: Scenario, rounds: int, seconds: float) -> list[dict[str, Any]]:
    # The generator busy-polls, so it must yield if it shares a CPU with a server.
    yields = testbed.placement.same_machine and cpus.primary in cpus.generator
    yields |= workload.write and cpus.replica_shares_with == "generator"

    def run(shard: Shard, rate: int = 0) -> dict[str, float]:
        sample = testbed.generate(shard.ranges(), workload, cpus.generator, seconds, rate, yields)
        if shard.replica:
            sample["replica_lag_bytes"] = shard.replica_lag()
        shard.settle()
        return sample

    rows, late = [], []
    with ExitStack() as stack:
        shards = start_shards(stack, testbed, cpus, workload)
        peaks = [run(shards[BASELINE]) for _ in range(rounds)]
        peak = median(sample["ops"] for sample in peaks)
        log(f"{workload.name}: Valkey's peak is {peak:,.0f} requests/s")
        if median(sample["generator_busy"] for sample in peaks) > GENERATOR_LIMIT:
            testbed.warn(f"{workload.name}: the generator may limit Valkey's peak; add --load-cpus or use --load-prefix")
        for percent in PERCENTS:
            rate = max(1, round(peak * percent / 100))
            samples = alternate(shards, rounds, partial(run, rate=rate))
            point = {"workload": workload.name, "peak": peak, "percent": percent, "rate": rate}
            rows += [{**point, "server": name, "rounds": each} for name, each in samples.items()]
            medians = take_medians(samples)
            figures = "; ".join(f"{name} {row['p50_us']:.0f}/{row['p99_us']:.0f}" for name, row in medians.items())
            log(f"{workload.name} at {percent}%, p50/p99 in us: {figures}")
            if any(row["send_delay_p50_us"] > row["p50_us"] / 2 for row in medians.values()):
                late.append(f"{percent}%")
    if late:
        advice = "add --load-cpus or use --load-prefix"
        testbed.warn(f"{workload.name} at {', '.join(late)}: most of the median latency is the generator's own delay; {advice}")
    return rows


def measure(testbed: Testbed, workloads: Sequence[Scenario], rounds: int, seconds: float) -> dict[str, Any]:
    cpus = choose_cpus(testbed.placement)
    runs = len(workloads) * rounds * (3 * len(PERCENTS) + 1)
    log(f"latency: {runs} runs of {seconds:g} s; primary on CPU {cpus.primary}, replica on CPU {cpus.replica}")
    rows = [row for workload in workloads for row in measure_workload(testbed, cpus, workload, rounds, seconds)]
    return {"rounds": rounds, "seconds": seconds, "connections": CONNECTIONS, "cpus": vars(cpus), "results": rows}
