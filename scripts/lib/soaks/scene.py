"""The three nodes of a soak, as an operator sets them up: the settings are Redis's defaults, but for what the seed draws."""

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
from lib.soaks.client import Client, Wrong
from lib.soaks.setups import Setup, draw_persistence

DATABASES = 3
TAGS = 8
MOST_MEMORY = 1 << 30  # no node of a soak has use for so much


@dataclass
class Options:
    """What the command line says."""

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
    """A primary and its two replicas, what they are asked, and what is found to be wrong."""

    def __init__(self, options: Options, seed: int, running: ExitStack) -> None:
        self.options, self.seed, self.running, self.random = options, seed, running, random.Random(seed)
        self.problems: list[str] = []
        self.errors: Counter[str] = Counter()
        self.cluster = options.cluster
        self.round, self.stopping, self.over, self.flushes = 0, False, False, "nothing"
        # Clients may do anything to the first databases, and nobody flushes or swaps the one that is kept, nor the next.
        self.databases, self.kept, self.tags = (1, 0, range(TAGS)) if options.cluster else (DATABASES, DATABASES, range(0))
        self.count_databases = 1 if options.cluster else DATABASES + 2
        self.setups: dict[str, Setup] = {}
        self.primary = self._start("primary", 0, self._cores(), running)
        self.replica = self._start("replica", 1, self._cores(), running)
        self.peer = self._start("redis", 2, 0, running)
        self.nodes = (self.primary, self.replica, self.peer)
        if options.cluster:
            Cluster(self.nodes, 1)
        threading.Thread(target=self._watch_memory, daemon=True).start()
        for name, setup in self.setups.items():
            self.say(f"seed {seed}: {name} on {setup.port}: {' '.join(setup.command()[1:])}")

    def _cores(self) -> int:
        return self.random.choice(self.options.cores)

    def _start(self, name: str, number: int, cores: int, running: ExitStack) -> Node:
        port = self.options.port + number if self.options.port else free_port()
        settings = {"enable-debug-command": "yes", "enable-protected-configs": "yes", "repl-diskless-sync-delay": "0"}
        settings |= draw_persistence(self.random)
        ours = cores and not self.options.redis
        if ours:
            settings |= {"data-cores": str(cores), "pin-cores": "no"}
        if self.random.random() < 0.3:
            settings |= {
                "maxmemory": "200mb",
                "maxmemory-policy": self.random.choice(("noeviction", "volatile-lru", "volatile-ttl")),
            }
        if self.options.cluster:  # the primary stays one, though it is killed now and then
            settings |= {"cluster-enabled": "yes", "cluster-replica-no-failover": "yes"}
        elif number:
            settings["replicaof"] = f"127.0.0.1 {self.setups['primary'].port}"
        setup = self.setups[name] = Setup(binary() if ours else "redis-server", port, settings)
        return running.enter_context(Node(setup.command(), port, name=name))

    def _watch_memory(self) -> None:
        """Ends a node that takes all memory, before it takes the machine's."""
        while not self.over:
            for node in self.nodes:
                if node.alive() and resident(node) > MOST_MEMORY:
                    node.process.kill()
                    self.found(f"the {node.name} took {MOST_MEMORY >> 20} MB, and was killed")
            time.sleep(0.1)

    def ended(self) -> None:
        """Looks for nodes that have ended by themselves, or panicked."""
        self.over = True
        for node in self.nodes:
            if not node.alive():
                self.found(f"the {node.name} has ended with {node.process.returncode}: {node.log_tail(5)}")
            if "panicked" in node.log_tail(100_000):
                self.found(f"the {node.name} has panicked")

    def say(self, text: str) -> None:
        """Prints a line."""
        print(f"{time.strftime('%H:%M:%S')} {text}", flush=True)

    def found(self, problem: str) -> None:
        """Notes what is wrong."""
        self.problems.append(problem)
        self.say(f"WRONG (seed {self.seed}, round {self.round}): {problem}")

    def runs(self, name: str) -> bool:
        """Whether the event, check or client of this name is wanted."""
        return name not in self.options.skip

    def ask(self, node: Node, *words: object) -> Any:
        """One command on a connection of its own; an error, and the end of the connection, are values."""
        return self.ask_all(node, [words])[0]

    def insist(self, node: Node, *words: object) -> None:
        """The same until the reply is OK: others may have taken the last connection, or ended this one."""
        wait_until(f"{' '.join(map(str, words))} on the {node.name} is OK", lambda: self.ask(node, *words) == b"OK", 30)

    def ask_all(self, node: Node, commands: list[Any]) -> list[Any]:
        """The same for a pipeline."""
        with Client(node.port) as client:
            try:
                return client.pipeline([[str(word) for word in command] for command in commands])
            except OSError as error:
                return [error] * len(commands)
            except Wrong as wrong:
                self.found(str(wrong))
                return [wrong] * len(commands)
            finally:
                self.note_errors(client)

    def note_errors(self, client: Client) -> None:
        """Counts what a client was told, and tells what no client may be."""
        self.errors += client.errors
        for text, count in client.strange.items():
            self.found(f"{count} times {text}")

    def info(self, node: Node, section: str = "everything") -> dict[str, str]:
        """The fields of INFO."""
        return fields(node.call("INFO", section, timeout=60))

    def follows(self, node: Node) -> bool:
        """Whether a replica has what its primary has, and hears of what comes."""
        info = self.info(node, "replication")
        return info.get("master_link_status") == "up" and info["master_sync_in_progress"] == "0"


def resident(node: Node) -> int:
    """How many bytes of memory a node has."""
    try:
        return int(Path(f"/proc/{node.process.pid}/statm").read_text().split()[1]) * 4096
    except (OSError, IndexError):
        return 0
