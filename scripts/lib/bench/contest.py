"""The servers of a run of `scripts/bench`, and what was measured of them."""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from lib.bench import profile
from lib.cluster import fields
from lib.load import Generator, Scenario
from lib.node import Node, free_port, node_command, peer_command

OWN = "coreslot"
Row = dict[str, Any]


@dataclass
class Contest:
    """`programs`: command lines by name. `only`: names of the scenarios that are wanted; none: all.

    `profiles`: whether this project's node, which is always the first, gets one more round under perf."""

    programs: dict[str, str]
    generator: Generator
    server_cpus: list[int] | None
    rounds: int
    only: Sequence[str] = ()
    profiles: bool = False
    cores: int = 1
    # CPU and throughput under loads, and all other figures.
    results: list[Row] = field(default_factory=list)
    figures: list[Row] = field(default_factory=list)

    def start(self, name: str, extra: Sequence[str] = (), files: Path | None = None, pinned: bool = True) -> Node:
        """Starts one server, whose name becomes what it calls itself. A peer gets an I/O thread for each core."""
        port, cluster, program = free_port(following=self.cores + 1), self.generator.cluster, self.programs[name]
        extra = [word.format(next_port=port + 1) for word in extra]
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

    def list_rivals(self) -> list[str]:
        """Returns the servers without redis-server where Valkey is the ruler: for suites of many rows."""
        return [name for name in self.list_servers() if name != "redis-server" or "valkey-server" not in self.programs]

    def choose(self, scenarios: Sequence[Scenario]) -> list[Scenario]:
        """Returns those that are wanted, by their names with or without the pipeline, and can be sent."""
        wanted = [each for each in scenarios if not self.only or {each.name, each.name.split()[0]} & {*self.only}]
        if lacking := [each.name for each in wanted if each.needs_memtier() and not self.generator.memtier]:
            print(f"bench: left out for lack of memtier_benchmark: {', '.join(lacking)}", file=sys.stderr)
        return [each for each in wanted if each.name not in lacking]

    def compete(
        self, suite: str, nodes: Sequence[Node], scenario: Scenario, reach: Callable[[Node], Any] = lambda node: node
    ) -> None:
        """Has the servers take turns under one load."""
        samples: dict[str, list[Row]] = {node.name: [] for node in nodes}
        for _ in range(self.rounds):
            for node in nodes:
                samples[node.name].append(self.generator.run(reach(node), scenario).as_json())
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

    def note(self, suite: str, what: str, server: str, figure: float) -> None:
        """Keeps one round's figure."""
        print(f"{suite}: {what:40s} {server:14s} {figure:.2f}", file=sys.stderr)
        self.figures.append({"suite": suite, "what": what, "server": server, "figure": figure})
