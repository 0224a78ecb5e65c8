"""Helpers for the fixed scenarios. They start nodes, with a core count that the seed selects, and check their state."""

from __future__ import annotations

import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from lib.cluster import fields, wait_until
from lib.node import Node, binary, free_port
from lib.soaks.client import CheckFailed, Client
from lib.soaks.scene import Scene
from lib.soaks.setups import Setup

TIMEOUT_SECONDS = 10.0  # the timeout for operations that normally take milliseconds
KEYS = ("a0", "b0", "c1")  # owned by different cores on a three-core node


class ScenarioGroup:
    """The base class of each group of scenarios."""

    def __init__(self, scene: Scene) -> None:
        self.scene, self.random = scene, scene.random

    @contextmanager
    def _node(self, prefix: Sequence[str] = (), /, **settings: str) -> Iterator[Node]:
        """Starts a node with these extra settings, and with `prefix` prepended to its command line."""
        ours = not self.scene.options.redis
        cores = {"data-cores": str(self.random.choice(self.scene.options.cores)), "pin-cores": "no"} if ours else {}
        every = {**cores, "enable-debug-command": "yes", "repl-diskless-sync-delay": "0"}
        every |= {name.replace("_", "-"): value for name, value in settings.items()}
        setup = Setup(binary() if ours else "redis-server", free_port(), every)
        with Node([*prefix, *setup.command()], setup.port, name="single") as node:
            try:
                yield node
            except OSError as error:
                if node.alive() or node.process.returncode == -signal.SIGKILL:
                    raise
                log = [line for line in node.log_tail(200).splitlines() if "panicked" in line or " # " in line]
                raise CheckFailed(f"the node exited with status {node.process.returncode}: {log[-3:]}") from error

    def _client(self, node: Node) -> Client:
        return Client(node.port, TIMEOUT_SECONDS)

    def _restart(self, node: Node) -> None:
        """Kills the node with SIGKILL and restarts it."""
        node.kill()
        node.start()

    def _expect_eq(self, what: str, found: Any, expected: Any) -> None:
        if found != expected:
            raise CheckFailed(f"{what}: {found!r:.200}, expected {expected!r:.200}")

    def _persistence(self, node: Node) -> dict[str, str]:
        return fields(node.call("INFO", "persistence"))

    def _wait_for_save(self, node: Node) -> None:
        wait_until("BGSAVE ends", lambda: self._persistence(node)["rdb_bgsave_in_progress"] == "0", TIMEOUT_SECONDS)

    def _wait_for_rewrite(self, node: Node) -> None:
        states = ("aof_rewrite_scheduled", "aof_rewrite_in_progress")
        wait_until("the rewrite ends", lambda: "1" not in map(self._persistence(node).get, states), TIMEOUT_SECONDS)

    def _is_up(self, replica: Node) -> bool:
        return fields(replica.call("INFO", "replication")).get("master_link_status") == "up"
