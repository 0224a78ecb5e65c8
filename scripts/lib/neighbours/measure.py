"""Takes the measurements, each on a fresh server."""

import ssl
import tempfile
import time
from concurrent.futures import Executor, Future
from contextlib import ExitStack, closing
from pathlib import Path

from lib import peers
from lib.neighbours.clients import Clients
from lib.neighbours.report import Figures, allowance_mib
from lib.neighbours.scenarios import Scale, Scenario
from lib.neighbours.steady import Steady, cpu_seconds
from lib.node import Connection, Node, free_port, make_certificate

SETTINGS = {"maxclients": 15_000, "tcp-backlog": 4096}
RETURN_SECONDS = 15
SAMPLE_SECONDS = 0.5


def status_mib(node: Node, name: str) -> float:
    for line in Path(f"/proc/{node.process.pid}/status").read_text().splitlines():
        if line.startswith(f"{name}:"):
            return int(line.split()[1]) / 1024
    raise RuntimeError(f"the server has exited:\n{node.log_tail()}")


def start(stack: ExitStack, program: str, scenario: Scenario, cores: int) -> tuple[Node, Clients]:
    settings, context = {**SETTINGS, **scenario.settings}, None
    tls_port = free_port() + 10000  # the bus port, which a standalone server leaves free
    if scenario.tls:
        cert, key = make_certificate(stack.enter_context(tempfile.TemporaryDirectory()))
        settings |= {"tls-port": tls_port, "tls-cert-file": cert, "tls-key-file": key, "tls-auth-clients": "no"}
        context = ssl.create_default_context(cafile=cert)
        context.check_hostname = False
    node = stack.enter_context(peers.start(program, "neighbours", settings, cores))
    return node, Clients(tls_port if context else node.port, context)


def run_scenario(program: str, scenario: Scenario, scale: Scale, watchers: Executor) -> Future[Figures]:
    """Returns when the clients have left. One of `watchers` then waits for the memory to return, and stops the server."""
    with ExitStack() as stack:
        node, clients = start(stack, program, scenario, scale.cores)
        with clients:
            scenario.load(clients, scale)
        with closing(Steady(node)) as steady:
            Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")  # resets VmHWM
            before = status_mib(node, "VmRSS")
            with clients:
                scenario.disturb(clients, scale)
            deadline = time.monotonic() + RETURN_SECONDS
            time.sleep(0.3)  # cleaning up after the clients can also stall the server
            wall, cpu = steady.finish()

        def watch(server: ExitStack) -> Figures:
            with server:
                while (left := status_mib(node, "VmRSS") - before) > allowance_mib(scale.cores) and time.monotonic() < deadline:
                    time.sleep(0.1)
                return {"wait": wall, "cpu wait": cpu, "peak": max(0, status_mib(node, "VmHWM") - before), "left": max(0, left)}

        return watchers.submit(watch, stack.pop_all())


def cpu_us_per_call(node: Node, connection: Connection, command: str) -> float:
    """Returns the median of three samples of unpipelined calls, less what the idle server uses in the same time."""
    pid, samples = node.process.pid, []
    began, before = time.monotonic(), cpu_seconds(pid)
    time.sleep(SAMPLE_SECONDS)
    idle_share = (cpu_seconds(pid) - before) / (time.monotonic() - began)
    for _ in range(3):
        began, before, calls = time.monotonic(), cpu_seconds(pid), 0
        while (elapsed := time.monotonic() - began) < SAMPLE_SECONDS:
            connection.call(*command.split())
            calls += 1
        samples.append((cpu_seconds(pid) - before - idle_share * elapsed) / calls * 1e6)
    return sorted(samples)[1]


def run_discovery(program: str, count: int, cores: int) -> Future[Figures]:
    """Measures the commands that clients send when they reconnect, while `count` clients are connected."""
    settings = {**SETTINGS, "cluster-enabled": "yes"}
    with peers.start(program, "neighbours", settings, cores) as node, Clients(node.port) as clients:
        connection = clients.connect_many(count)[0]
        node.serve_all_slots()
        figures = {command: cpu_us_per_call(node, connection, command) for command in ("CLUSTER SLOTS", "INFO replication")}
    done: Future[Figures] = Future()
    done.set_result(figures)
    return done
