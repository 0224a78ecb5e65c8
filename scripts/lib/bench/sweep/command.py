"""Validates the options of `scripts/bench --sweep`, and runs its parts."""

import argparse
import ipaddress
import os
import shlex
import shutil
import socket
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from lib.bench.generators import Scenario
from lib.bench.record import origin, save
from lib.bench.sweep import latency, throughput
from lib.bench.sweep.hosts import Host, Placement, format_cpus, place
from lib.bench.sweep.testbed import LOOPBACK, Testbed, log
from lib.peers import find_valkey

PARTS = {"latency": latency.WORKLOADS, "throughput": throughput.WORKLOADS}


def check_address(text: str) -> None:
    advice = "give the IP address of this host that the load generator can reach"
    try:
        address = ipaddress.ip_address(text)
        if address.is_unspecified:
            raise ValueError("a wildcard would expose the servers on every network")
        with socket.socket(socket.AF_INET if address.version == 4 else socket.AF_INET6) as probe:
            probe.bind((text, 0))
    except (OSError, ValueError) as error:
        raise RuntimeError(f"--address {text}: {error}; {advice}") from error
    if not address.is_loopback:
        log(f"the servers accept clients on {text} without a password: use a trusted network")


def choose_workloads(part: str, only: Sequence[str]) -> dict[str, list[Scenario]]:
    """Returns the workloads of each part. `only` holds workload names or commands."""
    parts = {name: workloads for name, workloads in PARTS.items() if part in (name, "all")}
    names = {each: {each.name, each.name.split()[0]} for workloads in parts.values() for each in workloads}
    known = set[str]().union(*names.values())
    if unknown := {*only} - known:
        raise RuntimeError(f"--only {','.join(sorted(unknown))}: choose from {', '.join(sorted(known))}")
    return {name: [each for each in workloads if not only or names[each] & {*only}] for name, workloads in parts.items()}


def parse_peers(specs: Sequence[str]) -> dict[str, str]:
    """Parses each --server NAME=COMMAND. Programs become absolute paths, because each server starts in its own directory."""
    peers: dict[str, str] = {}
    for spec in specs:
        name, _, command = spec.partition("=")
        try:
            program, *arguments = shlex.split(command)
        except ValueError as error:
            raise RuntimeError(f"--server {spec}: expected NAME=COMMAND, with balanced quotes") from error
        if not name or name in peers or name.lower().partition(",")[0] in ("coreslot", "valkey"):
            raise RuntimeError(f"--server {spec}: give it a name that no other server has")
        if not (path := shutil.which(program)):
            raise RuntimeError(f"--server {name}: cannot run {program}; give its path")
        peers[name] = shlex.join([os.path.abspath(path), *arguments])
    return peers


def place_on(load_host: Host, args: argparse.Namespace) -> Placement:
    local = Host()
    remote = load_host.topology() if load_host.boot_id() != local.boot_id() else None
    return place(local.topology(), remote, args.server_cpus, args.load_cpus)


def run(args: argparse.Namespace, build_coreslot: Callable[[], str]) -> Path:
    """Runs the sweep and returns the path of the result file. The file is saved after each part, so that a later failure does
    not lose earlier results."""
    workloads, address = choose_workloads(args.sweep, args.only), args.address or LOOPBACK
    check_address(address)
    peers = parse_peers(args.server)
    load_host = Host(args.load_prefix or "")
    placement = place_on(load_host, args)
    log(f"server CPUs {format_cpus(placement.server_cpus)}; load generator CPUs {format_cpus(placement.load_cpus)}")
    # The paths must be absolute, because each server starts in its own directory.
    valkey, coreslot = find_valkey(), shlex.quote(os.path.abspath(str(shutil.which(build_coreslot()))))
    kind = "sweep" if args.sweep == "all" else f"sweep-{args.sweep}"
    with load_host.temporary_directory() as directory:
        testbed = Testbed(coreslot, valkey, address, load_host, directory, placement, args.keys, args.size, peers)
        if placement.shares_with_generator(placement.server_cpus):
            testbed.warn(
                "the servers and the generator share CPUs; use disjoint --server-cpus and --load-cpus, or --load-prefix"
            )
        memtier = throughput.find_memtier(testbed) if workloads.get("throughput") else None
        testbed.build_generator()
        result: dict[str, Any] = {**origin(), "kind": "sweep", "keys": args.keys, "value_bytes": args.size}
        result |= {"placement": vars(placement), "versions": testbed.versions, "warnings": testbed.warnings}
        if chosen := workloads.get("latency"):
            result["latency"] = latency.measure(testbed, chosen, args.rounds or 5, args.seconds or 1)
            path = save(result, args.out, kind)
        if chosen := workloads.get("throughput"):
            counts = sorted({*map(int, args.cores or ())})
            plan = throughput.Plan(memtier, chosen, args.rounds or 3, args.seconds or 3, args.replicas)
            result["throughput"] = throughput.measure(testbed, plan, counts)
            path = save(result, args.out, kind)
    return path
