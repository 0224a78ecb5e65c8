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

SYNC_SECONDS = 30
MAX_EMPTY_DATASET_BYTES = 3_000_000  # the maximum used_memory_dataset of an empty node
NAMES = ("same", "idle", "disk", "memory", "situations")


class Checks:
    """The checks listed in `NAMES`, one method each, in execution order."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene

    def run(self) -> None:
        """Runs the enabled checks, stopping at the first failure."""
        for name in NAMES:
            if self.scene.is_enabled(name) and not self.scene.problems:
                getattr(self, name)()

    def same(self) -> None:
        """Checks that the replicas have the same data as their primary."""

        def same() -> bool:
            return all(map(self.scene.is_synced, self.scene.nodes[1:])) and len(set(self._digests())) == 1

        try:
            wait_until("all digests match", same, SYNC_SECONDS)
        except RuntimeError as error:
            links = [self.scene.info(node, "replication").get("master_link_status") for node in self.scene.nodes[1:]]
            self.scene.report_problem(f"{error}: {self._digests()}, links {links}")
            for replica in self.scene.nodes[1:]:
                for line in describe_differences(self.scene.primary.port, replica.port, self.scene.database_count):
                    self.scene.log(f"  {replica.name}: {line}")

    def _digests(self) -> list[str]:
        return [str(self.scene.call(node, "DEBUG", "DIGEST")) for node in self.scene.nodes]

    def idle(self) -> None:
        """Checks that a node uses little CPU when there are no requests and no save is running."""
        for node in self.scene.nodes[:2]:
            wait_until("nothing is being saved", lambda node=node: not self._is_saving(node))  # type: ignore[misc]
            used = [self._measure_cpu(node)]
            while used[-1] > 0.3 and len(used) < 4:
                used.append(self._measure_cpu(node))
            if used[-1] > 0.3:
                self.scene.report_problem(f"the {node.name} is idle, but uses {used[-1]:.2f} s of CPU time per second")
            self._check_idle_info(node)

    def _is_saving(self, node: Node) -> bool:
        info = self.scene.info(node, "persistence")
        return "1" in (info["rdb_bgsave_in_progress"], info["aof_rewrite_in_progress"])

    def _measure_cpu(self, node: Node) -> float:
        before = node.cpu_seconds()
        time.sleep(1)
        return node.cpu_seconds() - before

    def _check_idle_info(self, node: Node) -> None:
        info = self.scene.info(node)
        for name, maximum in (
            ("blocked_clients", 0),
            ("connected_clients", 5),
            ("used_memory", 1 << 40),
            ("mem_clients_normal", 1 << 40),
        ):
            if not 0 <= int(info[name]) <= maximum:
                self.scene.report_problem(f"the {node.name} is idle, but INFO reports {name}:{info[name]}")

    def disk(self) -> None:
        """Checks that each node's files hold the primary's data by loading them in isolation. Then restarts the node."""
        expected = contents(self.scene.primary.port, self.scene.database_count)
        restarts = []
        for node in reversed(self.scene.nodes):
            setup = self.scene.setups[node.name]
            how = self.scene.random.choice(disks.stop_methods(setup))
            if how == disks.FULL_SYNC:
                self._force_full_sync(node)
            problems = disks.stop(node, how) + disks.verify_copy(setup, node, how, expected, self.scene.database_count)
            for problem in problems:
                self.scene.report_problem(problem)
            start(self.scene, node)
            restarts.append(f"{node.name} by {how}")
        self.scene.log(f"  restarted: {', '.join(restarts)}; {len(expected.keys)} keys")
        self.same()

    def _force_full_sync(self, node: Node) -> None:
        """Forces a full sync, after which the received snapshot is on the replica's disk."""
        replicaof = ["REPLICAOF", "127.0.0.1", self.scene.primary.port]
        self.scene.pipeline(node, [["REPLICAOF", "NO", "ONE"], ["SET", "astray", 1], replicaof])
        wait_until(f"the {node.name} has its primary's data", lambda: self.scene.is_synced(node), SYNC_SECONDS)

    def situations(self) -> None:
        """Runs this round's share of the fixed scenarios, so that each runs once per seed."""
        number, rounds = self.scene.round - 1, self.scene.options.rounds
        every = Situations(self.scene).all()
        for name in sorted(every, key=lambda name: Random(f"{self.scene.seed} {name}").random())[number::rounds]:
            try:
                every[name]()
            except (OSError, RuntimeError, CheckFailed) as error:
                self.scene.report_problem(f"situation {name}: {error!r}")

    def memory(self) -> None:
        """Checks, in a quarter of the rounds, that FLUSHALL frees the dataset's memory."""
        if self.scene.random.random() > 0.25:
            return
        self.scene.call(self.scene.primary, "FLUSHALL")
        try:
            wait_until("memory is freed after FLUSHALL", lambda: self._dataset() < MAX_EMPTY_DATASET_BYTES)
        except RuntimeError as error:
            self.scene.report_problem(f"{error}: {self.scene.primary.call('INFO', 'memory')}")
        if size := self.scene.call(self.scene.primary, "DBSIZE"):
            self.scene.report_problem(f"DBSIZE after FLUSHALL: {size}")

    def _dataset(self) -> int:
        return int(self.scene.info(self.scene.primary, "memory")["used_memory_dataset"])
