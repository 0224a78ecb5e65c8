"""The commands that the report runs. Each saves one JSON file in the folder of its `--out`, and can be run by hand."""

import argparse
import shlex
from collections.abc import Sequence
from dataclasses import dataclass

from lib.bench.sweep.command import place_on
from lib.bench.sweep.hosts import Host, format_cpus, physical_first
from lib.bench.sweep.throughput import default_core_counts
from lib.bench.tables import plural

# Stands for Valkey's command line, so that results contain no local path.
VALKEY = "$VALKEY"
ALL_CORES = "all cores"
PIPELINED = ("INCR", "MGET_10", "LPUSH", "HSET", "SADD", "ZADD", "XADD", "MULTI_10", "EVAL", "SET_10KB", "TLS_GET")
COMMANDS = (*(f"{name} P16" for name in PIPELINED), "GET_1MB P1", "SET_1MB P1", "TLS_SET P1", "TLS_handshake")
REQUESTS = "SET P16,GET P16,SET P1,SET alone,script P1,PUBLISH P16,eviction P16"


@dataclass(frozen=True)
class Step:
    """The unit that a resumed run skips. `minutes` is an estimate, and `needs` names programs that are also Debian packages."""

    name: str
    part: str
    minutes: float
    command: Sequence[str]
    needs: Sequence[str] = ()


def pass_on(args: argparse.Namespace, *names: str) -> list[str]:
    """Returns those of the named options that the user gave."""
    words = []
    for name in names:
        if value := getattr(args, name):
            words += [f"--{name.replace('_', '-')}", str(value)]
    return words


def plan_sweeps(args: argparse.Namespace, rounds: int) -> list[Step]:
    placement = place_on(Host(args.load_prefix or ""), args)
    cpus = len(placement.server_cpus)
    # Many cores need longer, because opening their connections is part of each run.
    seconds = args.seconds or (0.2 if args.quick else 1 if cpus < 4 else 3)
    common = ["--no-draw", "--rounds", str(rounds), *pass_on(args, "keys", "size", "load_prefix", "address", "load_cpus")]
    sweep = ["scripts/bench", "--sweep", "throughput", *common, "--seconds", str(seconds)]
    peers = [word for spec in args.server for word in ("--server", spec)]
    per_run = (seconds + 0.4) / 60
    variants = {
        "throughput": (peers, 4 * (4 + len(args.server)), cpus),
        "replicated": (["--replicas", "--only", "SET"], 2 * 3 * 1.5, max(1, cpus // 2)),
    }
    # A local generator takes half of the machine. One more point gives the servers every core, shared with the generator.
    topology = Host().topology()
    every = [core[0] for core in topology] if len(topology) > cpus else physical_first(topology)
    is_default = placement.same_machine and not (args.cores or args.server_cpus or args.load_cpus) and len(every) > cpus
    steps = []
    for part, (options, runs, most) in variants.items():
        minutes = runs * rounds * per_run + 0.1
        for count in sorted({*map(int, args.cores or default_core_counts(most))}):
            command = [*sweep, *options, "--cores", str(count), *pass_on(args, "server_cpus")]
            steps.append(Step(f"{part}, {plural(count, 'core')}", part, minutes, command))
        if is_default:
            everything = ["--cores", str(len(every)), "--server-cpus", format_cpus(every)]
            steps.append(Step(f"{part}, {ALL_CORES}", part, minutes, [*sweep, *options, *everything]))
    latency = ["scripts/bench", "--sweep", "latency", *common, "--seconds", str(args.seconds or (0.05 if args.quick else 0.5))]
    return [*steps, Step("latency", "latency", 0.7 * rounds, [*latency, *pass_on(args, "server_cpus")])]


def plan(args: argparse.Namespace) -> list[Step]:
    rounds = args.rounds or (1 if args.quick else 3)

    def step(name: str, part: str, minutes: float, line: str, *needs: str) -> Step:
        """`minutes` is per round if the command has rounds."""
        command = shlex.split(line.replace("ROUNDS", f"--rounds {rounds}"))
        return Step(name, part, minutes * (rounds if "ROUNDS" in line else 1), command, needs)

    suite = "scripts/bench --no-draw --suite"
    measure = "scripts/measure"
    return [
        *plan_sweeps(args, rounds),
        step("production", "production", 0.4, f"{measure}/production ROUNDS --only '{REQUESTS}'"),
        step("job queues", "production", 0.3, f"{measure}/production ROUNDS --only BullMQ,Celery"),
        step("offered load", "offered-load", 0.9, f"{measure}/offered-load ROUNDS --seconds 1"),
        step("commands", "commands", 0.4, f"{suite} types,values,tls ROUNDS --only '{','.join(COMMANDS)}'", "openssl"),
        step("cross-core", "cross-core", 0.3, f"{suite} cross-core ROUNDS"),
        step("documents", "documents", 0.2, f"{measure}/documents ROUNDS"),
        step("vectors", "vectors", 12, "scripts/lib/bench/vectors.py"),
        step("policies", "durability", 0.2, f"{measure}/policies ROUNDS"),
        step("proxy", "proxy", 0.1, f"{measure}/proxy ROUNDS"),
        step("instructions", "instructions", 3, f"{measure}/curve --cores 1 4 16 64", "valgrind"),
        step("memory", "memory", 1.2, f"{suite} memory"),
        step("shapes", "shapes", 5, f"{measure}/shapes"),
        step("churn", "churn", 0.8, f"{measure}/rss churn --servers 1,Valkey,Redis"),
        step("loading", "loading", 1.5, f"{suite} loading"),
        step("snapshots", "snapshots", 0.7, f"{measure}/snapshots --seconds 4 --only '^(hashes|sorted sets|queues)$'"),
        step("crash", "failover", 0.6, f"{measure}/failover-time --kills {rounds} --valkey {VALKEY}"),
        step("freeze", "failover", 1, f"{measure}/failover-time --stop --kills 1 --valkey {VALKEY}"),
        step("migration", "migration", 1, f"{measure}/moves --brief --rounds 1"),
        step("nodes", "nodes", 0.7, f"{measure}/many-nodes --primaries 25 --replicas 25 --seconds 15"),
        step("Valkey's nodes", "nodes", 1, f"{measure}/many-nodes --primaries 25 --replicas 25 --seconds 15 --valkey {VALKEY}"),
        step("example", "example", 0.3, f"{measure}/example"),
    ]
