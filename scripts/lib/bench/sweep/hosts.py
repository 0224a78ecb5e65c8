"""Runs commands on the load generator's host, and divides the CPUs between the generator and the servers."""

import shlex
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import chain, zip_longest

# The hardware threads of each physical core.
Topology = list[list[int]]


def parse_cpus(text: str) -> list[int]:
    """Parses a list such as 0-3,8."""
    ranges = (part.partition("-") for part in text.strip().split(","))
    return list(dict.fromkeys(cpu for first, _, last in ranges for cpu in range(int(first), int(last or first) + 1)))


def format_cpus(cpus: Sequence[int]) -> str:
    return ",".join(map(str, cpus))


@dataclass(frozen=True)
class Host:
    """A machine that is reached through a command prefix such as `ssh NAME`. An empty prefix means the local machine."""

    prefix: str = ""

    def shell(self, script: str, advice: str = "the load generator failed", timeout: float = 120) -> str:
        """Runs a shell script and returns its output. The script is sent on stdin, because ssh reparses its arguments and other
        prefixes do not."""
        try:
            command = [*shlex.split(self.prefix), "sh", "-e"]
            done = subprocess.run(
                command, input=f"{{\n{script}\n}} </dev/null\n", capture_output=True, text=True, timeout=timeout
            )
        except (OSError, ValueError, subprocess.TimeoutExpired) as error:
            raise RuntimeError(f"{advice}\n{error}") from error
        if done.returncode:
            raise RuntimeError(f"{advice}\n{done.stderr.strip()[-1000:]}")
        return done.stdout

    @contextmanager
    def temporary_directory(self) -> Iterator[str]:
        path = self.shell("mktemp -d", "set TMPDIR to a writable directory on the load generator's host").splitlines()[-1]
        try:
            yield path
        finally:
            with suppress(RuntimeError):
                self.shell(shlex.join(["rm", "-r", path]))

    def boot_id(self) -> str:
        """Returns the kernel's boot ID. Namespaces and containers on one machine have the same ID, and share its CPUs."""
        advice = f"--load-prefix: `{self.prefix} sh` must start a shell on a Linux host and forward stdin, without a prompt"
        if not (identity := self.shell("cat /proc/sys/kernel/random/boot_id", advice).split()):
            raise RuntimeError(advice)
        return identity[-1]

    def topology(self) -> Topology:
        """Returns the CPUs that commands may use, ordered by socket and NUMA node."""
        script = "grep Cpus_allowed_list /proc/self/status; lscpu --parse=SOCKET,NODE,CORE,CPU | grep -v '^#'"
        first, *lines = self.shell(script, "cannot list the CPUs: install util-linux").partition("_list:")[2].split()
        allowed, cores = parse_cpus(first), dict[tuple[int, ...], list[int]]()
        for *core, cpu in sorted([int(field) if field.isdigit() else 0 for field in line.split(",")] for line in lines):
            if cpu in allowed:
                cores.setdefault(tuple(core), []).append(cpu)
        return list(cores.values())


def physical_first(cores: Topology) -> list[int]:
    return [cpu for cpu in chain(*zip_longest(*cores)) if cpu is not None]


def cpus_apart_from(cores: Topology, taken: Sequence[int]) -> list[int]:
    """Returns the CPUs of the physical cores that have no CPU in `taken`. If there are none, returns the CPUs that are not in
    `taken`, or all CPUs as a last resort."""
    every = physical_first(cores)
    return physical_first([core for core in cores if not {*core} & {*taken}]) or [c for c in every if c not in taken] or every


@dataclass(frozen=True)
class Placement:
    """CPUs in order of preference. A server with N cores gets the first N of `server_cpus`."""

    server_cpus: list[int]
    load_cpus: list[int]
    same_machine: bool

    def shares_with_generator(self, cpus: Sequence[int]) -> bool:
        return self.same_machine and bool({*cpus} & {*self.load_cpus})


def place(local: Topology, remote: Topology | None, server_list: str | None, load_list: str | None) -> Placement:
    """Assigns CPUs to the servers and the generator. By default, servers get half of the physical cores, or all of them if the
    generator is remote, and use one hardware thread of each."""
    servers, load = select("--server-cpus", server_list, local), select("--load-cpus", load_list, remote or local)
    first_threads = [core[0] for core in local]
    if remote:
        return Placement(servers or first_threads, load or physical_first(remote), same_machine=False)
    if not servers:
        free = cpus_apart_from(local, load) if load else first_threads[: max(1, len(local) // 2)]
        servers = [cpu for cpu in free if cpu in first_threads] or free
    return Placement(servers, load or cpus_apart_from(local, servers), same_machine=True)


def select(option: str, text: str | None, cores: Topology) -> list[int]:
    if not text:
        return []
    available = sorted(chain(*cores))
    with suppress(ValueError):
        if (cpus := parse_cpus(text)) and {*cpus} <= {*available}:
            return cpus
    raise RuntimeError(f"{option} {text}: expected a list such as 0-3,8 of the CPUs {format_cpus(available)}")
