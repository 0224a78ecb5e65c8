"""The steady client. It has its own process, so that the neighbour cannot delay it by holding Python's lock."""

import itertools
import select
import socket
import struct
import subprocess
import sys
import time

from lib.neighbours.clients import Clients, encode
from lib.node import ROOT, Node

KEYS = 128  # enough to reach nearly all of 32 cores
PAUSE_SECONDS = 0.001
SO_TIMESTAMPNS = 35
TIMESPEC = struct.Struct("ll")


def cpu_seconds(pid: int) -> float:
    """Reads the clock of clock_getcpuclockid(3). Unlike `Node.cpu_seconds`, this is cheap enough for every request."""
    return time.clock_gettime(~pid << 3 | 2)


class Steady:
    """Alternates small SETs and GETs until `finish` or `close`."""

    def __init__(self, node: Node) -> None:
        command = [sys.executable, "-m", __name__, str(node.port), str(node.process.pid)]
        self.process = subprocess.Popen(command, cwd=ROOT / "scripts", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.process.stdout
        self.process.stdout.readline()

    def finish(self) -> tuple[float, float]:
        """Returns the longest wait in milliseconds, by the wall clock and by the server's CPU clock."""
        output, _ = self.process.communicate()
        if self.process.returncode:
            raise RuntimeError("the steady client failed")
        wall, cpu = map(float, output.split())
        return wall * 1000, cpu * 1000

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


def time_request(tcp: socket.socket, pid: int, request: bytes, expected: bytes) -> tuple[float, float]:
    """Returns the wait in wall and CPU seconds. It ends when the kernel has the reply, however late this process wakes up."""
    cpu_before, sent = cpu_seconds(pid), time.time()
    tcp.sendall(request)
    reply, stamps, _, _ = tcp.recvmsg(256, socket.CMSG_SPACE(TIMESPEC.size))
    cpu, arrived = cpu_seconds(pid) - cpu_before, time.time()
    if reply != expected:
        sys.exit(f"the steady client expected {expected!r}, and received {reply!r}")
    if stamps:
        seconds, nanoseconds = TIMESPEC.unpack(stamps[0][2])
        arrived = seconds + nanoseconds / 1e9
    return arrived - sent, min(cpu, arrived - sent)


def main(port: int, pid: int) -> None:
    exchanges = []
    for number in range(KEYS):
        exchanges += [(encode("SET", f"steady:{number}", "v"), b"+OK\r\n"), (encode("GET", f"steady:{number}"), b"$1\r\nv\r\n")]
    with Clients(port) as clients:
        tcp = clients.dial()
        tcp.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        for exchange in exchanges:
            time_request(tcp, pid, *exchange)
        print("ready", flush=True)
        longest_wall = longest_cpu = 0.0
        for exchange in itertools.cycle(exchanges):
            wall, cpu = time_request(tcp, pid, *exchange)
            longest_wall, longest_cpu = max(longest_wall, wall), max(longest_cpu, cpu)
            if select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
                break
    print(longest_wall, longest_cpu)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
