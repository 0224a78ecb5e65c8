"""The load generators of `bench`: memtier_benchmark where it is installed, else redis-benchmark.

Each run produces a `Sample`: the request count, the client latencies and the server's CPU time.
Throughput is the request count divided by the requested duration. memtier_benchmark's own `Ops/sec` uses a duration that can be
off by up to a second, which distorts short runs. The duration of a fixed count comes from its latencies (Little's law).
"""

import csv
import io
import json
import os
import re
import resource
import shlex
import shutil
import subprocess
import tempfile
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

from lib.bench.sweep.hosts import Host, place

# The result of a run: request count, duration in seconds, latencies (p50, p99, p99.9) and error count.
Timed = tuple[int, float, list[float | None], int]

# redis-benchmark gets each value as an argument, which Linux limits to 128 KiB.
MAX_ARGUMENT_BYTES = 131_071

HOW_TO_GET_MEMTIER = """memtier_benchmark is not installed. Without it, redis-benchmark or a built-in generator is used,
  and some workloads are left out. To install it, follow https://github.com/redis/memtier_benchmark.
  Then put it on PATH, or set MEMTIER=/path/to/memtier_benchmark"""


def find_memtier() -> str | None:
    return os.environ.get("MEMTIER") or shutil.which("memtier_benchmark")


def split_cpus(text_server: str | None, text_load: str | None) -> tuple[list[int], list[int]]:
    """Returns the CPUs for the servers and for the load generator: half of the physical cores each. A single CPU is shared."""
    placement = place(Host().topology(), None, text_server, text_load)
    return placement.server_cpus, placement.load_cpus


@dataclass(frozen=True)
class Scenario:
    """The workload of one run."""

    name: str
    write: bool
    pipeline: int
    clients: int
    # Commands that each client sends in turn, with memtier_benchmark's __key__ and __data__. If empty, GET or SET.
    commands: tuple[str, ...] = ()
    # A Lua script that creates the data before each run. ARGV[1] is the number of requests, and `number(n)` formats n as the
    # load generator does in key names.
    before: str = ""
    # If set, a run sends `rate` times the configured number of seconds in requests. If None, it is limited by time instead.
    rate: int | None = None
    # Overrides for the generator's defaults.
    keys: int | None = None
    size: int | None = None
    prefix: str = "memtier-"
    # Extra arguments for memtier_benchmark.
    options: tuple[str, ...] = ()
    # The target CPU cost, as a fraction of Valkey's.
    goal: float | None = None

    def needs_memtier(self) -> bool:
        return bool(self.options) or len(self.commands) > 1 or (self.write and (self.size or 0) > MAX_ARGUMENT_BYTES)


SCENARIOS = [
    Scenario(f"{'SET' if write else 'GET'} P{pipeline}", write, pipeline, clients, goal=goal)
    for pipeline, clients, goals in ((1, 50, (0.65, 0.58)), (16, 20, (0.45, 0.35)), (100, 10, (0.40, 0.27)))
    for write, goal in zip((False, True), goals, strict=True)
]


@dataclass
class Sample:
    """The result of one run. Latencies are in milliseconds, or None if the load generator does not report them."""

    requests: int
    seconds: float
    ops: float
    cpu_us: float
    p50: float | None
    p99: float | None
    p999: float | None
    errors: int = 0
    # The load generator's CPU time, as a fraction of what its threads could use.
    generator_busy: float = 0

    def as_json(self) -> dict[str, Any]:
        return asdict(self)


def memtier_command(program: str, address: str, port: int, scenario: Scenario, threads: int, keys: int, size: int) -> list[str]:
    command = [program, "-s", address, "-p", str(port), "-t", str(threads)]
    command += ["-c", str(scenario.clients // threads), "--pipeline", str(scenario.pipeline), "--hide-histogram"]
    command += ["--key-prefix", scenario.prefix, "--key-maximum", str(scenario.keys or keys)]
    command += [] if "--data-size-list" in scenario.options else ["-d", str(scenario.size or size)]
    for line in scenario.commands:
        # Related commands must use the same key, so each client walks its own key range sequentially.
        pattern = "P" if len(scenario.commands) > 1 and "MULTI" not in scenario.commands else "R"
        command += ["--command", line, "--command-key-pattern", pattern]
    command += [] if scenario.commands else ["--ratio", "1:0" if scenario.write else "0:1"]
    return command


def children_cpu_seconds() -> float:
    """Returns the CPU time of the child processes that have exited, which are the load generators."""
    return float(sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]))


