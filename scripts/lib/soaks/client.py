"""A connection for soaks: pipelines of anything, errors as values, a time limit for every reply, and ways to leave early."""

from __future__ import annotations

import select
import socket
import struct
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

from lib.node import require

hiredis = require("hiredis")
ReplyError: type[Exception] = hiredis.ReplyError

Command = Sequence[Any]  # words: text, bytes and numbers

PATIENCE_SECONDS = 30.0  # no reply may take so long, however busy the machine is
LEAVING = ("close", "reset", "half-close")
TOLD_COMMANDS = 60
# What clients may be told, by how it begins.
EXPECTED = tuple(
    [
        "ERR",
        "WRONGTYPE",
        "OOM",
        "LOADING",
        "NOGROUP",
        "BUSYGROUP",
        "UNBLOCKED",
        "EXECABORT",
        "INVALIDOBJ",
        "CLUSTERDOWN",
        "TRYAGAIN",
        "MOVED",
        "ASK",
        "NOSCRIPT",
        "NOPERM",
        "READONLY",
        "MASTERDOWN",
        "NOAUTH",
        "WRONGPASS",
        "NOTBUSY", "UNKILLABLE",
    ]
)
WORRYING = ("internal", "panic", "unexpected", "Protocol error")


class Wrong(Exception):
    """What was found to be wrong."""


class Silence(Wrong):
    """A reply that does not come."""


def shown(command: Command) -> str:
    """The command as a log line has room for it."""
    return " ".join(text if len(text := str(word)) < 40 else f"{text[:30]!r}...({len(text)})" for word in command[:12])


class Client:
    """One connection to a node of this machine."""

    def __init__(self, port: int, patience: float = PATIENCE_SECONDS) -> None:
        self.port, self.patience = port, patience
        self.socket: socket.socket | None = None
        self.sent = 0
        self.errors: Counter[str] = Counter()
        self.strange: Counter[str] = Counter()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def connect(self) -> socket.socket:
        """Connects anew."""
        self.close()
        self.reader = hiredis.Reader()
        self.socket = socket.create_connection(("127.0.0.1", self.port), timeout=self.patience)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self.socket

    def close(self) -> None:
        """Ends the connection, if there is one."""
        if self.socket:
            self.socket.close()
            self.socket = None

    def ask(self, *words: object) -> Any:
        """Returns the reply to one command; an error is a value."""
        return self.pipeline([words])[0]

    def pipeline(self, commands: Iterable[Command]) -> list[Any]:
        """Sends all, then returns all replies. OSError: the connection has ended; Wrong: a reply did not come in time."""
        commands = list(commands)
        self.send(commands)
        replies: list[Any] = []
        try:
            for _ in commands:
                replies.append(self._next())
        except TimeoutError:
            raise Silence(self._silence(commands, len(replies))) from None
        return replies

    def send(self, commands: Iterable[Command]) -> None:
        """Begins to send these, whose replies are for `receive`."""
        commands = list(commands)
        connection = self.socket or self.connect()
        self.unsent = memoryview(packed(commands))
        self.sent += len(commands)
        try:
            self._push(connection)
        except OSError:
            self.close()
            raise

    def receive(self) -> Any:
        """Returns the next reply, or what a subscriber or monitor is told."""
        try:
            return self._next()
        except TimeoutError:
            raise Wrong(f"nothing came in {self.patience:.0f} s on port {self.port}") from None

    def _next(self) -> Any:
        try:
            while (reply := self.reader.gets()) is False:  # not all of it is here
                self._exchange()
        except BaseException:
            self.close()
            raise
        self._note(reply)
        return reply

    def _push(self, connection: socket.socket) -> None:
        """Sends what there is room for."""
        with suppress(BlockingIOError):
            self.unsent = self.unsent[connection.send(self.unsent[:65536], socket.MSG_DONTWAIT) :]

    def _exchange(self) -> None:
        """Sends what there is room for, and reads what has come."""
        if not self.socket:
            raise ConnectionError("closed")
        readable, writable, _ = select.select([self.socket], [self.socket] if self.unsent else [], [], self.patience)
        if not readable and not writable:
            raise TimeoutError
        if writable:
            self._push(self.socket)
        if readable:
            if not (data := self.socket.recv(1 << 18)):
                raise ConnectionError("closed")
            self.reader.feed(data)

    def _silence(self, commands: list[Command], answered: int) -> str:
        """What was asked when no reply came."""
        first = max(0, answered - TOLD_COMMANDS // 2)
        told = [f"[{n}] {shown(command)}" for n, command in enumerate(commands[first : first + TOLD_COMMANDS], first)]
        return (
            f"no reply in {self.patience:.0f} s to [{answered}] {shown(commands[answered])}, one of {len(commands)} "
            f"in a pipeline on port {self.port}: {' | '.join(told)}"
        )

    def _note(self, reply: Any) -> None:
        if isinstance(reply, ReplyError):
            text = str(reply)
            self.errors[text[:60]] += 1
            if not text.startswith(EXPECTED) or any(word in text for word in WORRYING):
                self.strange[text] += 1

    def leave(self, commands: Iterable[Command], how: str, after: float = 0) -> None:
        """Sends all at once and goes without reading: by `close`, `reset`, or `half-close` (which waits for the node's end)."""
        commands = list(commands)
        connection = self.socket or self.connect()
        connection.sendall(packed(commands))
        self.sent += len(commands)
        time.sleep(after)
        if how == "reset":
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        elif how == "half-close":
            connection.shutdown(socket.SHUT_WR)
            self._read_to_the_end(connection, commands)
        self.close()

    def _read_to_the_end(self, connection: socket.socket, commands: list[Command]) -> None:
        try:
            while connection.recv(1 << 18):
                pass
        except TimeoutError:
            self.close()
            raise Wrong(f"a connection whose sending side was closed does not end after {self._silence(commands, 0)}") from None


def packed(commands: Iterable[Command]) -> bytes:
    """The commands as they are sent."""
    return b"".join(hiredis.pack_command(tuple(command)) for command in commands)
