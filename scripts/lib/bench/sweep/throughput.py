"""Throughput at saturation for each core count. Every deployment runs on the same CPUs, in cluster mode if it has one."""

import json
import os
import re
import shlex
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import cycle, islice
from math import ceil
from typing import Any

from lib.bench.contest import alternate, suspended, take_medians
from lib.bench.generators import SCENARIOS, Scenario, memtier_command
from lib.bench.sweep.hosts import Placement
from lib.bench.sweep.latency import Shard
from lib.bench.sweep.testbed import CONNECTIONS, GENERATOR_LIMIT, Ranges, Testbed, log
from lib.cluster import Cluster, fields, wait_until
from lib.node import SLOTS, Node

WORKLOADS = tuple(scenario for scenario in SCENARIOS if scenario.pipeline <= 16)
CORE_PORTS, ONE_PORT = "coreslot, core ports", "coreslot, one port"
IO_THREADS, PROCESSES = "Valkey, I/O threads", "Valkey, process per core"
# Generator threads per server core. A pipelined request costs memtier_benchmark several times as much CPU as the server.
THREADS_PER_CORE = 10
# Automatic rewrites stay on, because they bound the disk space that a large machine needs.
REPLICATED = ["--appendonly", "yes", "--repl-diskless-sync-delay", "0"]


@dataclass(frozen=True)
class Deployment:
    nodes: list[Node]
    ranges: Ranges
    replicas: list[Node] = field(default_factory=list)
    is_cluster: bool = True
    # False if the command only launches the server, as a container runtime does. Its CPU time is then unknown.
    is_own_process: bool = True

    def count_ports(self) -> int:
        return len({port for port, _, _ in self.ranges})

    def cpu_seconds(self) -> float:
        return sum(node.cpu_seconds() for node in self.nodes)

    def check_alive(self) -> None:
        for node in self.nodes + self.replicas:
            if not node.alive():
                raise RuntimeError(f"{node.name} exited during a run:\n{node.log_tail(5)}")

    def settle(self) -> None:
        """Completes replication and disk writes, which would otherwise slow down the next server's run."""
        for primary, replica in zip(self.nodes, self.replicas, strict=False):
            Shard(primary, replica).settle()


def default_core_counts(cpus: int) -> list[int]:
    return sorted({1 << power for power in range(cpus.bit_length())} | {cpus})


def size_load(cores: int, load_cpus: int) -> tuple[int, int]:
    """Returns the generator's thread and connection counts. Each thread has the same number of connections to every core."""
    threads = min(load_cpus, THREADS_PER_CORE * cores)
    return threads, threads * cores * ceil(CONNECTIONS / threads)


def find_memtier(testbed: Testbed) -> str | None:
    """Returns the path of memtier_benchmark on the generator's host. An empty $MEMTIER selects the built-in generator."""
    named = os.environ.get("MEMTIER")
    if named == "":
        return None
    script = f'echo; if path=$(command -v {shlex.quote(named or "memtier_benchmark")}); then realpath "$path"; fi'
    if path := testbed.load_host.shell(script).splitlines()[-1]:
        return path
    if named:
        raise RuntimeError(f"$MEMTIER: {named} does not exist on the load generator's host; correct or unset it")
    log("using the built-in generator; to use memtier_benchmark, put it on the PATH of the generator's host or set $MEMTIER")
    return None


