"""The soak tests' client. Supports arbitrary pipelines, errors as values, reply timeouts and abrupt disconnects."""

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

Command = Sequence[Any]  # arguments: strings, bytes or numbers

REPLY_SECONDS = 30.0  # the reply timeout, long enough for a busy machine
DISCONNECT_MODES = ("close", "reset", "half-close")
LOGGED_COMMANDS = 60
# The prefixes of acceptable error replies.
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
BUG_MARKERS = ("internal", "panic", "unexpected", "Protocol error")


class CheckFailed(Exception):
    """A check failed."""


class ReplyTimeout(CheckFailed):
    """A reply timed out."""


def abbreviate(command: Command) -> str:
    """Abbreviates a command for the log."""
    return " ".join(text if len(text := str(arg)) < 40 else f"{text[:30]!r}...({len(text)})" for arg in command[:12])


class Client:
    """A connection to a local node."""

    def __init__(self, port: int, reply_timeout: float = REPLY_SECONDS) -> None:
        self.port, self.reply_timeout = port, reply_timeout
        self.socket: socket.socket | None = None
        self.sent = 0
        self.errors: Counter[str] = Counter()
        self.unexpected: Counter[str] = Counter()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def connect(self) -> socket.socket:
        """Opens a new connection, closing any existing one."""
        self.close()
        self.reader = hiredis.Reader()
        self.socket = socket.create_connection(("127.0.0.1", self.port), timeout=self.reply_timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self.socket

    def close(self) -> None:
        """Closes the connection, if there is one."""
        if self.socket:
            self.socket.close()
            self.socket = None

    def call(self, *args: object) -> Any:
        """Sends one command and returns its reply. Error replies are returned, not raised."""
        return self.pipeline([args])[0]

    def pipeline(self, commands: Iterable[Command]) -> list[Any]:
        """Sends the commands and returns their replies. Raises OSError on a disconnect, and ReplyTimeout on a timeout."""
        commands = list(commands)
        self.send(commands)
        replies: list[Any] = []
        try:
            for _ in commands:
                replies.append(self._next())
        except TimeoutError:
            raise ReplyTimeout(self._describe_timeout(commands, len(replies))) from None
        return replies

    def send(self, commands: Iterable[Command]) -> None:
        """Starts sending the commands. Read their replies with `receive`."""
        commands = list(commands)
        connection = self.socket or self.connect()
        self.unsent = memoryview(encode_commands(commands))
        self.sent += len(commands)
        try:
            self._push(connection)
        except OSError:
            self.close()
            raise

    def receive(self) -> Any:
        """Returns the next reply, Pub/Sub message or MONITOR line."""
        try:
            return self._next()
        except TimeoutError:
            raise CheckFailed(f"no reply in {self.reply_timeout:.0f} s on port {self.port}") from None

    def _next(self) -> Any:
        try:
            while (reply := self.reader.gets()) is False:  # the reply is incomplete
                self._exchange()
        except BaseException:
            self.close()
            raise
        self._record_error(reply)
        return reply

    def _push(self, connection: socket.socket) -> None:
        """Sends as much pending output as the socket accepts."""
        with suppress(BlockingIOError):
            self.unsent = self.unsent[connection.send(self.unsent[:65536], socket.MSG_DONTWAIT) :]

    def _exchange(self) -> None:
        """Waits until the socket is ready, then sends pending output and reads available input."""
        if not self.socket:
            raise ConnectionError("closed")
        readable, writable, _ = select.select([self.socket], [self.socket] if self.unsent else [], [], self.reply_timeout)
        if not readable and not writable:
            raise TimeoutError
        if writable:
            self._push(self.socket)
        if readable:
            if not (data := self.socket.recv(1 << 18)):
                raise ConnectionError("closed")
            self.reader.feed(data)

    def _describe_timeout(self, commands: list[Command], answered: int) -> str:
        """Describes a timeout, including the commands around the unanswered one."""
        first = max(0, answered - LOGGED_COMMANDS // 2)
        context = [f"[{n}] {abbreviate(command)}" for n, command in enumerate(commands[first : first + LOGGED_COMMANDS], first)]
        return (
            f"no reply in {self.reply_timeout:.0f} s to [{answered}] {abbreviate(commands[answered])}, one of {len(commands)} "
            f"in a pipeline on port {self.port}: {' | '.join(context)}"
        )

    def _record_error(self, reply: Any) -> None:
        if isinstance(reply, ReplyError):
            text = str(reply)
            self.errors[text[:60]] += 1
            if not text.startswith(EXPECTED) or any(marker in text for marker in BUG_MARKERS):
                self.unexpected[text] += 1

    def send_and_disconnect(self, commands: Iterable[Command], how: str, after: float = 0) -> None:
        """Sends the commands and disconnects, ignoring replies. `how` is `close`, `reset` or `half-close` (waits for EOF)."""
        commands = list(commands)
        connection = self.socket or self.connect()
        connection.sendall(encode_commands(commands))
        self.sent += len(commands)
        time.sleep(after)
        if how == "reset":
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        elif how == "half-close":
            connection.shutdown(socket.SHUT_WR)
            self._read_until_eof(connection, commands)
        self.close()

    def _read_until_eof(self, connection: socket.socket, commands: list[Command]) -> None:
        try:
            while connection.recv(1 << 18):
                pass
        except TimeoutError:
            self.close()
            raise CheckFailed(f"the node kept a half-closed connection open: {self._describe_timeout(commands, 0)}") from None


def encode_commands(commands: Iterable[Command]) -> bytes:
    """Encodes the commands as RESP."""
    return b"".join(hiredis.pack_command(tuple(command)) for command in commands)
