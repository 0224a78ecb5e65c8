"""What is looked at when all is quiet."""

from __future__ import annotations

import time
from random import Random

from lib.cluster import wait_until
from lib.node import Node
from lib.soaks import disks
from lib.soaks.client import Wrong
from lib.soaks.contents import contents, describe_differences
from lib.soaks.scene import Scene
from lib.soaks.situations import Situations
from lib.soaks.starts import start

SAME_SECONDS = 30
DATASET_BYTES = 3_000_000  # of an empty node
NAMES = ("same", "idle", "disk", "memory", "situations")


class Checks:
    """Each public method is one, in the order in which they are made."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene

    def run(self) -> None:
        """Makes all, until one fails."""
        for name in NAMES:
            if self.scene.runs(name) and not self.scene.problems:
                getattr(self, name)()

    def same(self) -> None:
        """Replicas have what their primary has."""

        def same() -> bool:
            return all(map(self.scene.follows, self.scene.nodes[1:])) and len(set(self._digests())) == 1

        try:
            wait_until("all have the same", same, SAME_SECONDS)
        except RuntimeError as error:
            links = [self.scene.info(node, "replication").get("master_link_status") for node in self.scene.nodes[1:]]
            self.scene.found(f"{error}: {self._digests()}, links {links}")
            for replica in self.scene.nodes[1:]:
                for line in describe_differences(self.scene.primary.port, replica.port, self.scene.count_databases):
                    self.scene.say(f"  {replica.name}: {line}")

    def _digests(self) -> list[str]:
        return [str(self.scene.ask(node, "DEBUG", "DIGEST")) for node in self.scene.nodes]

    def idle(self) -> None:
        """No thread works while nobody asks for anything (and no save goes on)."""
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
        """Each node, ended and started alone from its own disk, has what the primary had. Then all go on together."""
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
        self.scene.say(f"  ended and started: {', '.join(told)}; {len(expected.keys)} keys")
        self.same()

    def _synchronise(self, node: Node) -> None:
        """Has a replica take all of its primary's data anew: what it received is on its disk then."""
        again = ["REPLICAOF", "127.0.0.1", self.scene.primary.port]
        self.scene.ask_all(node, [["REPLICAOF", "NO", "ONE"], ["SET", "astray", 1], again])
        wait_until(f"the {node.name} has its primary's data", lambda: self.scene.follows(node), SAME_SECONDS)

    def situations(self) -> None:
        """Some of the situations, so that a seed's rounds have all of them."""
        number, rounds = self.scene.round - 1, self.scene.options.rounds
        every = Situations(self.scene).all()
        for name in sorted(every, key=lambda name: Random(f"{self.scene.seed} {name}").random())[number::rounds]:
            try:
                every[name]()
            except (OSError, RuntimeError, Wrong) as error:
                self.scene.found(f"situation {name}: {error!r}")

    def memory(self) -> None:
        """FLUSHALL gives it back."""
        if self.scene.random.random() > 0.25:
            return
        self.scene.ask(self.scene.primary, "FLUSHALL")
        try:
            wait_until("memory is back after FLUSHALL", lambda: self._dataset() < DATASET_BYTES)
        except RuntimeError as error:
            self.scene.found(f"{error}: {self.scene.primary.call('INFO', 'memory')}")
        if size := self.scene.ask(self.scene.primary, "DBSIZE"):
            self.scene.found(f"DBSIZE after FLUSHALL: {size}")

    def _dataset(self) -> int:
        return int(self.scene.info(self.scene.primary, "memory")["used_memory_dataset"])
