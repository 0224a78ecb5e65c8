"""Runs each specification of the package redis-benchmarks-specification on coreslot, Valkey 9.1 and Redis 8.8.

A ratio is coreslot's CPU per request over that of the better peer. A peer counts only if it did the same work: no errors,
equally many empty replies, and replies of similar size. A benchmark of almost only misses does not count.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from statistics import geometric_mean, median

from lib import peers
from lib.bench.contest import OWN, Contest
from lib.bench.specs.run import Server, measure, objection, send_to_all
from lib.bench.specs.workload import Spec, Workload, encode, setup, shrink
from lib.node import require, target_dir

PACKAGE = "redis-benchmarks-specification==0.3.47"
MAX_KEYS, MAX_CONNECTIONS = 100_000, 50
# The CPU time per server and round, for each second of --seconds.
CPU_SHARE = 0.5


class SkippedError(Exception):
    """A benchmark needs something that this suite lacks, or the servers did different work."""


@dataclass(frozen=True)
class Benchmark:
    name: str
    spec: Spec

    @property
    def group(self) -> str:
        return str(self.spec["tested-groups"][0])


def find_benchmarks(contest: Contest) -> Iterator[Benchmark]:
    """Installs the package if needed. Only its YAML files are used."""
    folder = target_dir() / PACKAGE.replace("==", "-")
    if not folder.exists():
        flags = ["--quiet", "--no-deps", "--no-compile", "--only-binary=:all:", "--root-user-action=ignore"]
        subprocess.run([sys.executable, "-m", "pip", "install", *flags, f"--target={folder}", PACKAGE], check=True)
    yaml = require("yaml", "pyyaml")
    for path in sorted(folder.rglob("memtier_benchmark-*.yml")):
        name = path.stem.removeprefix("memtier_benchmark-")
        if not contest.only or any(word in name for word in contest.only):
            yield Benchmark(name, yaml.load(path.read_text(), getattr(yaml, "CBaseLoader", yaml.BaseLoader)))


@contextmanager
def sharing_cpus(count: int) -> Iterator[None]:
    """Puts this process and its servers on the same CPUs, where they do not preempt each other. A server thus finds many
    connections ready at once, as it does when saturated."""
    cpus = os.sched_getaffinity(0)
    os.sched_setaffinity(0, sorted(cpus)[-count:])
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    try:
        yield
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
        os.sched_setaffinity(0, cpus)


def run_once(contest: Contest, benchmark: Benchmark) -> float:
    spec = benchmark.spec
    database, client = spec.get("dbconfig", {}), spec.get("clientconfig", {})
    if client.get("tool") != "memtier_benchmark":
        raise SkippedError("needs other or several load generators")
    if "dataset" in database:
        raise SkippedError("needs a downloaded data set")
    if "wait_for_bgsave" in database or re.search("cluster|replicas", spec["redis-topologies"][0]):
        raise SkippedError("needs a cluster, a replica or a background save")
    load = Workload(client["arguments"])
    preload = Workload(database["preload_tool"]["arguments"]) if "preload_tool" in database else None
    divisor = shrink(preload, load, MAX_KEYS)
    with ExitStack() as stack:
        servers = []
        for program in (contest.programs[OWN], peers.valkey(), peers.redis()):
            node = stack.enter_context(peers.start(program, "specs", {"enable-debug-command": "yes"}, contest.cores))
            servers.append(Server(node, min(load.clients, MAX_CONNECTIONS)))
        send_to_all(servers, setup(database, preload, divisor))
        if b"NOFLUSH" in load.commands[0].words:  # measures a load into an empty server
            send_to_all(servers, [encode("SAVE"), encode("FLUSHALL", "SYNC")])
        measure(servers, load, CPU_SHARE * contest.generator.seconds)
    ours, *others = (server.tally for server in servers)
    reason, cpu_seconds = min((objection(ours, peer), peer.cpu_seconds) for peer in others)
    # A script may return nothing.
    if reason or (ours.misses > 0.95 * ours.requests and benchmark.group != "scripting"):
        raise SkippedError(reason or "almost only misses")
    return ours.cpu_seconds / cpu_seconds


def measure_specs(contest: Contest) -> None:
    ratios: dict[str, list[float]] = {}
    benchmarks = list(find_benchmarks(contest))
    with sharing_cpus(contest.cores):
        for number, benchmark in enumerate(benchmarks, 1):
            print(f"[{number}/{len(benchmarks)}] ", end="", file=sys.stderr)
            try:
                ratio = median(run_once(contest, benchmark) for _ in range(contest.rounds))
            except SkippedError as reason:
                print(f"specs: {benchmark.name}: skipped: {reason}", file=sys.stderr)
                continue
            contest.record("specs", benchmark.name, OWN, ratio)
            for group in (benchmark.group, "all"):
                ratios.setdefault(group, []).append(ratio)
    for group, figures in sorted(ratios.items()):
        contest.record("specs", f"geometric mean of {group} ({len(figures)})", OWN, geometric_mean(figures))
