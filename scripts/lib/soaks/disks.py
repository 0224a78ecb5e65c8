"""Ends nodes, and starts each alone from a copy of its folder: it must have everything, and nothing that was deleted."""

from __future__ import annotations

import re
import shutil
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

from lib.cluster import wait_until
from lib.node import Node, free_port
from lib.soaks.client import Client
from lib.soaks.contents import Contents, contents, differences
from lib.soaks.setups import Setup

END_SECONDS = 30
FULL_SYNC = "a full synchronisation, then kill"
# What would make a copy something else than a node by itself.
ALONE: dict[str, str | None] = dict.fromkeys(
    ("replicaof", "cluster_enabled", "cluster_replica_no_failover", "cluster_node_timeout", "maxmemory", "maxmemory_policy")
)


def endings(setup: Setup) -> list[str]:
    """The ways to end a node after which all is on its disk."""
    ways = ["SIGTERM", "SHUTDOWN", "SHUTDOWN SAVE"] if setup.appends or setup.saves else ["SHUTDOWN SAVE"]
    if setup.appends:
        return [*ways, "kill", "kill", "kill"]
    return [*ways, "SAVE, then kill", *([FULL_SYNC] * 2 if "replicaof" in setup.settings else [])]


def end(node: Node, how: str) -> list[str]:
    """Ends a node. Returns what is wrong."""
    if how == "SIGTERM":
        node.process.send_signal(signal.SIGTERM)
    elif how.startswith("SHUTDOWN"):
        with Client(node.port) as client, suppress(OSError):
            client.ask(*how.split())
    else:
        if how.startswith("SAVE"):
            wait_until("SAVE works", lambda: node.call("SAVE", timeout=END_SECONDS) == "OK", END_SECONDS)
        node.kill()
    try:
        node.process.wait(END_SECONDS)
    except subprocess.TimeoutExpired:
        node.kill()
        return [f"the {node.name} does not end in {END_SECONDS} s after {how}"]
    # Its own: a killed one before it may have left some.
    own = [path.name for path in node.folder.glob("temp-*") if str(node.process.pid) in re.split("[-.]", path.name)]
    left = own if how.startswith(("SIG", "SHUT")) else []
    return [f"the {node.name} ended by {how} and left {left} behind"] if left else []


def look(setup: Setup, node: Node, how: str, expected: Contents, databases: int) -> list[str]:
    """Starts a copy of a node that has ended. Returns what differs from the expected."""
    port = free_port()
    with Node(setup.command(port=str(port), **ALONE), port, name=f"{node.name}-alone", copy_of=node.folder):
        found = contents(port, databases)
    told = f"the {node.name}, ended by {how} and started alone from its own disk"
    return [f"{told}: {difference}" for difference in differences(expected, found)]


def keep(node: Node, place: Path) -> None:
    """Copies the files of a node to where they stay. One that runs may remove some meanwhile."""
    shutil.rmtree(place, ignore_errors=True)
    with suppress(shutil.Error):
        shutil.copytree(node.folder, place)
