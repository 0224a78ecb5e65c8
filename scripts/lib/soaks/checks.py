"""The checks that run after a soak round, once the clients have stopped."""

from __future__ import annotations

import time
from random import Random

from lib.cluster import wait_until
from lib.node import Node
from lib.soaks import disks
from lib.soaks.client import CheckFailed
from lib.soaks.contents import contents, describe_differences
from lib.soaks.scene import Scene
from lib.soaks.situations import Situations
from lib.soaks.starts import start

SAME_SECONDS = 30
DATASET_BYTES = 3_000_000  # the maximum used_memory_dataset of an empty node
NAMES = ("same", "idle", "disk", "memory", "situations")


class Checks:
    """The checks listed in `NAMES`, one method each, in execution order."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene

    def run(self) -> None:
        """Runs the enabled checks, stopping at the first failure."""
        for name in NAMES:
            if self.scene.runs(name) and not self.scene.problems:
                getattr(self, name)()

    def same(self) -> None:
        """Checks that the replicas have the same data as their primary."""

        def same() -> bool:
            return all(map(self.scene.follows, self.scene.nodes[1:])) and len(set(self._digests())) == 1

        try:
            wait_until("all digests match", same, SAME_SECONDS)
        except RuntimeError as error:
            links = [self.scene.info(node, "replication").get("master_link_status") for node in self.scene.nodes[1:]]
            self.scene.found(f"{error}: {self._digests()}, links {links}")
            for replica in self.scene.nodes[1:]:
                for line in describe_differences(self.scene.primary.port, replica.port, self.scene.count_databases):
                    self.scene.say(f"  {replica.name}: {line}")

    def _digests(self) -> list[str]:
        return [str(self.scene.ask(node, "DEBUG", "DIGEST")) for node in self.scene.nodes]

    def idle(self) -> None:
        """Checks that a node uses little CPU when there are no requests and no save is running."""
        for node in self.scene.nodes[:2]:
            wait_until("nothing is being saved", lambda node=node: not self._saves(node))  # type: ignore[misc]
            used = [self._cpu_of_a_second(node)]
            while used[-1] > 0.3 and len(used) < 4:
                used.append(self._cpu_of_a_second(node))
            if used[-1] > 0.3:
                self.scene.found(f"the {node.name} is idle, and uses {used[-1]:.2f} s of CPU a second")
            self._look_at_info(node)

    def _saves(self, node: Node) -> bool:
        info = self.scene.info(node, "persistence")
        return "1" in (info["rdb_bgsave_in_progress"], info["aof_rewrite_in_progress"])

    def _cpu_of_a_second(self, node: Node) -> float:
        before = node.cpu_seconds()
        time.sleep(1)
        return node.cpu_seconds() - before

    def _look_at_info(self, node: Node) -> None:
        info = self.scene.info(node)
        for name, most in (
            ("blocked_clients", 0),
            ("connected_clients", 5),
            ("used_memory", 1 << 40),
            ("mem_clients_normal", 1 << 40),
        ):
            if not 0 <= int(info[name]) <= most:
                self.scene.found(f"INFO of the {node.name}, which is idle: {name} is {info[name]}")

    def disk(self) -> None:
        """Checks that each node's files hold the primary's data by loading them in isolation. Then restarts the node."""
        expected = contents(self.scene.primary.port, self.scene.count_databases)
        told = []
        for node in reversed(self.scene.nodes):
            setup = self.scene.setups[node.name]
            how = self.scene.random.choice(disks.endings(setup))
            if how == disks.FULL_SYNC:
                self._synchronise(node)
            wrong = disks.end(node, how) + disks.look(setup, node, how, expected, self.scene.count_databases)
            for problem in wrong:
                self.scene.found(problem)
            start(self.scene, node)
            told.append(f"{node.name} by {how}")
        self.scene.say(f"  restarted: {', '.join(told)}; {len(expected.keys)} keys")
        self.same()

    def _synchronise(self, node: Node) -> None:
        """Forces a full sync, after which the received snapshot is on the replica's disk."""
        again = ["REPLICAOF", "127.0.0.1", self.scene.primary.port]
        self.scene.ask_all(node, [["REPLICAOF", "NO", "ONE"], ["SET", "astray", 1], again])
        wait_until(f"the {node.name} has its primary's data", lambda: self.scene.follows(node), SAME_SECONDS)

    def situations(self) -> None:
        """Runs this round's share of the fixed scenarios, so that each runs once per seed."""
        number, rounds = self.scene.round - 1, self.scene.options.rounds
        every = Situations(self.scene).all()
        for name in sorted(every, key=lambda name: Random(f"{self.scene.seed} {name}").random())[number::rounds]:
            try:
                every[name]()
            except (OSError, RuntimeError, CheckFailed) as error:
                self.scene.found(f"situation {name}: {error!r}")

    def memory(self) -> None:
        """Checks, in a quarter of the rounds, that FLUSHALL frees the dataset's memory."""
        if self.scene.random.random() > 0.25:
            return
        self.scene.ask(self.scene.primary, "FLUSHALL")
        try:
            wait_until("memory is freed after FLUSHALL", lambda: self._dataset() < DATASET_BYTES)
        except RuntimeError as error:
            self.scene.found(f"{error}: {self.scene.primary.call('INFO', 'memory')}")
        if size := self.scene.ask(self.scene.primary, "DBSIZE"):
            self.scene.found(f"DBSIZE after FLUSHALL: {size}")

    def _dataset(self) -> int:
        return int(self.scene.info(self.scene.primary, "memory")["used_memory_dataset"])
