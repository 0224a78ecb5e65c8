"""Runs a tool so that each of its changes waits for the test. See `gate.c` for the protocol."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from lib.node import binary

# Any other command is a step, so that a tool's new commands are interrupted too.
READ_ONLY = re.compile(
    r"""AUTH|HELLO|PING|INFO|ROLE|TIME|SELECT|READONLY|ASKING|REPLCONF|COMMAND|CLIENT-(LIST|SETNAME|ROUTE|NO-TOUCH)
    |DBSIZE|SCAN|EXISTS|TYPE|DUMP|PTTL|PEXPIRETIME|GET|STRLEN|GETRANGE|MEMORY-USAGE|MODULE-LIST|FT\._LIST
    |CLUSTER-(NODES|MYID|INFO|SHARDS|SLOTS|GETSLOTMIGRATIONS|SLOT-STATS|COUNTKEYSINSLOT)
    |CONFIG-GET|ACL-(LIST|GETUSER|WHOAMI|DRYRUN)|FUNCTION-(LIST|DUMP)""",
    re.VERBOSE,
)
CONTAINERS = {"CLUSTER", "CONFIG", "ACL", "FUNCTION", "CLIENT", "MEMORY", "MODULE"}
FILE_CALLS = {"unlink", "rmdir", "rename"}
POLL_SECONDS = 0.05


def build_library(folder: Path) -> Path:
    library = folder / "gate.so"
    source = Path(__file__).with_suffix(".c")
    subprocess.run(["cc", "-O", "-Wall", "-Wextra", "-shared", "-fPIC", "-o", library, source], check=True)
    return library


def ask(gate: Path, name: str, subject: str) -> bool:
    """Announces a step that the test performs for the tool. Returns false if the tool was killed instead."""
    with suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(gate))
        connection.sendall(f"{name} {subject}\n".encode())
        connection.shutdown(socket.SHUT_WR)
        return bool(connection.recv(32))
    return False


def parse_command(data: bytes, start: int) -> tuple[list[bytes], int]:
    """Returns the command at `start`, and where it ends."""
    at = data.index(b"\r\n", start) + 2
    words = []
    for _ in range(int(data[start + 1 : at])):
        begin = data.index(b"\r\n", at) + 2
        at = begin + int(data[at + 1 : begin]) + 2
        words.append(data[begin : at - 2])
    return words, at


def name_of(words: Sequence[bytes]) -> str:
    name = words[0].decode().upper()
    return f"{name}-{words[1].decode().upper()}" if name in CONTAINERS else name


def is_read_only(words: Sequence[bytes]) -> bool:
    # The tools probe a node's RDB version with a payload that has only a version and a checksum.
    return bool(READ_ONLY.fullmatch(name_of(words))) or (name_of(words) == "FUNCTION-RESTORE" and len(words[2]) == 10)


@dataclass
class Step:
    """A change that waits for permission."""

    name: str
    # The node, file or Kubernetes object that it changes.
    subject: str
    connection: socket.socket
    size: int = 0
    arguments: str = ""

    def allow(self) -> None:
        with self.connection, suppress(BrokenPipeError):
            self.connection.sendall(b"%d" % self.size)


class Run:
    """One process of `coreslot cluster`. Only changes to files under `watched` are steps."""

    def __init__(
        self, arguments: Sequence[str], environment: Mapping[str, str], library: Path, gate: Path, watched: Path, log: Path
    ) -> None:
        self.gate, self.watched = gate, watched
        self.listener = socket.socket(socket.AF_UNIX)
        self.listener.bind(str(gate))
        self.listener.listen(128)
        self.listener.settimeout(POLL_SECONDS)
        with log.open("ab") as output:
            self.process = subprocess.Popen(
                [binary(), "cluster", *arguments],
                env={**environment, "LD_PRELOAD": str(library), "INTERRUPT_GATE": str(gate)},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def poll(self) -> Step | None:
        """Serves one question. Returns it if it is a step, and allows it otherwise."""
        try:
            connection, _ = self.listener.accept()
        except TimeoutError:
            return None
        with connection.makefile("rb") as file:
            kind, _, subject = file.readline().decode().strip().partition(" ")
            data = file.read()
        step = Step(kind, subject, connection)
        if kind == "send":
            # A pipeline leaves in pieces: the reads before its next change, or that change alone.
            while step.size < len(data):
                words, end = parse_command(data, step.size)
                if is_read_only(words):
                    step.size = end
                elif step.size == 0:
                    return Step(name_of(words), subject, connection, end, repr(b" ".join(words[1:])[:60])[2:-1])
                else:
                    break
        elif kind and (kind not in FILE_CALLS or Path(subject).is_relative_to(self.watched)):
            return step
        step.allow()
        return None

    def __enter__(self) -> Run:
        return self

    def __exit__(self, *_: object) -> None:
        """Kills the tool and its children. Steps that still wait never happen."""
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self.listener.close()
        self.gate.unlink()
