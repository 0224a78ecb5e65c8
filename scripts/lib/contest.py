"""Setups that take turns under one load, so that a drift of the machine hits all alike."""

import argparse
import json
import signal
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from math import isnan
from pathlib import Path
from statistics import median
from typing import TypeVar

from lib.load import Generator, Sample, Scenario, split_cpus
from lib.node import Connection, Node, end_on_sigterm
from lib.record import RESULTS, origin

# Half of the CPUs each, as in scripts/bench.
SERVER_CPUS, LOAD_CPUS = split_cpus(None, None)

# Figures by setup, then by what they are.
Table = dict[str, dict[str, float]]
Server = TypeVar("Server")


@dataclass(frozen=True)
class Setup:
    """Where clients connect, and whose CPU time counts."""

    name: str
    port: int
    nodes: Sequence[Node]
    load: Generator
    # Whether its threads go on spinning after a load, at the cost of the next setup: it is stopped while others are measured.
    spins: bool = False

    def signal_if_spinning(self, number: signal.Signals) -> None:
        for node in self.nodes if self.spins else ():
            node.process.send_signal(number)

    def cpu_seconds(self) -> float:
        return sum(node.cpu_seconds() for node in self.nodes)


def make_parser(description: str | None) -> argparse.ArgumentParser:
    """Returns the options that all contests have."""
    end_on_sigterm()
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5, help="turns that each setup gets (%(default)s)")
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


def compete(setups: Sequence[Setup], scenarios: Sequence[Scenario], rounds: int, lone: Sequence[str] = ()) -> Table:
    """Returns the medians of CPU and throughput, and of the latency of a client that is alone with the command `lone`."""
    samples: dict[str, list[dict[str, float]]] = {setup.name: [{} for _ in range(rounds)] for setup in setups}
    for setup in setups:
        setup.load.fill(setup)
    for turn in range(rounds):
        print(f"round {turn + 1} of {rounds}", file=sys.stderr)
        for scenario in scenarios:
            for setup in setups:
                sample = run_alone(setup, setups, scenario)
                samples[setup.name][turn] |= {f"{scenario.name} us": sample.cpu_us, f"{scenario.name} k/s": sample.ops / 1000}
        for setup in setups if lone else ():
            samples[setup.name][turn]["latency us"] = measure_latency(setup.port, lone)
    return take_medians(samples)


def take_medians(samples: dict[str, list[dict[str, float]]]) -> Table:
    return {name: {what: median(row[what] for row in rows) for what in rows[0]} for name, rows in samples.items()}


def run_alone(setup: Setup, setups: Sequence[Setup], scenario: Scenario) -> Sample:
    with ExitStack() as stack:
        for other in setups:
            if other is not setup:
                other.signal_if_spinning(signal.SIGSTOP)
                stack.callback(other.signal_if_spinning, signal.SIGCONT)
        return setup.load.run(setup, scenario)


def measure_latency(port: int, command: Sequence[str]) -> float:
    times = []
    with closing(Connection(port)) as connection:
        for _ in range(500):
            began = time.perf_counter()
            connection.call(*command)
            times.append(time.perf_counter() - began)
    return median(times) * 1e6


def publish(table: Table, kind: str, args: argparse.Namespace) -> None:
    """Prints the table, and leaves it in a file."""
    print(" " * 36, *(f"{what:>12}" for what in next(iter(table.values()))))
    for name, row in table.items():
        print(f"{name:36}", *(f"{figure:12.2f}" for figure in row.values()))
    measured = {name: {what: figure for what, figure in row.items() if not isnan(figure)} for name, row in table.items()}
    result = {**origin(), "rounds": args.rounds, "results": measured}
    args.out.mkdir(parents=True, exist_ok=True)
    path = args.out / f"{result['date']}-{result['commit']}-{kind}.json"
    path.write_text(json.dumps(result, indent=1) + "\n")
    print(f"raw result: {path}")