def run_memtier(
    testbed: Testbed, program: str, deployment: Deployment, scenario: Scenario, cpus: list[int], seconds: float
) -> dict[str, float]:
    # In cluster mode, each client connects to every port.
    scenario = replace(scenario, clients=scenario.clients // deployment.count_ports())
    port = deployment.ranges[0][0]
    command = memtier_command(program, testbed.address, port, scenario, len(cpus), testbed.keys, testbed.value_bytes)
    command += ["--cluster-mode"] * deployment.is_cluster
    command += ["--distinct-client-seed", "--test-time", str(seconds), "--json-out-file", "result.json"]
    suffix = """>log 2>&1 || { tail -n 5 log >&2; exit 1; }
        if grep -m 1 -E 'handle error response|resolve error' log >&2; then exit 1; fi
        cat result.json; rm result.json; echo; times"""
    output = testbed.run_load(command, cpus, seconds, suffix)
    totals = json.loads(output[output.index("{") : output.rindex("}") + 1])["ALL STATS"]["Totals"]
    if not totals["Count"]:
        raise RuntimeError(f"memtier_benchmark got no reply from {deployment.nodes[0].name}: check its announced address")
    if failures := [name for name in ("Misses/sec", "MOVED/sec", "Connection Errors") if totals.get(name)]:
        testbed.warn(f"memtier_benchmark reported {', '.join(failures)} for {scenario.name} on {deployment.nodes[0].name}")
    # The last line of `times` is the user and system time of the shell's children.
    times = re.findall(r"(\d+)m([\d.]+)s", output.splitlines()[-1].replace(",", "."))
    cpu_seconds = sum(60 * int(minutes) + float(rest) for minutes, rest in times)
    p99_us = totals["Percentile Latencies"]["p99.00"] * 1000
    # The CPU time includes that for connecting.
    return {"ops": totals["Count"] / seconds, "p99_us": p99_us, "generator_busy": min(1, cpu_seconds / seconds / len(cpus))}


def read_ranges(node: Node) -> Ranges:
    return [(primary[1], first, last) for first, last, primary, *_ in node.call("CLUSTER", "SLOTS")]


def deploy(testbed: Testbed, primaries: list[Node], replicas: list[Node]) -> Deployment:
    nodes = primaries + replicas
    Cluster(nodes, len(primaries))
    wait_until(
        f"all nodes announce {testbed.address}",
        lambda: all(entry[2][0] == testbed.address for node in nodes for entry in node.call("CLUSTER", "SLOTS")),
    )
    testbed.record_version(nodes[0])
    return Deployment(primaries, read_ranges(nodes[0]), replicas)


def deploy_peer(testbed: Testbed, name: str, node: Node) -> Deployment:
    testbed.record_version(node, name)
    pid = str(node.process.pid)
    is_own_process = fields(node.call("INFO", "server")).get("process_id", pid) == pid
    if not is_own_process:
        testbed.warn(f"{name} is not the process that was started: its CPU time is unknown, and it may use other CPUs")
    try:
        ranges = read_ranges(node)
    except RuntimeError:  # cluster mode is off
        testbed.warn(f"{name} has no cluster mode, so it is measured with a standalone client")
        return Deployment([node], [(node.port, 0, SLOTS - 1)], is_cluster=False, is_own_process=is_own_process)
    if not ranges:
        node.serve_all_slots()
    if (host := node.call("CLUSTER", "SLOTS")[0][2][0]) != testbed.address:
        raise RuntimeError(f"--server {name}: CLUSTER SLOTS reports the host {host!r}; make it announce {{address}}")
    return Deployment([node], read_ranges(node), is_own_process=is_own_process)


def place_replicas(placement: Placement, primaries: list[int]) -> list[int]:
    """Returns one CPU for each of the primaries' CPUs: spare ones if there are enough, or else those of a local generator."""
    spare = [cpu for cpu in placement.server_cpus if cpu not in primaries]
    if len(spare) < len(primaries):
        spare += placement.load_cpus if placement.same_machine else primaries
    return list(islice(cycle(spare), len(primaries)))


def start_deployments(
    stack: ExitStack, testbed: Testbed, cpus: list[int], connections: int, replicated: bool
) -> dict[str, Deployment]:
    # Allow twice the connections, because the previous run's connections may still be closing.
    extra = ["--maxclients", str(max(10_000, 2 * connections))] + REPLICATED * replicated
    groups: dict[str, Callable[[list[int]], list[Node]]] = {
        CORE_PORTS: lambda on: [stack.enter_context(testbed.start_coreslot(on, extra, cluster=True, core_ports=True))],
        ONE_PORT: lambda on: [stack.enter_context(testbed.start_coreslot(on, extra, cluster=True))],
        IO_THREADS: lambda on: [stack.enter_context(testbed.start_valkey(on, extra, cluster=True))],
        PROCESSES: lambda on: [stack.enter_context(testbed.start_valkey([cpu], extra, cluster=True)) for cpu in on],
    }
    if replicated:  # suspending its spinning threads would break its replication link
        del groups[IO_THREADS]
    deployments = {}
    for name, start in groups.items():
        deployments[name] = deploy(testbed, start(cpus), start(place_replicas(testbed.placement, cpus)) if replicated else [])
    for name, template in testbed.peers.items():
        deployments[name] = deploy_peer(testbed, name, stack.enter_context(testbed.start_peer(name, template, cpus)))
    for deployment in deployments.values():
        testbed.fill(deployment.ranges)
        deployment.settle()
    return deployments


@dataclass(frozen=True)
class Plan:
    """What to run at each core count. `memtier` is None for the built-in generator."""

    memtier: str | None
    workloads: Sequence[Scenario]
    rounds: int
    seconds: float
    replicated: bool


def measure_cores(testbed: Testbed, plan: Plan, cores: int) -> list[dict[str, Any]]:
    cpus = list(islice(cycle(testbed.placement.server_cpus), cores))
    if len({*cpus}) < cores:
        testbed.warn(f"{cores} cores share {len({*cpus})} CPU(s); lower --cores or add --server-cpus")
    threads, connections = size_load(cores, len(testbed.placement.load_cpus))
    load_cpus = testbed.placement.load_cpus[:threads]
    log(f"{cores} core(s): {connections} connections from {threads} thread(s)")

    def run(scenario: Scenario, deployment: Deployment) -> dict[str, float]:
        # Valkey's I/O threads keep spinning after a run, and so may a peer's. Suspend them while the others are measured.
        spinning = [each for name, each in deployments.items() if name == IO_THREADS or name in testbed.peers]
        with suspended(node for each in spinning if each is not deployment for node in each.nodes):
            cpu_before = deployment.cpu_seconds()
            if plan.memtier:
                sample = run_memtier(testbed, plan.memtier, deployment, scenario, load_cpus, plan.seconds)
            else:
                sample = testbed.generate(deployment.ranges, scenario, load_cpus, plan.seconds)
            if deployment.is_own_process:
                sample["cpu_us"] = (deployment.cpu_seconds() - cpu_before) * 1e6 / max(1, sample["ops"] * plan.seconds)
        deployment.check_alive()
        deployment.settle()
        return sample

    rows = []
    point = {"cores": cores, "cpus": cpus, "threads": threads, "connections": connections}
    point["shares_cpus"] = testbed.placement.shares_with_generator(cpus)
    with ExitStack() as stack:
        deployments = start_deployments(stack, testbed, cpus, connections, plan.replicated)
        for workload in plan.workloads:
            samples = alternate(deployments, plan.rounds, partial(run, replace(workload, clients=connections)))
            for name, medians in take_medians(samples).items():
                busy = medians["generator_busy"]
                row = {"workload": workload.name, **point, "server": name, "ports": deployments[name].count_ports()}
                rows.append({**row, "generator_limited": busy > GENERATOR_LIMIT, "rounds": samples[name]})
                log(f"{workload.name:8} {name:25} {medians['ops']:12,.0f} requests/s, generator {busy:.0%} busy")
    if names := dict.fromkeys(str(row["workload"]) for row in rows if row["generator_limited"]):
        advice = "add --load-cpus or use --load-prefix"
        advice += ", or set MEMTIER= for the cheaper built-in generator" if plan.memtier else ""
        testbed.warn(f"the generator is the bottleneck for {', '.join(names)} on {cores} core(s); {advice}")
    return rows


def measure(testbed: Testbed, plan: Plan, counts: Sequence[int]) -> dict[str, Any]:
    # Replicas take half of the servers' CPUs.
    counts = counts or default_core_counts(max(1, len(testbed.placement.server_cpus) // (1 + plan.replicated)))
    generator = "memtier_benchmark" if plan.memtier else "the built-in generator"
    if plan.memtier:  # it accepts only whole seconds
        plan = replace(plan, seconds=ceil(plan.seconds))
    runs = len(counts) * len(plan.workloads) * plan.rounds
    log(f"throughput: {runs} runs of {plan.seconds:g} s per server with {generator}")
    rows = [row for cores in counts for row in measure_cores(testbed, plan, cores)]
    options = {"rounds": plan.rounds, "seconds": plan.seconds, "generator": generator, "replicated": plan.replicated}
    return {**options, "results": rows}
