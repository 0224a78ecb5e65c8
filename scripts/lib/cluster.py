"""Forms a cluster of local node processes for tests and benchmarks."""

from __future__ import annotations

import binascii
import time
from collections.abc import Callable, Sequence
from itertools import cycle

from lib.node import SLOTS, Connection, Node

TIMEOUT_SECONDS = 120
VALUE = "x" * 64  # the value that `Cluster.load` writes


def slot_of(key: str) -> int:
    """Returns a key's hash slot, honoring hash tags."""
    tag, end, _ = key.partition("{")[2].partition("}")
    return binascii.crc_hqx((tag if tag and end else key).encode(), 0) % SLOTS


def wait_until(what: str, condition: Callable[[], object], seconds: float = TIMEOUT_SECONDS) -> None:
    """Polls until `condition` is true. Connection errors and error replies count as false."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        try:
            if condition():
                return
        except (OSError, RuntimeError):
            pass
        time.sleep(0.05)
    raise RuntimeError(f"timed out after {seconds} s waiting for: {what}")


def fields(text: str) -> dict[str, str]:
    """Parses the `name:value` lines of a reply such as INFO."""
    return {name: value for name, colon, value in (line.partition(":") for line in text.split("\r\n")) if colon}


def form_group(nodes: Sequence[Node]) -> None:
    """Makes nodes with `group-name` the voters of a new group, whose primary is the first."""
    primary = nodes[0]
    primary.call("CLUSTER", "VOTERS", "CREATE")
    name = primary.call("CLUSTER", "MYID")

    def add(node: Node) -> None:
        primary.call("CLUSTER", "MEET", "127.0.0.1", node.port)
        wait_until("the node to discover its primary", lambda: node.call("CLUSTER", "REPLICATE", name) == "OK")
        wait_until("a new voter", lambda: primary.call("CLUSTER", "VOTERS", "ADD", node.call("CLUSTER", "MYID")) == "OK")

    for node in nodes[1:]:
        add(node)


class Cluster:
    """A cluster whose first nodes are the primaries. The rest are assigned to them round-robin as replicas."""

    def __init__(self, nodes: Sequence[Node], primaries: int = 3) -> None:
        self.nodes = {node.port: node for node in nodes}
        self.primaries = primaries
        owners, replicas = nodes[:primaries], nodes[primaries:]
        self.replicated = len(replicas) >= self.primaries
        for number, node in enumerate(owners):
            first, end = SLOTS * number // self.primaries, SLOTS * (number + 1) // self.primaries
            node.call("CLUSTER", "ADDSLOTSRANGE", first, end - 1)
        for node in nodes[1:]:
            nodes[0].call("CLUSTER", "MEET", "127.0.0.1", node.port)
        for replica, primary in zip(replicas, cycle(owners), strict=False):
            self.replicate(replica, primary)
        self.wait_until_whole()

    def replicate(self, replica: Node, primary: Node) -> None:
        """Sends CLUSTER REPLICATE, retrying until the replica has discovered the primary."""
        name = primary.call("CLUSTER", "MYID")
        wait_until("the replica to discover its primary", lambda: replica.call("CLUSTER", "REPLICATE", name) == "OK")

    def wait_until_whole(self) -> None:
        """Waits until all nodes see each other as healthy and every replica has caught up."""

        def is_healthy() -> bool:
            offsets: dict[int, list[int]] = {}
            for node in self.nodes.values():
                lines = node.call("CLUSTER", "NODES").splitlines()
                if len(lines) != len(self.nodes) or any({"fail", "fail?"} & set(line.split()[2].split(",")) for line in lines):
                    return False
                if "cluster_state:ok" not in node.call("CLUSTER", "INFO"):
                    return False
                info = fields(node.call("INFO", "replication"))
                if info["role"] == "slave":
                    if info["master_link_status"] != "up" or info.get("master_sync_in_progress") != "0":
                        return False
                    offsets.setdefault(int(info["master_port"]), []).append(int(info["slave_repl_offset"]))
                else:
                    offsets.setdefault(node.port, []).append(int(info["master_repl_offset"]))
            replicated = all(len(each) > 1 for each in offsets.values()) or not self.replicated
            return len(offsets) == self.primaries and replicated and all(len(set(each)) == 1 for each in offsets.values())

        wait_until("a healthy cluster whose replicas have caught up", is_healthy)

    def owners(self) -> dict[int, set[int]]:
        """Returns the slots of each primary, keyed by its port."""
        found: dict[int, set[int]] = {}
        for first, last, primary, *_ in next(iter(self.nodes.values())).call("CLUSTER", "SLOTS"):
            found.setdefault(primary[1], set()).update(range(first, last + 1))
        return found

    def load(self, count: int) -> list[str]:
        """Writes `count` keys and returns their names."""
        keys = [f"loaded:{number}" for number in range(count)]
        for port, slots in self.owners().items():
            connection = Connection(port)
            for key in keys:
                if slot_of(key) in slots:
                    connection.call("SET", key, VALUE)
            connection.close()
        return keys
