"""Checks persistence by stopping a node and starting an isolated one from a copy of its files. No key may be missing, and no
deleted key may reappear."""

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

EXIT_SECONDS = 30
FULL_SYNC = "a full synchronisation, then kill"
# The settings to remove so that the copy runs standalone and without eviction.
ISOLATED: dict[str, str | None] = dict.fromkeys(
    ("replicaof", "cluster_enabled", "cluster_replica_no_failover", "cluster_node_timeout", "maxmemory", "maxmemory_policy")
)


def stop_methods(setup: Setup) -> list[str]:
    """Returns the ways to stop a node that leave all its data on disk."""
    methods = ["SIGTERM", "SHUTDOWN", "SHUTDOWN SAVE"] if setup.has_aof or setup.has_save_points else ["SHUTDOWN SAVE"]
    if setup.has_aof:
        return [*methods, "kill", "kill", "kill"]
    return [*methods, "SAVE, then kill", *([FULL_SYNC] * 2 if "replicaof" in setup.settings else [])]


def stop(node: Node, how: str) -> list[str]:
    """Stops a node. Returns the problems found."""
    if how == "SIGTERM":
        node.process.send_signal(signal.SIGTERM)
    elif how.startswith("SHUTDOWN"):
        with Client(node.port) as client, suppress(OSError):
            client.call(*how.split())
    else:
        if how.startswith("SAVE"):
            wait_until("SAVE succeeds", lambda: node.call("SAVE", timeout=EXIT_SECONDS) == "OK", EXIT_SECONDS)
        node.kill()
    try:
        node.process.wait(EXIT_SECONDS)
    except subprocess.TimeoutExpired:
        node.kill()
        return [f"the {node.name} did not exit within {EXIT_SECONDS} s after {how}"]
    # Check only this process's temporary files: an earlier, killed process may have left others.
    own = [path.name for path in node.folder.glob("temp-*") if str(node.process.pid) in re.split("[-.]", path.name)]
    left = own if how.startswith(("SIG", "SHUT")) else []
    return [f"the {node.name} was stopped by {how} and left {left} behind"] if left else []


def verify_copy(setup: Setup, node: Node, how: str, expected: Contents, databases: int) -> list[str]:
    """Starts a copy of a stopped node. Returns its differences from `expected`."""
    port = free_port()
    with Node(setup.command(port=str(port), **ISOLATED), port, name=f"{node.name}-alone", copy_of=node.folder):
        found = contents(port, databases)
    context = f"the {node.name}, stopped by {how} and restarted in isolation"
    return [f"{context}: {difference}" for difference in differences(expected, found)]


def keep(node: Node, place: Path) -> None:
    """Saves a node's files for debugging. A running node may delete some during the copy."""
    shutil.rmtree(place, ignore_errors=True)
    with suppress(shutil.Error):
        shutil.copytree(node.folder, place)
