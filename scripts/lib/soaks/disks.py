"""Stops nodes and starts each in isolation from a copy of its files. No key may be missing, and no deleted key may return."""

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
# The settings to remove so that the copy runs standalone and without eviction.
ALONE: dict[str, str | None] = dict.fromkeys(
    ("replicaof", "cluster_enabled", "cluster_replica_no_failover", "cluster_node_timeout", "maxmemory", "maxmemory_policy")
)


def endings(setup: Setup) -> list[str]:
    """Returns the ways to stop a node that leave all its data on disk."""
    ways = ["SIGTERM", "SHUTDOWN", "SHUTDOWN SAVE"] if setup.appends or setup.saves else ["SHUTDOWN SAVE"]
    if setup.appends:
        return [*ways, "kill", "kill", "kill"]
    return [*ways, "SAVE, then kill", *([FULL_SYNC] * 2 if "replicaof" in setup.settings else [])]


def end(node: Node, how: str) -> list[str]:
    """Stops a node. Returns the problems found."""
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
        return [f"the {node.name} did not exit within {END_SECONDS} s after {how}"]
    # Check only this process's temporary files: an earlier, killed process may have left others.
    own = [path.name for path in node.folder.glob("temp-*") if str(node.process.pid) in re.split("[-.]", path.name)]
    left = own if how.startswith(("SIG", "SHUT")) else []
    return [f"the {node.name} was stopped by {how} and left {left} behind"] if left else []


def look(setup: Setup, node: Node, how: str, expected: Contents, databases: int) -> list[str]:
    """Starts a copy of a stopped node. Returns its differences from `expected`."""
    port = free_port()
    with Node(setup.command(port=str(port), **ALONE), port, name=f"{node.name}-alone", copy_of=node.folder):
        found = contents(port, databases)
    told = f"the {node.name}, stopped by {how} and restarted in isolation"
    return [f"{told}: {difference}" for difference in differences(expected, found)]


def keep(node: Node, place: Path) -> None:
    """Saves a node's files for debugging. A running node may delete some during the copy."""
    shutil.rmtree(place, ignore_errors=True)
    with suppress(shutil.Error):
        shutil.copytree(node.folder, place)
