"""The benchmark suites that measure CPU cost and throughput under load."""

import os
import resource
import selectors
import ssl
import tempfile
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

from lib.bench import scenarios
from lib.bench.contest import OWN, Contest
from lib.bench.generators import SCENARIOS
from lib.cluster import fields
from lib.node import Connection, Node, make_certificate


def fill(contest: Contest, nodes: Sequence[Node]) -> None:
    for node in nodes:
        contest.generator.fill(node)
        if node.name != "floor" and (found := node.call("DBSIZE")) < contest.generator.keys * 0.9:
            raise RuntimeError(f"{node.name} holds {found:,} keys after {contest.generator.keys:,} were written")


def measure_strings(contest: Contest) -> None:
    has_floor = contest.cores == 1 and not contest.generator.cluster
    with contest.start_all(names=list(contest.programs) if has_floor else ()) as nodes:
        fill(contest, nodes)
        for scenario in contest.choose(SCENARIOS):
            contest.compete("strings", nodes, scenario)


@contextmanager
def subscribe(nodes: Sequence[Node]) -> Iterator[None]:
    """Connects subscribers to each server. They discard the messages that they receive."""
    stopping = threading.Event()

    def drain() -> None:
        while not stopping.is_set():
            for key, _ in waiting.select(0.1):
                key.data.recv(1 << 20)

    with ExitStack() as stack:
        waiting = stack.enter_context(selectors.DefaultSelector())
        for node in [*nodes] * scenarios.SUBSCRIBERS:
            connection = stack.enter_context(closing(Connection(node.port)))
            connection.call("SUBSCRIBE", scenarios.CHANNEL)
            waiting.register(connection.socket, selectors.EVENT_READ, connection.socket)
        thread = threading.Thread(target=drain)
        thread.start()
        stack.callback(thread.join)
        stack.callback(stopping.set)
        yield


def measure_types(contest: Contest) -> None:
    with contest.start_all(names=contest.list_main_servers()) as nodes:
        for node in nodes:
            node.call("FUNCTION", "LOAD", scenarios.LIBRARY)
        for scenario in contest.choose(scenarios.TYPE_SCENARIOS):
            with subscribe(nodes if scenario.name.startswith("PUBLISH") else ()):
                contest.compete("types", nodes, scenario)


def measure_values(contest: Contest) -> None:
    max_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    with contest.start_all(["--maxclients", "11000"], contest.list_main_servers()) as nodes:
        fill(contest, nodes)
        for scenario in contest.choose(scenarios.VALUE_SCENARIOS):
            contest.compete("values", nodes, scenario)


def measure_cross_core(contest: Contest) -> None:
    """Compares four data cores with one thread of each peer. Nothing is pinned, so that two CPUs are enough."""
    with ExitStack() as stack:
        nodes = [stack.enter_context(replace(contest, cores=4).start(OWN, ["--pin-cores", "no"], pinned=False))]
        for name in contest.list_main_servers()[1:]:
            nodes.append(stack.enter_context(replace(contest, cores=1).start(name, pinned=False)))
        for scenario in contest.choose(scenarios.CROSS_CORE_SCENARIOS):
            contest.compete("cross-core", nodes, scenario)


def measure_durability(contest: Contest) -> None:
    # Disable automatic rewrites, which would slow down some rounds and not others.
    with contest.start_all(["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]) as nodes:
        for scenario in contest.choose(scenarios.DURABLE_SCENARIOS):
            for policy in ("everysec", "always"):
                for node in nodes:
                    node.call("CONFIG", "SET", "appendfsync", policy)
                contest.compete("durability", nodes, replace(scenario, name=f"{scenario.name} {policy}"))


class TlsPort:
    """Wraps a node so that `port` is its TLS port."""

    def __init__(self, node: Node) -> None:
        self.node, self.port = node, node.port + 1

    def __getattr__(self, name: str) -> Any:
        return getattr(self.node, name)


def make_tls_options(folder: str) -> list[str]:
    certificate, key = make_certificate(folder)
    return ["--tls-port", "{next_port}", "--tls-cert-file", certificate, "--tls-key-file", key, "--tls-auth-clients", "no"]


def measure_long_reply(node: Node) -> float:
    """Returns the CPU time, in microseconds, of the longest event loop iteration while sending a 100 MB reply."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    node.call("SETRANGE", "long", 100_000_000, "x")
    node.call("CONFIG", "SET", "latency-monitor-threshold", 1000)
    with closing(Connection(TlsPort(node).port, wrap=context.wrap_socket)) as connection:
        connection.call("PING")
        node.call("CONFIG", "RESETSTAT")
        connection.call("GET", "long")
    return float(fields(node.call("INFO", "coreslot"))["longest_turn_cpu_usec"])


@contextmanager
def use_x25519(folder: str) -> Iterator[None]:
    """Gives all programs the same key exchange. The system's OpenSSL configuration, which not all of them read, may differ."""
    path = Path(folder) / "openssl.cnf"
    path.write_text("openssl_conf = init\n[init]\nssl_conf = ssl\n[ssl]\nsystem_default = tls\n[tls]\nGroups = X25519\n")
    with patch.dict(os.environ, OPENSSL_CONF=str(path)):
        yield


def measure_tls(contest: Contest) -> None:
    with tempfile.TemporaryDirectory() as folder, use_x25519(folder), contest.start_all(make_tls_options(folder)) as nodes:
        fill(contest, nodes)
        for scenario in contest.choose(scenarios.make_tls_scenarios()):
            contest.compete("tls", nodes, scenario, TlsPort)
        for _ in range(0 if contest.only else contest.rounds):
            contest.record("tls", "longest turn in a reply of 100 MB by TLS, us", OWN, measure_long_reply(nodes[0]))
