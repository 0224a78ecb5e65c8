"""Runs the report's steps on one build, and keeps a checkpoint from which an interrupted run resumes."""

import argparse
import fcntl
import hashlib
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from lib import peers
from lib.bench.generators import HOW_TO_GET_MEMTIER, find_memtier
from lib.bench.record import git, origin, save
from lib.bench.report import steps
from lib.bench.report.sections import SECTIONS
from lib.bench.report.steps import Step
from lib.bench.sweep.command import check_address, parse_peers
from lib.bench.sweep.hosts import Host
from lib.bench.sweep.testbed import LOOPBACK, log
from lib.bench.tables import Result, load_pyplot, plural
from lib.node import ROOT, target_dir

PROGRESS_SECONDS = 10
# A step that takes this many times its estimate, plus ten minutes, is considered hung.
TIME_LIMIT_FACTOR = 10
SERVER_SOURCES = ("src", "Cargo.toml", "Cargo.lock")


def choose_steps(args: argparse.Namespace) -> list[Step]:
    if unknown := {*args.only} - {*SECTIONS}:
        raise RuntimeError(f"--only {','.join(sorted(unknown))}: choose from {', '.join(SECTIONS)}")
    parts = args.only or list(SECTIONS)
    if (memtier := find_memtier()) and not shutil.which(memtier) and not args.load_prefix:
        raise RuntimeError(f"$MEMTIER: cannot run {memtier}; correct or unset it")
    if not memtier:
        if args.publish or args.only == ["example"]:
            raise RuntimeError(f"this needs memtier_benchmark.\n{HOW_TO_GET_MEMTIER}")
        log(HOW_TO_GET_MEMTIER)
        parts = [part for part in parts if part != "example"]
    return [step for step in steps.plan(args) if step.part in parts]


def install(package: str) -> None:
    """Installs a program from the Debian package of the same name, unless it exists."""
    if not shutil.which(package):
        subprocess.run(["bash", "-c", 'source scripts/lib/shell.sh; apt_install "$1"', "bench", package], cwd=ROOT, check=False)


def read_version(program: str, pattern: str) -> str:
    text = subprocess.run([*shlex.split(program), "--version"], capture_output=True, text=True, check=False).stdout
    if not (found := re.search(pattern, text)):
        raise RuntimeError(f"{program} --version printed {text.strip()[:200]!r}: check $CORESLOT, $VALKEY and $MEMTIER")
    return found[1]


