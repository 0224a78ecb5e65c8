"""Redis 7.0.15's own test suites, fetched once and made ready to run. Shared by `redis-suite` and `redis-cluster-suite`.

They come from Debian's source package `redis`, fetched by apt into target/redis-suite; an unpacked copy named by
$REDIS_SUITE is used instead. Those of the newest Redis in Debian come into target/newer-suite.
"""

import fcntl
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from lib.gate.retry import SERVER_GONE
from lib.node import ROOT, target_dir

VERSION = "7.0.15"
MAX_CONCURRENT_RUNS = 16
# Marks an unpacked suite. Change it along with the edits made while unpacking, so that older copies are replaced.
READY = "ready.2"
# What makes the suite's certificates.
CERTIFICATES = "utils/gen-test-certs.sh"
COLOUR = re.compile(r"\x1b\[[0-9;]*m")
# Our directives that redis-server does not know and that can't be changed while a node runs.
IMMUTABLE = ["cluster-databases", "core-port-base", "tls-core-port-base", "pin-cores", "cpu-list", "bus-cpu", "rdb-version"]
IMMUTABLE += ["group-name", "group-witness", "sentinel-port", "sentinel-tls", "sentinel-announce-port"]
IMMUTABLE += ["proxy-tls-port", "proxy-unixsocket", "io-backend", "io-uring-multishot", "unixsocketgroup"]
# Upstream tests that assume a command has executed as soon as it was sent, which does not hold across connections.
# File, test, the racing command, and the wait that is added after it.
RACES = [
    ("unit/pubsub", "PUBLISH/SUBSCRIBE after UNSUBSCRIBE without arguments", "unsubscribe $rd1", "$rd1 read"),
    ("unit/pubsub", "PUBLISH/PSUBSCRIBE after PUNSUBSCRIBE without arguments", "punsubscribe $rd1", "$rd1 read"),
    ("unit/pubsubshard", "SPUBLISH/SSUBSCRIBE after UNSUBSCRIBE without arguments", "sunsubscribe $rd1", "$rd1 read"),
    # After the limit is lowered, the cores evict in the background.
    (
        "unit/maxmemory",
        "client tracking don't cause eviction feedback loop",
        "r config set maxmemory $limit",
        'wait_for_condition 100 20 {[s used_memory] <= $limit} else {fail "memory stays above the limit"}',
    ),
]
RACES += [
    ("unit/type/stream-cgroups", f"Blocking {test}", "$rd XREAD", "wait_for_blocked_clients_count 1")
    for test in (
        "XREADGROUP: key deleted",
        "XREADGROUP: key type changed with SET",
        "XREADGROUP: key type changed with transaction",
        "XREADGROUP: flushed DB",
        "XREADGROUP: swapped DB, key doesn't exist",
        "XREADGROUP: swapped DB, key is not a stream",
        "XREAD: key deleted",
        "XREAD: key type changed with SET",
    )
]


def apt_install(*packages: str) -> None:
    """Installs what is missing of `packages`."""
    if subprocess.run(["bash", "-c", 'source "$0" && apt_install "$@"', ROOT / "scripts/lib/shell.sh", *packages]).returncode:
        sys.exit(1)


def fix_races(folder: Path) -> None:
    """Adds the waits in RACES, unless they are there already."""
    for name, test, command, wait in RACES:
        path = folder / f"tests/{name}.tcl"
        text = path.read_text()
        end = text.index("\n", text.index(command, text.index(test)))
        if not text[:end].endswith(wait):
            path.write_text(f"{text[:end]}; {wait}{text[end:]}")


def report_dead_servers(folder: Path) -> None:
    """Makes the suites print SERVER_GONE for a server that died without a shutdown message. A segfault leaves no other trace."""
    hooks = {
        "tests/support/server.tcl": (
            "    # nevermind if its already dead\n",
            '![is_alive $config] && ![string match "*ready to exit*" [exec tail -n 20 [dict get $config stdout]]]',
        ),
        "tests/instances.tcl": ("proc stop_instance pid {\n", "![is_alive $pid]"),
    }
    for name, (anchor, condition) in hooks.items():
        text = (folder / name).read_text()
        assert anchor in text, f"{name} is not from Redis {VERSION}: set $REDIS_SUITE to that version's source"
        if SERVER_GONE not in text:
            (folder / name).write_text(text.replace(anchor, f'{anchor}    if {{{condition}}} {{puts "{SERVER_GONE}"}}\n'))