def redis_benchmark(
    port: int, requests: int, clients: int, pipeline: int, keys: int, arguments: Sequence[str], cpus: Sequence[int] = ()
) -> dict[str, str]:
    """Runs redis-benchmark, and returns the last row of its CSV output."""
    command = ["taskset", "-c", ",".join(map(str, cpus))] if cpus else []
    command += ["redis-benchmark", *f"--csv -p {port} -n {requests} -c {clients} -P {pipeline} -r {keys}".split(), *arguments]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    except subprocess.TimeoutExpired as expired:
        raise RuntimeError(f"the load generator timed out: {' '.join(command)[:400]}") from expired
    _, header, table = done.stdout.partition('"test"')
    rows = list(csv.DictReader(io.StringIO(header + table)))
    if done.returncode or not rows:
        raise RuntimeError(f"redis-benchmark failed: {' '.join(command)[:400]}\n{(done.stdout + done.stderr)[-400:]}")
    return rows[-1]


class Generator:
    """A load generator pinned to `cpus` (None: not pinned), with `keys` keys and values of `size` bytes."""

    def __init__(self, cpus: list[int] | None, keys: int, size: int, cluster: bool, seconds: int) -> None:
        self.cpus, self.keys, self.size, self.cluster, self.seconds = cpus, keys, size, cluster, seconds
        self.memtier = find_memtier()
        if not self.memtier and not shutil.which("redis-benchmark"):
            raise SystemExit(f"no load generator: apt-get install redis-tools, or\n{HOW_TO_GET_MEMTIER}")
        self.threads = len(cpus) if cpus else 1
        # Estimated requests per second, used to size runs of redis-benchmark, which has no time limit option.
        self.estimated_rates: dict[tuple[int, Scenario], float] = {}

    def describe(self) -> str:
        """Returns the generator's name and version for the result file."""
        program = self.memtier or "redis-benchmark"
        out = subprocess.run([program, "--version"], capture_output=True, text=True).stdout.strip()
        return f"{os.path.basename(program)}: {out.splitlines()[0] if out else 'version unknown'}"

    def fill(self, node: Any) -> None:
        """Writes every key once, so that GET finds it."""
        filling = Scenario("fill", True, 50, 10)
        if self.memtier:
            self._memtier(node.port, filling, ["--key-pattern", "P:P", "-n", str(-(-self.keys // 10))])
        else:  # redis-benchmark picks keys at random, so send enough requests to cover most of them
            self._redis_benchmark(node.port, filling, self.keys * 3)

    def prepare(self, node: Any, scenario: Scenario) -> None:
        if scenario.before:
            number = "tostring(n)" if self.memtier else "string.format('%012d', n)"
            script = f"local function number(n) return {number} end {scenario.before}"
            node.call("EVAL", script, 0, (scenario.rate or 0) * self.seconds, timeout=60)

    def run(self, node: Any, scenario: Scenario) -> Sample:
        """Runs `scenario` against `node` for the configured duration."""
        count = scenario.rate and scenario.rate * self.seconds
        self.prepare(node, scenario)
        cpu_before = node.cpu_seconds()
        client_before = children_cpu_seconds()
        began = time.monotonic()
        timed = self._timed_memtier if self.memtier else self._timed_redis_benchmark
        requests, seconds, (p50, p99, p999), errors = timed(node.port, scenario, count)
        cpu_us = (node.cpu_seconds() - cpu_before) / requests * 1e6
        busy = (children_cpu_seconds() - client_before) / (time.monotonic() - began) / min(self.threads, scenario.clients)
        return Sample(requests, seconds, requests / seconds, cpu_us, p50, p99, p999, errors, busy)

    def _timed_memtier(self, port: int, scenario: Scenario, count: int | None) -> Timed:
        length = ["-n", str(count // scenario.clients)] if count else ["--test-time", str(self.seconds)]
        stats = self._memtier(port, scenario, [*length, "--distinct-client-seed", "--print-percentiles", "50,99,99.9"])
        totals = stats["Totals"]
        latencies = [totals["Percentile Latencies"].get(name) for name in ("p50.00", "p99.00", "p99.90")]
        # Older versions do not report the sum of the latencies.
        waited = totals.get("Accumulated Latency", 0) / (scenario.clients * scenario.pipeline)
        seconds = (waited or stats["Runtime"]["Total duration"]) / 1000 if count else self.seconds
        return int(totals["Count"]), seconds, latencies, int(totals.get("Connection Errors") or 0)

    def _memtier(self, port: int, scenario: Scenario, more: list[str]) -> Any:
        threads = min(self.threads, scenario.clients)
        command = memtier_command(str(self.memtier), "127.0.0.1", port, scenario, threads, self.keys, self.size)
        command += [*more, *scenario.options] + ["--cluster-mode"] * self.cluster
        with tempfile.TemporaryDirectory() as folder:
            out = os.path.join(folder, "out.json")
            self._run([*command, "--json-out-file", out])
            try:
                with open(out) as file:
                    return json.load(file)["ALL STATS"]
            except (OSError, KeyError, ValueError) as error:
                raise RuntimeError(f"memtier_benchmark produced no results ({error}): {' '.join(command)}") from error

    def _timed_redis_benchmark(self, port: int, scenario: Scenario, count: int | None) -> Timed:
        known = self.estimated_rates.get((port, scenario), 20_000 * min(scenario.pipeline, 10))
        requests = count or max(1000, int(known * self.seconds))
        started = time.monotonic()
        row = self._redis_benchmark(port, scenario, requests)
        seconds = time.monotonic() - started
        self.estimated_rates[port, scenario] = requests / seconds
        return requests, seconds, [float(row["p50_latency_ms"]), float(row["p99_latency_ms"]), None], 0

    def _redis_benchmark(self, port: int, scenario: Scenario, requests: int) -> dict[str, str]:
        size = scenario.size or self.size
        options = ["-d", str(size)] + ["--cluster"] * self.cluster + ["--threads", str(self.threads)] * (self.threads > 1)
        placeholders = {"__key__": f"{scenario.prefix}__rand_int__", "__data__": "x" * size}
        args = [placeholders.get(arg, arg) for line in scenario.commands for arg in shlex.split(line)]
        options += args or ["-t", "set" if scenario.write else "get"]
        keys = scenario.keys or self.keys
        return redis_benchmark(port, requests, scenario.clients, scenario.pipeline, keys, options, self.cpus or ())

    def _call(self, command: list[str]) -> subprocess.CompletedProcess[str]:
        pinned = ["taskset", "-c", ",".join(map(str, self.cpus)), *command] if self.cpus else command
        try:
            return subprocess.run(pinned, capture_output=True, text=True, timeout=self.seconds + 120)
        except subprocess.TimeoutExpired as expired:
            raise RuntimeError(f"the load generator timed out: {' '.join(command)}") from expired

    def _run(self, command: list[str]) -> str:
        done = self._call(command)
        if refused := re.search(r"handle error response.*", done.stderr):
            raise RuntimeError(f"the server returned an error, {refused[0]}: {' '.join(command)}")
        return done.stdout


class CheapClient(Generator):
    """Runs benches/cheap_client.rs, which can saturate a CPU with GET or SET. It does not report latencies."""

    def __init__(self, program: str, ports: list[int], cpus: list[int], keys: int) -> None:
        self.program, self.ports, self.cpus, self.keys, self.seconds = program, ports, cpus, keys, 1

    def fill(self, node: Any) -> None:
        self._run_client(Scenario("fill", True, 100, 10), 0)

    def run(self, node: Any, scenario: Scenario) -> Sample:
        cpu_before = node.cpu_seconds()
        requests, seconds = self._run_client(scenario, self.seconds)
        cpu_us = (node.cpu_seconds() - cpu_before) / requests * 1e6
        return Sample(requests, seconds, requests / seconds, cpu_us, None, None, None)

    def _run_client(self, scenario: Scenario, seconds: int) -> tuple[int, float]:
        options = {"ports": ",".join(map(str, self.ports)), "keys": self.keys, "seconds": seconds}
        options |= {"clients": scenario.clients, "pipeline": scenario.pipeline}
        command = [self.program, "set" if scenario.write else "get", *(f"--{name}={value}" for name, value in options.items())]
        done = self._call(command)
        if done.returncode:
            raise RuntimeError(f"{' '.join(command)}: {done.stderr.strip()}")
        requests, took = done.stdout.split()
        return int(requests), float(took)
