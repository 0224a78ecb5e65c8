"""The servers and the load generator that both parts of the sweep use."""

import json
import os
import shlex
import signal
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path

from lib.bench.generators import Scenario
from lib.bench.sweep.hosts import Host, Placement, format_cpus
from lib.cluster import fields, slot_of
from lib.node import START_SECONDS, Connection, Node, bulks, free_port, node_command, peer_command

LOOPBACK = "127.0.0.1"
CONNECTIONS = 50
FILL_BATCH_BYTES = 200_000
# Above this CPU utilization, the load generator probably limits the throughput.
GENERATOR_LIMIT = 0.9

# Port, first slot and last slot.
Ranges = Sequence[tuple[int, int, int]]


def log(message: str) -> None:
    print(f"bench: {message}", file=sys.stderr, flush=True)


class Peer(Node):
    """A server in its own process group, so that signals reach it behind a wrapper script too."""

    def __init__(self, command: list[str], port: int, cpus: list[int]) -> None:
        super().__init__(["setsid", *command], port, cpus, "peer")

    def send_signal(self, number: int) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)
        super().kill()


@dataclass
class Testbed:
    """Starts the servers and runs the load generator. `coreslot` and `valkey` are command lines. `directory` is on `load_host`,
    which reaches the servers at `address`."""

    coreslot: str
    valkey: str
    address: str
    load_host: Host
    directory: str
    placement: Placement
    keys: int
    value_bytes: int
    # The command lines of further servers, by name.
    peers: dict[str, str] = field(default_factory=dict)
    versions: dict[str, str] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)

    def warn(self, message: str) -> None:
        if message not in self.warnings:
            log(f"warning: {message}")
            self.warnings.append(message)

    def start_coreslot(self, cpus: list[int], extra: Sequence[str], cluster: bool = False, core_ports: bool = False) -> Node:
        """Starts one data core per CPU. The bus thread and the background threads share those CPUs."""
        port = free_port(following=len(cpus))
        # Force pinning: by default, a node does not pin its cores to CPUs that another node has claimed, even an idle node.
        extra = [*self._network_options(cluster), "--pin-cores", "yes", *extra]
        command = node_command(self.coreslot, port, len(cpus), cluster, port + 1 if core_ports else None, extra)
        return Node(command, port, cpus, "coreslot")

    def start_valkey(self, cpus: list[int], extra: Sequence[str], cluster: bool = False) -> Node:
        """Starts one I/O thread per CPU, including the main thread."""
        port = free_port()
        extra = [*self._network_options(cluster), "--io-threads", str(len(cpus)), *extra]
        return Node(peer_command(self.valkey, port, cluster, extra), port, cpus, "valkey")

    def start_peer(self, name: str, template: str, cpus: list[int]) -> Node:
        """Starts a server of `--server`. Only its port is added, because it may not know Redis's options."""
        port = free_port()
        command = shlex.split(template) + ["--port", str(port)] * ("{port}" not in template)
        for placeholder, value in {"{port}": port, "{cores}": len(cpus), "{address}": self.address}.items():
            command = [word.replace(placeholder, str(value)) for word in command]
        try:
            return Peer(command, port, cpus)
        except RuntimeError as error:
            advice = f"it must stay in the foreground, and answer on 127.0.0.1 within {START_SECONDS} s"
            raise RuntimeError(f"--server {name}: {advice}\n{error}") from error

    def _network_options(self, cluster: bool) -> list[str]:
        exposed = [] if self.address == LOOPBACK else [self.address, "--protected-mode", "no"]
        return ["--bind", LOOPBACK, *exposed] + ["--cluster-announce-ip", self.address] * cluster

    def record_version(self, node: Node, name: str = "") -> None:
        info = fields(node.call("INFO"))
        version = info.get(f"{(name or node.name).lower()}_version")
        self.versions[name or node.name] = version or f"(Redis {info.get('redis_version', 'unknown')})"

    def fill(self, ranges: Ranges) -> None:
        """Writes every key that a load generator can request."""
        owners = {slot: port for port, first, last in ranges for slot in range(first, last + 1)}
        template = b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n" + bulks([b"x" * self.value_bytes])
        keys, step = dict[int, list[str]](), 1 + FILL_BATCH_BYTES // len(template)
        for key in (f"memtier-{number}" for number in range(self.keys + 1)):
            keys.setdefault(owners[slot_of(key)], []).append(key)
        for port, names in keys.items():
            with closing(Connection(port)) as connection:
                for first in range(0, len(names), step):
                    batch = [template % (len(name), name.encode()) for name in names[first : first + step]]
                    if errors := {*connection.exchange(b"".join(batch), len(batch))} - {"OK"}:
                        raise RuntimeError(f"cannot write the keys to port {port}: {errors.pop()}")

    def build_generator(self) -> None:
        source = Path(__file__).with_name("generator.c").read_text()
        script = f"cd {shlex.quote(self.directory)}\ncc -O2 -pthread -o generator -x c - -lm <<'SOURCE'\n{source}SOURCE"
        self.load_host.shell(script, "cannot build the load generator: run `apt-get install gcc libc6-dev` on its host")

    def run_load(self, command: Sequence[object], cpus: list[int], seconds: float, suffix: str = "") -> str:
        """Runs `command` in the generator's directory. `suffix` is shell text that follows it."""
        pinned = shlex.join(["taskset", "-c", format_cpus(cpus), *map(str, command)])
        script = f'cd {shlex.quote(self.directory)}\nulimit -n "$(ulimit -Hn)"\n{pinned} {suffix}'
        return self.load_host.shell(script, timeout=seconds + 120)

    def generate(
        self, ranges: Ranges, scenario: Scenario, cpus: list[int], seconds: float, rate: int = 0, yields: bool = False
    ) -> dict[str, float]:
        """Runs generator.c with one thread per CPU: in an open loop at `rate`, or else at saturation."""
        command: list[object] = ["./generator", self.address, "set" if scenario.write else "get", self.keys, self.value_bytes]
        command += [len(cpus), scenario.clients, scenario.pipeline, rate, seconds, "yield" if yields else "spin"]
        command += [f"{port}:{first}:{last}" for port, first, last in ranges]
        return dict(json.loads(self.run_load(command, cpus, seconds).splitlines()[-1]))
