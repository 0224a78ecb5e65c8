"""An asyncio client for RESP2 and RESP3, for checks that drive many connections from one thread."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, cast

Command = Sequence[object]
# Long enough for a machine that stalls for several seconds.
PATIENCE = 40


@dataclass(frozen=True)
class Error:
    """An error reply."""

    text: str

    @property
    def code(self) -> str:
        return self.text.partition(" ")[0]


class Push(list[Any]):
    """A RESP3 push message."""


def encode(commands: Iterable[Command]) -> bytes:
    parts = []
    for command in commands:
        parts.append(f"*{len(command)}\r\n")
        parts += [f"${len(text)}\r\n{text}\r\n" for text in map(str, command)]
    return "".join(parts).encode("latin-1")


def parse(text: str, start: int) -> tuple[Any, int]:
    """Returns the value at `start` and its end. A map becomes a flat list. Raises EOFError if the value is incomplete."""
    end = text.find("\r\n", start)
    if end < 0:
        raise EOFError
    kind, line, end = text[start], text[start + 1 : end], end + 2
    if kind == "_" or (kind in "$*" and line == "-1"):
        return None, end
    if kind in "$=":
        stop = end + int(line)
        if stop + 2 > len(text):
            raise EOFError
        return text[end:stop], stop + 2
    if kind in "*>~%":
        items = Push() if kind == ">" else []
        for _ in range(int(line) * (2 if kind == "%" else 1)):
            item, end = parse(text, end)
            items.append(item)
        return items, end
    if kind not in ":-+,#":
        raise ValueError(f"not RESP: {text[start : start + 40]!r}")
    return int(line) if kind == ":" else Error(line) if kind == "-" else line, end


class Link(asyncio.Protocol):
    """A connection to a server on this machine."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self.received: deque[Any] = deque()
        self.on_push: Callable[[Push], None] = lambda _: None
        self._text = ""
        self._changed = asyncio.Event()

    @staticmethod
    async def open(port: int) -> Link:
        return (await asyncio.get_running_loop().create_connection(Link, "127.0.0.1", port))[1]

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def connection_lost(self, _: Exception | None) -> None:
        self._changed.set()

    def data_received(self, data: bytes) -> None:
        text, start = self._text + data.decode("latin-1"), 0
        try:
            while True:
                value, start = parse(text, start)
                self.received.append(value)
        except EOFError:
            self._text = text[start:]
        self._changed.set()

    def send(self, commands: Iterable[Command]) -> None:
        self.transport.write(encode(commands))

    async def message(self) -> Any:
        """Returns the next reply or push message."""
        while not self.received:
            if self.transport.is_closing():
                raise ConnectionError("the server closed the connection")
            self._changed.clear()
            async with asyncio.timeout(PATIENCE):
                await self._changed.wait()
        return self.received.popleft()

    async def reply(self) -> Any:
        """Returns the next reply, after passing the push messages before it to `on_push`."""
        while isinstance(value := await self.message(), Push):
            self.on_push(value)
        return value

    async def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        """Returns the replies, with errors as values."""
        self.send(commands)
        return [await self.reply() for _ in commands]

    async def call(self, *command: object) -> Any:
        """Returns the reply, and raises RuntimeError for an error."""
        (reply,) = await self.pipeline([command])
        if isinstance(reply, Error):
            raise RuntimeError(f"{command[:3]}: {reply.text}")
        return reply

    async def info(self, *sections: str) -> dict[str, str]:
        return dict(line.split(":", 1) for line in (await self.call("INFO", *sections)).splitlines() if ":" in line)

    async def wait_for(self, text: str, *command: object) -> None:
        """Repeats a command until its reply, or its error, contains `text`."""
        deadline = Deadline(f"{text} from {command}")
        while text not in str(await self.pipeline([command])):
            await deadline.pause()

    def close(self) -> None:
        self.transport.close()


class Deadline:
    """Limits a polling loop. It counts pauses instead of reading a clock, so a stall of the machine does not use it up."""

    def __init__(self, awaited: str, seconds: float = PATIENCE) -> None:
        self._awaited = awaited
        self._left = seconds

    async def pause(self) -> None:
        self._left -= 0.01
        if self._left < 0:
            raise TimeoutError(f"still waiting for {self._awaited}")
        await asyncio.sleep(0.01)