def run_suite(command: list[str], folder: Path, scratch: Path, seconds: int) -> tuple[str, int | None]:
    """Runs a suite with an empty `scratch` directory, then kills any server that it left behind.

    Returns its output and exit status, which is None after a timeout."""
    shutil.rmtree(scratch, ignore_errors=True)
    scratch.mkdir(exist_ok=True)
    # Not a pipe, which a leftover server would hold open.
    with tempfile.TemporaryFile("a+b") as output:
        suite = subprocess.Popen(command, cwd=folder, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)
        try:
            status = suite.wait(seconds)
        except subprocess.TimeoutExpired:
            status = None
        finally:
            with suppress(ProcessLookupError):
                os.killpg(suite.pid, signal.SIGKILL)
            suite.wait()
        output.seek(0)
        return COLOUR.sub("", output.read().decode(errors="replace")), status


def fetch_source(work: Path, newer: bool = False, package: str = "redis") -> Path:
    """Downloads and unpacks Debian's source package with package lists of its own: the machine's stay as they are. `newer`: that
    of the unstable suite."""
    lists, parts, cache = work / "lists", work / "parts", work / "cache"
    for folder in (lists / "partial", parts, cache / "archives" / "partial"):
        folder.mkdir(parents=True)
    for source in Path("/etc/apt/sources.list.d").glob("*.sources"):
        (parts / source.name).write_text(re.sub(r"^Types:.*", "Types: deb-src", source.read_text(), flags=re.M))
    old_style = Path("/etc/apt/sources.list")
    if old_style.exists():
        lines = [line for line in old_style.read_text().splitlines() if line.startswith("deb ")]
        (parts / "old-style.list").write_text("".join(f"deb-src {line[4:]}\n" for line in lines))
    if newer:
        mirrors = [word for part in parts.iterdir() for word in part.read_text().split() if re.fullmatch(r"https?://.*/debian/?", word)]
        for part in parts.iterdir():
            part.unlink()
        (parts / "sid.list").write_text(f"deb-src {[*mirrors, 'http://deb.debian.org/debian'][0]} sid main\n")
    apt = ["apt-get", "-oDir::Etc::SourceList=/dev/null", f"-oDir::Etc::SourceParts={parts}"]
    apt += [f"-oDir::State::Lists={lists}", f"-oDir::Cache={cache}"]
    subprocess.run([*apt, "update", "-qq"], check=True, stdout=sys.stderr)
    subprocess.run([*apt, "source", "-qq", "--download-only", package], check=True, cwd=work, stdout=sys.stderr)
    description = next(work.glob(f"{package}_*.dsc"))
    subprocess.run(["dpkg-source", "-x", description.name, "suite"], check=True, cwd=work, stdout=sys.stderr)
    return work / "suite"


def claim_folder(name: str) -> Path:
    """Locks target/NAME until this process exits. Concurrent runs get NAME.1, NAME.2 and so on, because each run clears the
    folder's scratch files and points its src/redis-server at the server under test."""
    target_dir().mkdir(parents=True, exist_ok=True)
    for number in range(MAX_CONCURRENT_RUNS):
        folder = target_dir() / (f"{name}.{number}" if number else name)
        lock = os.open(f"{folder}.lock", os.O_CREAT | os.O_RDWR, 0o644)
        with suppress(BlockingIOError):
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return folder
        os.close(lock)
    sys.exit(f"{MAX_CONCURRENT_RUNS} runs of {name} are in progress: wait for one to finish")


