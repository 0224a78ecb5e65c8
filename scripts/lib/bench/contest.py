"""Runs servers in alternating rounds under the same load, so that changes in the machine's speed affect them equally."""

import argparse
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace
from math import isnan
from pathlib import Path
from statistics import median
from typing import Any, TypeVar

from lib.bench import profile
from lib.bench.generators import Generator, Scenario, split_cpus
from lib.bench.record import RESULTS, origin, save
from lib.cluster import fields
from lib.node import Connection, Node, end_on_sigterm, free_port, node_command, peer_command

OWN = "coreslot"
Row = dict[str, Any]

# The servers and the load generator each get half of the CPUs, as in scripts/bench.
SERVER_CPUS, LOAD_CPUS = split_cpus(None, None)

# Results by setup name, then by metric.
Table = dict[str, dict[str, float]]
Server = TypeVar("Server")


@dataclass
class Contest:
    """A comparison of servers. `programs` maps names to command lines, with coreslot first. `only` selects scenarios by name,
    or all if it is empty. `profiles` adds a round of coreslot under perf."""

    programs: dict[str, str]
    generator: Generator
    server_cpus: list[int] | None
    rounds: int
    only: Sequence[str] = ()
    profiles: bool = False
    cores: int = 1
    # `results` holds CPU and throughput under load, and `figures` holds all other measurements.
    results: list[Row] = field(default_factory=list)
    figures: list[Row] = field(default_factory=list)

    def start(self, name: str, extra: Sequence[str] = (), files: Path | None = None, pinned: bool = True) -> Node:
        """Starts one server. Servers other than coreslot get one I/O thread per core. Redis and Valkey are labelled with their
        version."""
        port, cluster, program = free_port(following=self.cores + 1), self.generator.cluster, self.programs[name]
        extra = ["--bind", "127.0.0.1", *(arg.format(next_port=port + 1) for arg in extra)]
        if name == OWN:
            command = node_command(program, port, self.cores, cluster, port + 1 if cluster else None, extra)
        else:
            threads = ["--io-threads", str(self.cores)] if self.cores > 1 else []
            command = peer_command(program, port, cluster, ["--protected-mode", "no", *threads, *extra])
        node = Node(command, port, self.server_cpus[: self.cores] if self.server_cpus and pinned else None, name, files)
        if name in ("redis-server", "valkey-server"):
            kind = name.removesuffix("-server")
            node.name = f"{kind} {fields(node.call('INFO', 'server')).get(f'{kind}_version', '')}"
        return node

    @contextmanager
    def start_all(self, extra: Sequence[str] = (), names: Sequence[str] = ()) -> Iterator[list[Node]]:
        with ExitStack() as stack:
            nodes = [stack.enter_context(self.start(name, extra)) for name in names or self.list_servers()]
            for node in nodes if self.generator.cluster else ():
                node.serve_all_slots()
            yield nodes

    def list_servers(self) -> list[str]:
        return [name for name in self.programs if name != "floor"]

    def list_main_servers(self) -> list[str]:
        """Returns the servers for long suites, omitting redis-server if Valkey is available as the baseline."""
        return [name for name in self.list_servers() if name != "redis-server" or "valkey-server" not in self.programs]

    def choose(self, scenarios: Sequence[Scenario]) -> list[Scenario]:
        """Returns the selected scenarios that the load generator supports. A name in `only` may omit the pipeline depth."""
        wanted = [each for each in scenarios if not self.only or {each.name, each.name.split()[0]} & {*self.only}]
        if lacking := [each.name for each in wanted if each.needs_memtier() and not self.generator.memtier]:
            print(f"bench: skipped without memtier_benchmark: {', '.join(lacking)}", file=sys.stderr)
        return [each for each in wanted if each.name not in lacking]

    def compete(
        self, suite: str, nodes: Sequence[Node], scenario: Scenario, reach: Callable[[Node], Any] = lambda node: node
    ) -> None:
        """Runs one scenario on each server in alternating rounds, and records the results."""
        servers = {node.name: reach(node) for node in nodes}
        samples = alternate(servers, self.rounds, lambda server: self.generator.run(server, scenario).as_json())
        for server, rounds in samples.items():
            costs = " ".join(f"{sample['cpu_us']:.2f}" for sample in rounds)
            print(f"{suite}: {scenario.name:20s} {server:14s} us of CPU: {costs}", file=sys.stderr)
            load = {
                "scenario": scenario.name,
                "clients": scenario.clients,
                "pipeline": scenario.pipeline,
                "goal": scenario.goal,
            }
            self.results.append({"suite": suite, "cores": self.cores, "server": server, **load, "rounds": rounds})
            if self.profiles and server == OWN:
                self.generator.prepare(nodes[0], scenario)
                with profile.record(nodes[0].process.pid) as self.results[-1]["profile"]:
                    self.generator.run(reach(nodes[0]), replace(scenario, before=""))

    def record(self, suite: str, what: str, server: str, figure: float) -> None:
        """Records one measurement."""
        print(f"{suite}: {what:40s} {server:14s} {figure:.2f}", file=sys.stderr)
        self.figures.append({"suite": suite, "what": what, "server": server, "figure": figure})


