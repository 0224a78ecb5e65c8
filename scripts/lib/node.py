"""Starts and stops server processes for scripts, and provides a minimal client.

A node is any RESP server: coreslot, redis-server or valkey-server. Only child processes are ever killed. This module uses only
the standard library, because `compare` runs on hosts where nothing can be installed. Scripts that need more than `Connection`
load redis-py or hiredis with `require`.
"""

from __future__ import annotations

import importlib
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
NODE_JS = str(ROOT / "scripts/lib/node-js")
START_SECONDS = 20
LOADING_SECONDS = 100
SLOTS = 16384
# Pinned, so that a new release cannot change the result of a test.
PINNED = {"redis": "redis==8.2.1", "hiredis": "hiredis==3.5.0"}


def target_dir() -> Path:
    """Returns Cargo's target directory."""
    return Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target")


def binary() -> str:
    """Returns the coreslot binary: $CORESLOT if set, otherwise the release build. Exits if it does not exist."""
    program = os.environ.get("CORESLOT") or str(target_dir() / "release" / "coreslot")
    if not shutil.which(program):
        sys.exit(f"{program} not found: run `cargo build --release`, or set $CORESLOT")
    return program


def free_port(following: int = 0) -> int:
    """Returns a free port whose next `following` ports and bus port (+10000) are also free. The search starts at 20000 and
    stays below the ephemeral port range."""
    for port in range(20000 + os.getpid() % 2000, 32000, following + 7):
        wanted = [*range(port, port + following + 1), port + 10000]
        if all(_unused(candidate) for candidate in wanted):
            return port
    raise RuntimeError("no free port between 20000 and 32000")