def suite_folder() -> Path:
    """The suite, ready to run, in target/redis-suite; unpacked on first use."""
    folder = claim_folder("redis-suite")
    if not (folder / READY).exists():
        shutil.rmtree(folder, ignore_errors=True)
        with tempfile.TemporaryDirectory() as work:
            source = Path(os.environ["REDIS_SUITE"]) if os.environ.get("REDIS_SUITE") else None
            if not source:
                apt_install("dpkg-dev")
                source = fetch_source(Path(work))
            folder.mkdir(parents=True)
            shutil.copytree(source / "tests", folder / "tests", ignore=shutil.ignore_patterns("tmp"))
            (folder / "utils").mkdir()
            for name in ("runtest", "runtest-cluster", "COPYING", CERTIFICATES):
                shutil.copy(source / name, folder / name)
        for name in ("src", "tests/tmp", "tests/cluster/tmp"):
            (folder / name).mkdir()
        # Redis 7.0 has two files about migrating slots switched off, as not stable. Here they run.
        for unit in (folder / "tests/cluster/tests").glob("*.tcl"):
            unit.write_text(re.sub(r"^if \{false\} \{$", "if {true} {", unit.read_text(), flags=re.M))
        (folder / READY).touch()
    report_dead_servers(folder)
    fix_races(folder)
    # "CONFIG sanity" only knows Redis's immutable directives. Patched on every run, because the list grows.
    unit = folder / "tests/unit/introspection.tcl"
    unit.write_text(re.sub(r"set skip_configs \{.*", "set skip_configs { " + " ".join(IMMUTABLE), unit.read_text()))
    for tool in ("redis-server", "redis-cli", "redis-benchmark", "redis-check-aof", "redis-check-rdb"):
        link = folder / "src" / tool
        link.unlink(missing_ok=True)
        link.symlink_to(shutil.which(tool) or sys.exit(f"{tool} is not installed"))
    return folder


def newer_suite_folder(servers: Path) -> Path:
    """The suite of the newest Redis in Debian, ready to run, in target/newer-suite. `servers`: where its programs are."""
    folder = claim_folder("newer-suite")
    if not (folder / "ready").exists():
        shutil.rmtree(folder, ignore_errors=True)
        apt_install("dpkg-dev")
        with tempfile.TemporaryDirectory() as work:
            source = fetch_source(Path(work), newer=True)
            shutil.copytree(source / "tests", folder / "tests", ignore=shutil.ignore_patterns("tmp"))
            for name in ("runtest", CERTIFICATES):
                (folder / name).parent.mkdir(exist_ok=True)
                shutil.copy(source / name, folder / name)
        (folder / "src").mkdir()
        (folder / "tests/tmp").mkdir()
        for tool in ("redis-cli", "redis-benchmark", "redis-check-aof", "redis-check-rdb"):
            (folder / "src" / tool).symlink_to(servers / tool)
        # The line that it waits for in the log has other words here.
        server = folder / "tests/support/server.tcl"
        server.write_text(server.read_text().replace("PID: $pid.*Server initialized", "PID: $pid"))
        # A replica writes its log anew after a synchronisation. What that takes in is on the disk, whatever appendfsync says.
        unit = folder / "tests/unit/wait.tcl"
        before = "            test {WAITAOF replica copy before fsync} {\n"
        unit.write_text(unit.read_text().replace(before, f"            waitForBgrewriteaof $replica\n{before}"))
        (folder / "ready").touch()
    return folder


def tls_directives(suite: Path) -> list[str]:
    """What a server needs to speak TLS with the suite, as options; its certificates are made on first use."""
    apt_install("tcl-tls", "openssl")
    files = suite / "tests" / "tls"
    if not (files / "redis.dh").exists():
        subprocess.run([f"./{CERTIFICATES}"], cwd=suite, check=True, capture_output=True)
    names = {"tls-cert-file": "server.crt", "tls-key-file": "server.key", "tls-ca-cert-file": "ca.crt"}
    names |= {"tls-client-cert-file": "client.crt", "tls-client-key-file": "client.key", "tls-dh-params-file": "redis.dh"}
    return [word for directive, name in names.items() for word in (f"--{directive}", str(files / name))]


def run_as_redis_server(suite: Path, program: str, directives: Sequence[str] = (), name: str = "redis-server") -> None:
    """Makes `program` what the suite starts as src/`name`, with `directives` added to the files it is given."""
    server = suite / "src" / name
    server.unlink(missing_ok=True)
    if not directives:
        server.symlink_to(shutil.which(program) or sys.exit(f"{program} is not installed"))
        return
    first = directives[0].split()[0]
    lines = "\n".join(f"echo {shlex.quote(line)}" for line in directives)
    server.write_text(
        f'#!/bin/bash\nif [ -f "$1" ] && ! grep -q "^{first} " "$1"; then\n{{\n{lines}\n}} >> "$1"\nfi\n'
        f'exec -a "$0" {shlex.quote(program)} "$@"\n'
    )
    server.chmod(0o755)