@dataclass(frozen=True)
class Setup:
    """A deployment under test: the port that clients use, and the nodes whose CPU time is measured."""

    name: str
    port: int
    nodes: Sequence[Node]
    load: Generator
    # Whether its threads keep spinning after a run. If so, it is suspended while other setups are measured.
    spins: bool = False

    def cpu_seconds(self) -> float:
        return sum(node.cpu_seconds() for node in self.nodes)


def make_parser(description: str | None) -> argparse.ArgumentParser:
    """Returns a parser with the options that all comparisons share."""
    end_on_sigterm()
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5, help="rounds per setup (%(default)s)")
    parser.add_argument("--out", type=Path, default=RESULTS, help="folder for the raw result")
    return parser


def alternate(
    servers: Mapping[str, Server], rounds: int, run: Callable[[Server], dict[str, float]]
) -> dict[str, list[dict[str, float]]]:
    """Runs each server once per round, and returns the samples by server name."""
    samples: dict[str, list[dict[str, float]]] = {name: [] for name in servers}
    for _ in range(rounds):
        for name, server in servers.items():
            samples[name].append(run(server))
    return samples


def compete(setups: Sequence[Setup], scenarios: Sequence[Scenario], rounds: int, latency_command: Sequence[str] = ()) -> Table:
    """Returns the median CPU cost and throughput of each setup. If `latency_command` is given, also measures its latency with a
    single client."""
    samples: dict[str, list[dict[str, float]]] = {setup.name: [{} for _ in range(rounds)] for setup in setups}
    for setup in setups:
        setup.load.fill(setup)
    for turn in range(rounds):
        print(f"round {turn + 1} of {rounds}", file=sys.stderr)
        for scenario in scenarios:
            for setup in setups:
                with suspended(node for other in setups if other.spins and other is not setup for node in other.nodes):
                    sample = setup.load.run(setup, scenario)
                samples[setup.name][turn] |= {f"{scenario.name} us": sample.cpu_us, f"{scenario.name} k/s": sample.ops / 1000}
                samples[setup.name][turn][f"{scenario.name} busy"] = sample.generator_busy
        for setup in setups if latency_command else ():
            samples[setup.name][turn]["latency us"] = measure_latency(setup.port, latency_command)
    return take_medians(samples)


def take_medians(samples: dict[str, list[dict[str, float]]]) -> Table:
    return {name: {what: median(row[what] for row in rows) for what in rows[0]} for name, rows in samples.items()}


@contextmanager
def suspended(nodes: Iterable[Node]) -> Iterator[None]:
    with ExitStack() as stack:
        for node in nodes:
            stack.callback(node.send_signal, signal.SIGCONT)
            node.send_signal(signal.SIGSTOP)
        yield


def measure_latency(port: int, command: Sequence[str]) -> float:
    times = []
    with closing(Connection(port)) as connection:
        for _ in range(500):
            began = time.perf_counter()
            connection.call(*command)
            times.append(time.perf_counter() - began)
    return median(times) * 1e6


def publish(table: Table, kind: str, args: argparse.Namespace, **more: object) -> None:
    """Prints the table and saves it to a file, along with `more`."""
    print(" " * 36, *(f"{what:>12}" for what in next(iter(table.values()))))
    for name, row in table.items():
        print(f"{name:36}", *(f"{figure:12.2f}" for figure in row.values()))
    measured = {name: {what: figure for what, figure in row.items() if not isnan(figure)} for name, row in table.items()}
    result = {**origin(), "rounds": args.rounds, "results": measured, **more}
    print(f"raw result: {save(result, args.out, kind)}")
