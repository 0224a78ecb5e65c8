"""The connections of a bad neighbour."""

import socket
import ssl
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from typing import TypeVar

from lib.node import Connection, bulks

TIMEOUT_SECONDS = 60
T = TypeVar("T")


def encode(*args: object) -> bytes:
    return b"*%d\r\n" % len(args) + bulks(arg if isinstance(arg, bytes) else str(arg).encode() for arg in args)


def run_all(connection: Connection, commands: Sequence[Sequence[object]]) -> None:
    """Pipelines commands, and raises the first error reply."""
    for reply in connection.pipeline(commands):
        if isinstance(reply, RuntimeError):
            raise reply


def discard(connection: Connection, length: int) -> None:
    """Reads `length` bytes without parsing them, so that the client is not the bottleneck."""
    if connection.file.peek(1).startswith(b"-"):
        raise RuntimeError(connection.file.readline().decode().strip())
    while length:
        chunk = connection.file.read1(min(length, 1 << 18))
        if not chunk:
            raise ConnectionError(f"connection closed with {length} bytes to go")
        length -= len(chunk)


class Clients(ExitStack):
    """Opens connections to one server on loopback, and closes them all at the end of a `with` block."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None) -> None:
        super().__init__()
        self.port, self.tls = port, tls

    def dial(self) -> socket.socket:
        """Opens a TCP connection, without a TLS handshake."""
        return self.enter_context(socket.create_connection(("127.0.0.1", self.port), TIMEOUT_SECONDS))

    def connect(self) -> Connection:
        connection = Connection(self.port, TIMEOUT_SECONDS, wrap=lambda tcp: self.tls.wrap_socket(tcp) if self.tls else tcp)
        return self.enter_context(closing(connection))

    def connect_many(self, count: int) -> list[Connection]:
        """Connects in bursts that fit the accept queue, and waits until the server has answered every client."""
        connections: list[Connection] = []
        while len(connections) < count:
            burst = [self.connect() for _ in range(min(1000, count - len(connections)))]
            call_each(burst, "PING")
            connections += burst
        return connections


def call_each(connections: Sequence[Connection], *args: object) -> None:
    """Sends a command on all connections before it reads any reply."""
    request = encode(*args)
    for connection in connections:
        connection.socket.sendall(request)
    read_each(connections)


def read_each(connections: Sequence[Connection]) -> None:
    for connection in connections:
        if isinstance(reply := connection.exchange(b"", 1)[0], RuntimeError):
            raise reply


class Handshake:
    """A TLS client whose hello is computed in advance, so that one process can send hundreds at once."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.session = context.wrap_bio(self.incoming, self.outgoing)
        try:
            self.session.do_handshake()
        except ssl.SSLWantReadError:
            pass  # the hello is now in `outgoing`

    def send_hello(self, tcp: socket.socket) -> None:
        self.tcp = tcp
        tcp.sendall(self.outgoing.read())

    def finish_and_ping(self) -> None:
        self._complete(self.session.do_handshake)
        self.session.write(encode("PING"))
        self.tcp.sendall(self.outgoing.read())

    def read_pong(self) -> None:
        if (reply := self._complete(self.session.read)) != b"+PONG\r\n":
            raise RuntimeError(f"PING returned {reply!r}")

    def _complete(self, operation: Callable[[], T]) -> T:
        while True:
            try:
                return operation()
            except ssl.SSLWantReadError:
                self.tcp.sendall(self.outgoing.read())
            if not self.incoming.write(self.tcp.recv(1 << 16)):
                raise ConnectionError("the server closed a new TLS connection")
