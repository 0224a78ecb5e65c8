"""Starts a primary and its replica, and reads their AOFs."""

from contextlib import ExitStack

from lib import peers
from lib.link import Link
from lib.node import Node

# So high that a stalled machine causes no BUSY. Disturbances lower it for a while.
BUSY_THRESHOLD = 600_000
SETTINGS = {
    "appendonly": "yes",
    "appendfsync": "no",
    "auto-aof-rewrite-percentage": 0,
    "busy-reply-threshold": BUSY_THRESHOLD,
    "cluster-node-timeout": 120_000,
    "enable-debug-command": "yes",
    "maxmemory-policy": "volatile-random",
    "notify-keyspace-events": "KA",
    "repl-diskless-sync-delay": 0,
}


def start(stack: ExitStack, program: str, cores: int, cluster: bool) -> dict[str, Node]:
    nodes = {}
    for name in ("primary", "replica"):
        settings = SETTINGS | {"cluster-enabled": "yes" if cluster else "no"}
        nodes[name] = stack.enter_context(peers.start(program, name, settings, cores))
        stack.callback(nodes[name].kill)
    return nodes


async def join(nodes: dict[str, Node], cluster: bool) -> None:
    """Returns when the replica is in sync, and appends whatever follows to its AOF."""
    primary = await Link.open(nodes["primary"].port)
    replica = await Link.open(nodes["replica"].port)
    if cluster:
        await primary.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        await replica.call("CLUSTER", "MEET", "127.0.0.1", nodes["primary"].port)
        await replica.wait_for("'OK'", "CLUSTER", "REPLICATE", await primary.call("CLUSTER", "MYID"))
        for link in (primary, replica):
            await link.wait_for("cluster_state:ok", "CLUSTER", "INFO")
    else:
        await replica.call("REPLICAOF", "127.0.0.1", nodes["primary"].port)
    for state in ("master_link_status:up", "aof_enabled:1", "aof_rewrite_scheduled:0", "aof_rewrite_in_progress:0"):
        await replica.wait_for(state, "INFO", "replication", "persistence")
    primary.close()
    replica.close()


def appended(node: Node) -> bytes:
    """Returns the incremental part of the AOF. The base is empty."""
    folder = node.folder / "appendonlydir"
    entries = [line.split() for line in (folder / "appendonly.aof.manifest").read_text().splitlines()]
    return b"".join((folder / entry[1]).read_bytes() for entry in entries if entry[entry.index("type") + 1] == "i")
