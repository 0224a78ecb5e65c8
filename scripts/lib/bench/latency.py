"""Measures client latency during a server's background work, on a machine with few CPUs."""

import os
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import cycle
from pathlib import Path

from lib.node import Connection, Node

THINK_SECONDS = 0.0001
CPUS = sorted(os.sched_getaffinity(0))


class Client:
    """Cycles through its commands, one at a time. Drops any command that gets a MOVED reply."""

    def __init__(self, node: Node, commands: Sequence[Sequence[str]]) -> None:
        self.connection, self.commands, self.times = Connection(node.port), list(commands), list[float]()
        self.turns = cycle(self.commands)

    def work(self, seconds: float) -> None:
        end = time.perf_counter() + seconds
        while (began := time.perf_counter()) < end:
            command = next(self.turns)
            try:
                self.connection.call(*command)
            except RuntimeError as error:
                if not str(error).startswith("MOVED"):
                    raise
                self.commands.remove(command)
                self.turns = cycle(self.commands)
            self.times.append(time.perf_counter() - began)
            time.sleep(THINK_SECONDS)

    def take_times(self) -> list[float]:
        times, self.times = self.times, []
        return times


def find_p999_us(times: Sequence[float]) -> float:
    return sorted(times)[len(times) * 999 // 1000] * 1e6


def can_isolate() -> bool:
    return os.geteuid() == 0 and len(CPUS) > 1


def list_threads(node: Node) -> dict[int, str]:
    return {int(task.name): (task / "comm").read_text() for task in Path(f"/proc/{node.process.pid}/task").iterdir()}


@contextmanager
def isolate(server: Node, others: Sequence[Node] = ()) -> Iterator[None]:
    """Pins this process and the client-serving threads of `server` to the first CPU, and the nodes' other threads to the
    remaining CPUs. This process gets real-time priority, so that it never waits for the CPU, like a remote client."""
    first, *rest = CPUS
    threads = list_threads(server)
    serving = [thread for thread, name in threads.items() if name.startswith("data")] or [server.process.pid]
    for node in (server, *others):
        for thread in list_threads(node):
            os.sched_setaffinity(thread, [first] if thread in serving else rest)
    os.sched_setaffinity(0, [first])
    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    try:
        yield
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
        os.sched_setaffinity(0, CPUS)


@contextmanager
def keep_cpus_busy() -> Iterator[None]:
    """Spins on two CPUs at idle priority, for up to a minute. This is a control experiment: it shows how much latency the
    hypervisor adds when the guest's CPUs are busy."""
    with ExitStack() as stack:
        for cpu in CPUS[:2]:
            spin = ["chrt", "--idle", "0", "taskset", "-c", str(cpu), "bash", "-c", "while ((SECONDS < 60)); do :; done"]
            stack.callback(stack.enter_context(subprocess.Popen(spin)).kill)
        yield
