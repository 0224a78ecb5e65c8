"""Sends the same bytes to several fresh servers, in alternating slices of about 40 ms, and measures their CPU time."""

import itertools
import math
import random
import socket
import statistics
import time
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from lib.bench.specs.workload import Workload, bulk
from lib.node import Node, require

SLICE_SECONDS, SLICE_BYTES, LOAD_BYTES = 0.04, 16 << 20, 96 << 20


@dataclass
class Tally:
    """One server's totals."""

    requests: int = 0
    cpu_seconds: float = 0
    reply_bytes: int = 0
    misses: int = 0
    zeros: int = 0
    error: str = ""


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = require("hiredis").Reader()
        self.cursor = b"0"

    def receive(self, count: int, tally: Tally) -> Any:
        """Counts that many replies, and returns the last."""
        reply = None
        for _ in range(count):
            while (reply := self.reader.gets()) is False:
                if not (data := self.socket.recv(1 << 16)):
                    raise ConnectionError("the server closed the connection")
                tally.reply_bytes += len(data)
                self.reader.feed(data)
            if reply == 0:
                tally.zeros += 1
            elif not reply:
                tally.misses += 1
            elif isinstance(reply, Exception):
                tally.error = str(reply)[:80]
        tally.requests += count
        return reply


class Server:
    def __init__(self, node: Node, connections: int) -> None:
        self.node = node
        self.tally = Tally()
        self.connections = [Connection(node.port) for _ in range(connections)]

    def cpu_seconds(self) -> float:
        """Reads the clock of clock_getcpuclockid(3), which covers all threads and the kernel."""
        return time.clock_gettime(~self.node.process.pid << 3 | 2)

    def play(self, waves: list[list[bytes]], load: Workload) -> float:
        """Sends each wave, which is one pipeline per connection. Returns the CPU that this took."""
        follows = "scan-incremental-iteration" in load.options
        before = self.cpu_seconds()
        for wave in waves:
            if "reconnect-interval" in load.options:
                self.connections = [Connection(self.node.port) for _ in wave]
            for client, requests in zip(self.connections, wave, strict=True):
                client.socket.sendall(requests.replace(bulk(b"0"), bulk(client.cursor), 1) if follows else requests)
            for client in self.connections:
                reply = client.receive(load.pipeline, self.tally)
                if follows and isinstance(reply, list):
                    client.cursor = reply[0]
        used = self.cpu_seconds() - before
        self.tally.cpu_seconds += used
        return used


def send_to_all(servers: list[Server], requests: Iterable[bytes]) -> None:
    remaining = iter(requests)
    while batch := list(itertools.islice(remaining, 2000)):
        for server in servers:
            server.connections[0].socket.sendall(b"".join(batch))
        for server in servers:
            server.connections[0].receive(len(batch), server.tally)


def measure(servers: list[Server], load: Workload, seconds: float) -> None:
    """Applies the load until the servers have used that much CPU on average."""
    streams = load.streams(len(servers[0].connections), seed=1)
    count = max(1, load.count // (len(streams) * load.pipeline))
    waves = ([b"".join(itertools.islice(stream, load.pipeline)) for stream in streams] for _ in range(count))
    warm_up = [next(waves)] if count > 3 else []
    for server in servers:
        server.play(warm_up, load)
        server.tally = Tally(error=server.tally.error)
    size, sent, spent = 1, 0, 0.0
    while spent < seconds and sent < LOAD_BYTES and (batch := list(itertools.islice(waves, size))):
        cpu = statistics.mean(server.play(batch, load) for server in random.sample(servers, len(servers)))
        length = sum(len(requests) for wave in batch for requests in wave)
        sent, spent = sent + length, spent + cpu
        size = math.ceil(size * min(8, SLICE_SECONDS / max(cpu, 1e-6), SLICE_BYTES / length))
        if servers[0].tally.error:
            break


def objection(ours: Tally, peer: Tally) -> str:
    """Returns why the two cannot be compared, if so."""
    if ours.error or peer.error:
        return f"our error: {ours.error}" if ours.error else f"peer's error: {peer.error}"
    if abs(ours.misses - peer.misses) + abs(ours.zeros - peer.zeros) > 0.05 * ours.requests:
        return "different hit ratios"
    if not 0.8 <= ours.reply_bytes / peer.reply_bytes <= 1.5:  # our scores have more digits
        return f"our replies are {ours.reply_bytes / peer.reply_bytes:.2f} times as long"
    return "too short" if max(ours.cpu_seconds, peer.cpu_seconds) < 0.01 else ""