def _unused(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def end_on_sigterm() -> None:
    """Makes SIGTERM raise SystemExit, so that `with` blocks stop the script's servers."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))


def require(module: str, package: str | None = None) -> Any:
    """Imports `module`. If it is missing, first installs its package into target/python with pip."""
    packages = str(target_dir() / "python")
    if packages not in sys.path:
        sys.path.append(packages)
    try:
        return importlib.import_module(module)
    except ImportError:
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-warn-conflicts", "--root-user-action=ignore"]
        subprocess.run([*pip, "--target", packages, package or PINNED.get(module, module)], check=True, stdout=sys.stderr)
        importlib.invalidate_caches()
        return importlib.import_module(module)


def bulks(args: Iterable[bytes]) -> bytes:
    """Encodes arguments as RESP bulk strings, without the array header."""
    return b"".join(b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in args)


class Connection:
    """A minimal blocking RESP2 client.

    `wrap` can add TLS to the socket. Invalid UTF-8 in replies is replaced, unless `errors` is "surrogateescape"."""

    def __init__(
        self,
        port: int,
        timeout: float = 10,
        host: str = "127.0.0.1",
        wrap: Callable[[socket.socket], socket.socket] = lambda plain: plain,
        errors: str = "replace",
    ) -> None:
        self.errors = errors
        self.encoding_errors = "surrogateescape" if errors == "surrogateescape" else "strict"
        plain = socket.create_connection((host, port), timeout=timeout)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = wrap(plain)
        self.file = self.socket.makefile("rb")

    def call(self, *args: object) -> Any:
        """Sends one command; a reply of type error is raised as RuntimeError."""
        self.socket.sendall(self._encode(args))
        return self._reply()

    def pipeline(self, commands: Iterable[Sequence[object]]) -> list[Any]:
        """Sends commands and returns their replies, with errors as values. The bytes in flight are bounded, so that full socket
        buffers cannot cause a deadlock."""
        replies: list[Any] = []
        waiting, batch = 0, b""
        for command in commands:
            batch, waiting = batch + self._encode(command), waiting + 1
            if len(batch) > 16384:
                replies += self.exchange(batch, waiting)
                waiting, batch = 0, b""
        return replies + self.exchange(batch, waiting)

    def exchange(self, batch: bytes, count: int) -> list[Any]:
        """Sends `count` encoded commands, and returns their replies, with errors as values."""
        self.socket.sendall(batch)
        replies: list[Any] = []
        for _ in range(count):
            try:
                replies.append(self._reply())
            except RuntimeError as error:
                replies.append(error)
        return replies

    def _encode(self, args: Sequence[object]) -> bytes:
        encoded = [arg if isinstance(arg, bytes) else str(arg).encode(errors=self.encoding_errors) for arg in args]
        return b"*%d\r\n" % len(encoded) + bulks(encoded)

    def _reply(self) -> Any:
        line = self.file.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("connection closed in the middle of a reply")
        kind, rest = line[:1], line[1:-2]
        if kind == b"-":
            raise RuntimeError(rest.decode(errors="replace"))
        if kind == b"+":
            return rest.decode(errors="replace")
        if kind == b":":
            return int(rest)
        if kind == b"$":
            return None if rest == b"-1" else self.file.read(int(rest) + 2)[:-2].decode(errors=self.errors)
        if kind == b"*":
            return None if rest == b"-1" else [self._reply() for _ in range(int(rest))]
        raise RuntimeError(f"unknown reply type {line!r}")

    def close(self) -> None:
        """Closes the connection."""
        self.file.close()
        self.socket.close()


class Node:
    """A running server. Use with `with`; `command` is a list or one shell-quoted line."""

    def __init__(
        self,
        command: str | Sequence[str],
        port: int,
        cpus: Iterable[int] | None = None,
        name: str | None = None,
        copy_of: Path | None = None,
    ) -> None:
        """Starts the server in a new temporary directory, initialized from the directory `copy_of` if given."""
        self.port, self.name = port, name or "node"
        pinned = ["taskset", "-c", ",".join(map(str, cpus))] if cpus else []
        self.command = pinned + (shlex.split(command) if isinstance(command, str) else list(command))
        self.folder = Path(tempfile.mkdtemp(prefix=f"coreslot-{self.name}-"))
        if copy_of:
            shutil.copytree(copy_of, self.folder, dirs_exist_ok=True)
        self.log = open(self.folder / "log", "wb")
        self.start()

    def start(self) -> None:
        """Starts the server and waits until it responds. After `kill`, this restarts it in the same directory."""
        began = time.monotonic()
        self.process = subprocess.Popen(
            self.command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=self.log, stderr=self.log
        )
        try:
            self._wait_until_ready()
        except BaseException:
            self.stop()
            raise
        self.start_seconds = time.monotonic() - began

    def __enter__(self) -> Node:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _wait_until_ready(self) -> None:
        end, loaded_by = time.monotonic() + START_SECONDS, time.monotonic() + LOADING_SECONDS
        while time.monotonic() < end:
            if self.process.poll() is not None:
                code = self.process.returncode
                raise RuntimeError(f"{self.name} exited with status {code} during startup:\n{self.log_tail()}")
            try:
                self.call("PING")
                return
            except (OSError, ConnectionError, RuntimeError) as error:
                if str(error).startswith("LOADING") and time.monotonic() < loaded_by:
                    end = time.monotonic() + START_SECONDS
                time.sleep(0.05)
        raise RuntimeError(f"{self.name} does not answer on port {self.port}:\n{self.log_tail()}")

    def call(self, *args: object, timeout: float = 10) -> Any:
        """Runs one command on a new connection."""
        connection = Connection(self.port, timeout)
        try:
            return connection.call(*args)
        finally:
            connection.close()

    def serve_all_slots(self) -> None:
        """Assigns all slots to this node, and waits for cluster_state:ok."""
        self.call("CLUSTER", "ADDSLOTSRANGE", 0, SLOTS - 1)
        end = time.monotonic() + START_SECONDS
        while "cluster_state:ok" not in self.call("CLUSTER", "INFO"):
            if time.monotonic() > end:
                raise RuntimeError(f"{self.name} owns all slots, yet its cluster state is not ok")
            time.sleep(0.05)

    def cpu_seconds(self) -> float:
        """Returns the CPU time that all threads have used so far, including kernel time."""
        total = 0
        for stat in Path(f"/proc/{self.process.pid}/task").glob("*/schedstat"):
            try:
                total += int(stat.read_text().split()[0])
            except OSError:
                pass  # the thread has exited
        return total / 1e9

    def describe_threads(self) -> str:
        """Returns each thread's state and kernel wait channel, to distinguish a hung disk from a deadlock."""
        descriptions = []
        for task in Path(f"/proc/{self.process.pid}/task").glob("*"):
            with suppress(OSError):  # the thread has exited
                name, _, rest = (task / "stat").read_text().partition("(")[2].rpartition(")")
                descriptions.append(f"{name} {rest.split()[0]} in {(task / 'wchan').read_text()}")
        return ", ".join(descriptions)

    def alive(self) -> bool:
        """Returns whether the process is still running."""
        return self.process.poll() is None

    def log_tail(self, lines: int = 20) -> str:
        """Returns the last lines of the server's log."""
        return "\n".join((self.folder / "log").read_text(errors="replace").splitlines()[-lines:])

    def send_signal(self, number: int) -> None:
        self.process.send_signal(number)

    def kill(self) -> None:
        """Kills the process as a crash would (SIGKILL)."""
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        """Sends SIGTERM, then SIGKILL if necessary, and removes the node's directory."""
        try:
            self.process.terminate()
            self.process.wait(timeout=10)
        except subprocess.TimeoutExpired:
            pass
        finally:  # also when the script is interrupted while it waits for a node that hangs
            self.kill()
            self.log.close()
            shutil.rmtree(self.folder, ignore_errors=True)


def make_certificate(folder: Path | str) -> tuple[str, str]:
    """Creates a self-signed certificate for both client and server use in `folder`. Returns its path and the key's path."""
    cert, key = str(Path(folder) / "node.crt"), str(Path(folder) / "node.key")
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"]
    subprocess.run([*command, "-subj", "/CN=node", "-keyout", key, "-out", cert], check=True, capture_output=True)
    return cert, key


def node_command(
    program: str,
    port: int,
    cores: int = 1,
    cluster: bool = False,
    core_ports: int | None = None,
    extra: Iterable[str] = (),
) -> list[str]:
    """Returns a coreslot command line, with persistence disabled unless `extra` enables it."""
    command = [*shlex.split(program), "--port", str(port), "--data-cores", str(cores), "--save", "", "--appendonly", "no"]
    command += ["--cluster-enabled", "yes"] if cluster else []
    command += ["--core-port-base", str(core_ports), "--core-port-shards", "yes"] if core_ports else []
    return [*command, *extra]


def peer_command(program: str, port: int, cluster: bool = False, extra: Iterable[str] = ()) -> list[str]:
    """Like `node_command`, for redis-server or valkey-server. `program` may be a command line, such as a chroot invocation."""
    command = [*shlex.split(program), "--port", str(port), "--save", "", "--appendonly", "no"]
    if cluster:  # use a unique file name, because a server in a chroot does not start in our temporary directory
        command += ["--cluster-enabled", "yes", "--cluster-config-file", f"nodes-{port}-{time.time_ns()}.conf"]
    return [*command, *extra]
