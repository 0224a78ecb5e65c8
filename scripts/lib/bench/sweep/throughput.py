"""Throughput at saturation for each core count. Every deployment runs in cluster mode on the same CPUs."""

import json
import os
import re
import shlex
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from itertools import cycle, islice
from math import ceil
from typing import Any

from lib.bench.contest import alternate, suspended, take_medians
from lib.bench.sweep.testbed import CONNECTIONS, GENERATOR_LIMIT, Ranges, Testbed, log
from lib.cluster import Cluster, wait_until
from lib.load import SCENARIOS, Scenario, memtier_command
from lib.node import Node

WORKLOADS = tuple(scenario for scenario in SCENARIOS if scenario.pipeline <= 16)
CORE_PORTS, ONE_PORT = "coreslot, core ports", "coreslot, one port"
IO_THREADS, PROCESSES = "Valkey, I/O threads", "Valkey, process per core"
# Generator threads per server core. A pipelined request costs memtier_benchmark several times as much CPU as the server.
THREADS_PER_CORE = 10


@dataclass(frozen=True)
class Deployment:
    nodes: list[Node]
    ranges: Ranges

    def count_ports(self) -> int:
        return len({port for port, _, _ in self.ranges})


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
    command += ["--cluster-mode", "--distinct-client-seed", "--test-time", str(seconds), "--json-out-file", "result.json"]
    suffix = """>log 2>&1 || { tail -n 5 log >&2; exit 1; }
        if grep -m 1 'handle error response' log >&2; then exit 1; fi
        cat result.json; rm result.json; echo; times"""
    output = testbed.run_load(command, cpus, seconds, suffix)
    totals = json.loads(output[output.index("{") : output.rindex("}") + 1])["ALL STATS"]["Totals"]
    if failures := [name for name in ("Misses/sec", "MOVED/sec", "Connection Errors") if totals.get(name)]:
        testbed.warn(f"memtier_benchmark reported {', '.join(failures)} for {scenario.name} on {deployment.nodes[0].name}")
    # The last line of `times` is the user and system time of the shell's children.
    times = re.findall(r"(\d+)m([\d.]+)s", output.splitlines()[-1].replace(",", "."))
    cpu_seconds = sum(60 * int(minutes) + float(rest) for minutes, rest in times)
    return {"ops": totals["Count"] / seconds, "generator_busy": cpu_seconds / seconds / len(cpus)}


def deploy(testbed: Testbed, nodes: list[Node]) -> Deployment:
    Cluster(nodes, primaries=len(nodes))
    wait_until(
        f"all nodes announce {testbed.address}",
        lambda: all(entry[2][0] == testbed.address for node in nodes for entry in node.call("CLUSTER", "SLOTS")),
    )
    ranges = [(primary[1], first, last) for first, last, primary, *_ in nodes[0].call("CLUSTER", "SLOTS")]
    testbed.record_version(nodes[0])
    testbed.fill(ranges)
    return Deployment(nodes, ranges)


def start_deployments(stack: ExitStack, testbed: Testbed, cpus: list[int], connections: int) -> dict[str, Deployment]:
    # Allow twice the connections, because the previous run's connections may still be closing.
    extra = ["--maxclients", str(max(10_000, 2 * connections))]
    groups = {
        CORE_PORTS: [stack.enter_context(testbed.start_coreslot(cpus, extra, cluster=True, core_ports=True))],
        ONE_PORT: [stack.enter_context(testbed.start_coreslot(cpus, extra, cluster=True))],
        IO_THREADS: [stack.enter_context(testbed.start_valkey(cpus, extra, cluster=True))],
        PROCESSES: [stack.enter_context(testbed.start_valkey([cpu], extra, cluster=True)) for cpu in cpus],
    }
    return {name: deploy(testbed, nodes) for name, nodes in groups.items()}


def measure_cores(
    testbed: Testbed, memtier: str | None, workloads: Sequence[Scenario], cores: int, rounds: int, seconds: float
) -> list[dict[str, Any]]:
    cpus = list(islice(cycle(testbed.placement.server_cpus), cores))
    if len({*cpus}) < cores:
        testbed.warn(f"{cores} cores share {len({*cpus})} CPU(s); lower --cores or add --server-cpus")
    threads, connections = size_load(cores, len(testbed.placement.load_cpus))
    load_cpus = testbed.placement.load_cpus[:threads]
    log(f"{cores} core(s): {connections} connections from {threads} thread(s)")

    def run(scenario: Scenario, deployment: Deployment) -> dict[str, float]:
        # Valkey's I/O threads keep spinning after a run, so suspend that server while the others are measured.
        with suspended(node for node in deployments[IO_THREADS].nodes if node not in deployment.nodes):
            if memtier:
                return run_memtier(testbed, memtier, deployment, scenario, load_cpus, seconds)
            return testbed.generate(deployment.ranges, scenario, load_cpus, seconds)

    rows = []
    with ExitStack() as stack:
        deployments = start_deployments(stack, testbed, cpus, connections)
        for workload in workloads:
            samples = alternate(deployments, rounds, partial(run, replace(workload, clients=connections)))
            point = {"workload": workload.name, "cores": cores, "cpus": cpus, "threads": threads, "connections": connections}
            for name, medians in take_medians(samples).items():
                busy, ports = medians["generator_busy"], deployments[name].count_ports()
                limited = busy > GENERATOR_LIMIT
                rows.append({**point, "server": name, "ports": ports, "generator_limited": limited, "rounds": samples[name]})
                log(f"{workload.name:8} {name:25} {medians['ops']:12,.0f} requests/s, generator {busy:.0%} busy")
    if names := dict.fromkeys(str(row["workload"]) for row in rows if row["generator_limited"]):
        advice = "add --load-cpus or use --load-prefix" + ", or set MEMTIER= for the cheaper built-in generator" * bool(memtier)
        testbed.warn(f"the generator is the bottleneck for {', '.join(names)} on {cores} core(s); {advice}")
    return rows


def measure(
    testbed: Testbed, memtier: str | None, workloads: Sequence[Scenario], counts: Sequence[int], rounds: int, seconds: float
) -> dict[str, Any]:
    counts = counts or default_core_counts(len(testbed.placement.server_cpus))
    # memtier_benchmark accepts only whole seconds.
    generator, seconds = ("memtier_benchmark", ceil(seconds)) if memtier else ("the built-in generator", seconds)
    log(f"throughput: {4 * len(counts) * len(workloads) * rounds} runs of {seconds:g} s with {generator}")
    rows = [row for cores in counts for row in measure_cores(testbed, memtier, workloads, cores, rounds, seconds)]
    return {"rounds": rounds, "seconds": seconds, "generator": generator, "results": rows}