def describe(environment: dict[str, str]) -> Result:
    """Returns the machine and the programs."""
    binary = shlex.quote(environment["CORESLOT"])
    versions = {"coreslot": read_version(binary, r"build=coreslot-(\S+)")}
    versions["Valkey"] = read_version(environment["VALKEY"], r"v=(\S+)")
    versions["Redis"] = read_version(shlex.quote(peers.redis()), r"v=(\S+)")
    commit, _, dirty = read_version(binary, r"sha=(\S+)").partition(":")
    with open(environment["CORESLOT"], "rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    memtier = shutil.which(find_memtier() or "memtier_benchmark")
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    result: Result = {**origin(), "kind": "report", "commit": commit + "-changed" * (dirty != "0"), "sha256": digest}
    result["host"] = {**result["host"], "cores": len(Host().topology()), "memory_gib": round(memory / 2**30)}
    del result["host"]["name"]
    return result | {"versions": versions, "memtier": memtier and read_version(shlex.quote(memtier), r"(.+)")}


def check_build(commit: str) -> None:
    if not git("rev-parse", "--verify", f"{commit}^{{commit}}") or git("diff", "--name-only", commit, "--", *SERVER_SOURCES):
        raise RuntimeError(f"--publish: build {commit} is not of the current, committed source; commit, and unset $CORESLOT")


def find_checkpoint(folder: Path, result: Result, args: argparse.Namespace) -> Path:
    """Returns the checkpoint's path. Each build, machine, set of programs and selection of parts has its own."""
    identity = [result[name] for name in ("sha256", "host", "versions", "memtier")]
    identity += [sorted(args.only), os.environ.get("MEMTIER"), os.environ.get("VALKEY")]
    return folder / f"checkpoint-{hashlib.sha256(json.dumps(identity).encode()).hexdigest()[:12]}.json"


def resume(checkpoint: Path) -> Result:
    """Returns the finished steps of an earlier run."""
    if not checkpoint.exists():
        return {}
    try:
        finished = dict(json.loads(checkpoint.read_text())["steps"])
    except (ValueError, TypeError, KeyError):
        log(f"starting again, because {checkpoint} is damaged")
        return {}
    log(f"resuming an unfinished run; to start again, delete {checkpoint}")
    return finished


@contextmanager
def stopping(process: subprocess.Popen[str], seconds: float) -> Iterator[None]:
    """Terminates the process after the time limit or when the block ends. It then stops its own servers."""
    timer = threading.Timer(seconds, process.terminate)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        process.terminate()
        process.communicate()


def run_step(step: Step, environment: dict[str, str], log_path: Path) -> Result:
    """Runs a step, and shows a line of its output now and then."""
    if missing := [package for package in step.needs if not shutil.which(package)]:
        raise RuntimeError(f"{' and '.join(missing)} is missing: install it")
    program, *arguments = (environment["VALKEY"] if word == steps.VALKEY else word for word in step.command)
    tail = deque[str](maxlen=8)
    shown = time.monotonic()
    with tempfile.TemporaryDirectory() as folder, log_path.open("a") as log_file:
        command = [str(ROOT / program), *arguments, "--out", folder]
        # In a session of its own, the step gets one SIGTERM on Ctrl-C, instead of two signals that would cut its cleanup short.
        process = subprocess.Popen(
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            start_new_session=True,
        )
        assert process.stdout
        with stopping(process, 60 * (10 + TIME_LIMIT_FACTOR * step.minutes)):
            for line in process.stdout:
                print(line, end="", file=log_file, flush=True)
                tail.append(line.rstrip())
                # The rows of a step's own table mean nothing without its header.
                if ":" in line and time.monotonic() > shown + PROGRESS_SECONDS:
                    shown = time.monotonic()
                    log(f"    {line.strip().removeprefix('bench: ')[:110]}")
            process.wait()
        if process.returncode:
            raise RuntimeError("\n".join([f"exit status {process.returncode}", *tail]))
        (path,) = Path(folder).glob("*.json")
        raw = json.loads(path.read_text(), parse_float=lambda text: float(f"{float(text):.5g}"))
    return {name: value for name, value in raw.items() if name not in ("date", "commit", "host")}


def run_steps(chosen: Sequence[Step], result: Result, environment: dict[str, str], checkpoint: Path) -> None:
    """Adds the steps to `result`. A step that fails does not stop the others."""
    finished = resume(checkpoint)
    remaining = [step for step in chosen if finished.get(step.name, {}).get("command") != list(step.command)]
    log_path = checkpoint.with_name("log")
    log_path.write_text("")
    result["failures"] = {}
    for index, step in enumerate(remaining):
        number = len(chosen) - len(remaining) + index + 1
        left = sum(each.minutes for each in remaining[index:])
        log(f"[{number}/{len(chosen)}] {step.name}; about {max(1, left):.0f} min left")
        began = time.monotonic()
        finished.pop(step.name, None)
        try:
            measured = run_step(step, environment, log_path)
        except RuntimeError as error:
            log(f"{step.name} failed, see {log_path}: {error}")
            result["failures"][step.name] = {"part": step.part, "error": str(error)}
            continue
        took = round(time.monotonic() - began)
        finished[step.name] = measured | {"part": step.part, "command": list(step.command), "took": took}
        draft = checkpoint.with_suffix(".new")
        draft.write_text(json.dumps({"steps": finished}))
        draft.replace(checkpoint)
    result["steps"] = {step.name: finished[step.name] for step in chosen if step.name in finished}


def save_beside_others(result: Result, folder: Path) -> Path:
    earlier = len([*folder.glob(f"{result['date']}-{result['commit']}-*report.json")])
    return save(result, folder, *[str(earlier + 1)] * bool(earlier), "report", indent=None)


def run(args: argparse.Namespace, build_coreslot: Callable[[], str]) -> Path:
    """Measures what is missing, and returns the path of the result file."""
    # The steps do not get the terminal's hangup, so pass it on unless nohup is in use.
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.getsignal(signal.SIGTERM))
    check_address(args.address or LOOPBACK)
    parse_peers(args.server)
    chosen = choose_steps(args)
    folder = (target_dir() / "report").absolute()
    for path in folder, args.out:
        path.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise RuntimeError("another report is being measured: wait for it, or stop it") from error
        log(f"{plural(len(chosen), 'step')}, about {max(1, sum(step.minutes for step in chosen)):.0f} min after the build")
        # Install first, so that sudo asks for a password now.
        for package in dict.fromkeys(package for step in chosen for package in step.needs):
            install(package)
        load_pyplot()
        # The copy keeps a rebuild from replacing the binary between two steps.
        (folder / "coreslot").unlink(missing_ok=True)
        binary = shutil.copy(str(shutil.which(build_coreslot())), folder / "coreslot")
        valkey = peers.find_valkey() if os.environ.get("VALKEY") else shlex.quote(peers.valkey())
        environment = os.environ | {"CORESLOT": str(binary), "VALKEY": valkey, "PYTHONUNBUFFERED": "1"}
        environment["PATH"] = f"{Path(peers.redis()).parent}:{os.environ['PATH']}"
        result = describe(environment)
        if args.publish:
            check_build(result["commit"])
        checkpoint = find_checkpoint(folder, result, args)
        run_steps(chosen, result, environment, checkpoint)
        path = save_beside_others(result, args.out)
        if not result["failures"]:
            checkpoint.unlink()
    return path
