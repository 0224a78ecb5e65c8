"""The three nodes of a soak test. They use Redis's default settings, except for those that the seed selects."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from lib.cluster import Cluster, fields, wait_until
from lib.node import Node, binary, free_port
from lib.soaks.client import CheckFailed, Client
from lib.soaks.setups import Setup, random_persistence

DATABASES = 3
TAGS = 8
MAX_RSS = 1 << 30  # far more than a node in a soak test should need


@dataclass
class Options:
    """The command-line options."""

    seed: int
    rounds: int
    seconds: float
    minutes: float
    cores: list[int]
    cluster: bool
    redis: bool
    port: int | None
    events: list[str]
    skip: list[str]
    keep: Path
    show: int


class Scene:
    """A primary and two replicas, with helpers to send them commands and record problems."""

    def __init__(self, options: Options, seed: int, running: ExitStack) -> None:
        self.options, self.seed, self.running, self.random = options, seed, running, random.Random(seed)
        self.problems: list[str] = []
        self.errors: Counter[str] = Counter()
        self.cluster = options.cluster
        self.round, self.stopping, self.finished, self.flushes = 0, False, False, "nothing"
        # Clients may do anything to the first `databases` databases. Databases `verified_db` and `verified_db + 1` hold
        # verified data, and are not targets of FLUSHDB or SWAPDB.
        self.databases, self.verified_db = (1, 0) if options.cluster else (DATABASES, DATABASES)
        self.tags = range(TAGS if options.cluster else 0)
        self.database_count = 1 if options.cluster else DATABASES + 2
        self.setups: dict[str, Setup] = {}
        self.primary = self._start("primary", 0, self._cores(), running)
        self.replica = self._start("replica", 1, self._cores(), running)
        self.peer = self._start("redis", 2, 0, running)
        self.nodes = (self.primary, self.replica, self.peer)
        if options.cluster:
            Cluster(self.nodes, 1)
        threading.Thread(target=self._watch_memory, daemon=True).start()
        for name, setup in self.setups.items():
            self.log(f"seed {seed}: {name} on {setup.port}: {' '.join(setup.command()[1:])}")

    def _cores(self) -> int:
        return self.random.choice(self.options.cores)

    def _start(self, name: str, number: int, cores: int, running: ExitStack) -> Node:
        port = self.options.port + number if self.options.port else free_port()
        settings = {"enable-debug-command": "yes", "enable-protected-configs": "yes", "repl-diskless-sync-delay": "0"}
        settings |= random_persistence(self.random)
        ours = cores and not self.options.redis
        if ours:
            settings |= {"data-cores": str(cores), "pin-cores": "no"}
        if self.random.random() < 0.3:
            settings |= {
                "maxmemory": "200mb",
                "maxmemory-policy": self.random.choice(("noeviction", "volatile-lru", "volatile-ttl")),
            }
        if self.options.cluster:  # disable failover, so that the primary keeps its role when it is killed
            settings |= {"cluster-enabled": "yes", "cluster-replica-no-failover": "yes"}
        elif number:
            settings["replicaof"] = f"127.0.0.1 {self.setups['primary'].port}"
        setup = self.setups[name] = Setup(binary() if ours else "redis-server", port, settings)
        return running.enter_context(Node(setup.command(), port, name=name))

    def _watch_memory(self) -> None:
        """Kills a node with runaway memory use before it exhausts the machine's memory."""
        while not self.finished:
            for node in self.nodes:
                if node.alive() and rss_bytes(node) > MAX_RSS:
                    node.process.kill()
                    self.report_problem(f"the {node.name} exceeded {MAX_RSS >> 20} MB, and was killed")
            time.sleep(0.1)

    def check_exits(self) -> None:
        """Reports nodes that exited unexpectedly or panicked."""
        self.finished = True
        for node in self.nodes:
            if not node.alive():
                self.report_problem(f"the {node.name} exited with status {node.process.returncode}: {node.log_tail(5)}")
            if "panicked" in node.log_tail(100_000):
                self.report_problem(f"the {node.name} has panicked")

    def log(self, text: str) -> None:
        """Prints a line with a timestamp."""
        print(f"{time.strftime('%H:%M:%S')} {text}", flush=True)

    def report_problem(self, problem: str) -> None:
        """Records and prints a problem."""
        self.problems.append(problem)
        self.log(f"WRONG (seed {self.seed}, round {self.round}): {problem}")

    def is_enabled(self, name: str) -> bool:
        """Returns whether the named event, check or client is enabled."""
        return name not in self.options.skip

    def call(self, node: Node, *args: object) -> Any:
        """Runs one command on a new connection. Error replies and connection errors are returned, not raised."""
        return self.pipeline(node, [args])[0]

    def retry_until_ok(self, node: Node, *args: object) -> None:
        """Retries a command until it returns OK. Other clients may exhaust maxclients or kill the connection."""
        wait_until(f"{' '.join(map(str, args))} on the {node.name} is OK", lambda: self.call(node, *args) == b"OK", 30)

    def pipeline(self, node: Node, commands: list[Any]) -> list[Any]:
        """Like `call`, for a pipeline."""
        with Client(node.port) as client:
            try:
                return client.pipeline([[str(arg) for arg in command] for command in commands])
            except OSError as error:
                return [error] * len(commands)
            except CheckFailed as failure:
                self.report_problem(str(failure))
                return [failure] * len(commands)
            finally:
                self.record_errors(client)

    def record_errors(self, client: Client) -> None:
        """Adds a client's errors to the totals, and reports the unexpected ones."""
        self.errors += client.errors
        for text, count in client.unexpected.items():
            self.report_problem(f"{count} times {text}")

    def info(self, node: Node, section: str = "everything") -> dict[str, str]:
        """Returns the fields of an INFO section."""
        return fields(node.call("INFO", section, timeout=60))

    def is_synced(self, node: Node) -> bool:
        """Returns whether a replica is connected and has finished syncing."""
        info = self.info(node, "replication")
        return info.get("master_link_status") == "up" and info["master_sync_in_progress"] == "0"


def rss_bytes(node: Node) -> int:
    """Returns a node's RSS in bytes."""
    try:
        return int(Path(f"/proc/{node.process.pid}/statm").read_text().split()[1]) * 4096
    except (OSError, IndexError):
        return 0
