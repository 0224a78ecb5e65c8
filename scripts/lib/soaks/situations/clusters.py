"""Scenarios for cluster nodes."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager

from lib.cluster import Cluster, fields, slot_of, wait_until
from lib.node import Node
from lib.soaks.situations.stage import TIMEOUT_SECONDS, ScenarioGroup

SLOT = slot_of("k")  # the first of two primaries owns it
TWO_WRITES = "redis.call('set', KEYS[1], 1) for i = 1, 3e7 do end return redis.call('set', KEYS[2], 1)"
REFUSE_REPLICAS = ("ACL", "SETUSER", "default", "-psync", "-sync")


class Clusters(ScenarioGroup):
    """Each public method is one scenario."""

    @contextmanager
    def _pair(self, primaries: int) -> Iterator[tuple[Node, Node]]:
        """Yields the two nodes of a new cluster. If `primaries` is 1, the first node is the primary."""
        with self._node(cluster_enabled="yes") as one, self._node(cluster_enabled="yes") as other:
            for epoch, node in enumerate((one, other), 1):
                node.call("CLUSTER", "SET-CONFIG-EPOCH", epoch)
            Cluster([one, other], primaries)
            yield one, other

    @contextmanager
    def _running_script(self, node: Node) -> Iterator[None]:
        """Runs the block between a script's two writes to an empty node. Checks that both writes or neither took effect."""
        with self._client(node) as client:
            client.send([["EVAL", TWO_WRITES, 2, "{k}1", "{k}2"]])
            time.sleep(0.02)
            yield
            reply = client.receive()  # an error if the block ran before the script started
            self._expect_eq(f"keys of a script that returned {reply}", node.call("DBSIZE"), 2 if reply == b"OK" else 0)

    def slot_lost_in_script(self) -> None:
        """A running script completes even if DELSLOTS removes its slot, or removes another and takes the cluster down."""
        with self._node(cluster_enabled="yes") as node:
            node.serve_all_slots()
            with self._running_script(node):
                node.call("CLUSTER", "DELSLOTS", self.random.choice((0, SLOT)))

    def slot_moved_in_script(self) -> None:
        """A running script can create keys even if its slot starts migrating."""
        with self._pair(primaries=2) as (source, target), self._running_script(source):
            source.call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", target.call("CLUSTER", "MYID"))

    def role_lost_in_script(self) -> None:
        """A running script completes even if its node becomes a replica."""
        with self._pair(primaries=1) as (primary, replica):
            replica.call(*REFUSE_REPLICAS)  # otherwise a full sync would overwrite the script's writes
            with self._running_script(primary):
                replica.call("CLUSTER", "FAILOVER", "TAKEOVER")

    def wait_across_failover(self) -> None:
        """WAIT does not confirm a write lost in a failover, even after its node becomes the primary again."""
        with self._pair(primaries=1) as (one, other), self._client(one) as client:
            client.pipeline([REFUSE_REPLICAS, ["CLIENT", "KILL", "TYPE", "replica"]])
            self._expect_eq("a write on a primary whose replica is cut off", client.call("SET", "lost", 1), b"OK")
            client.send([["WAIT", 1, 0]])
            wait_until("WAIT blocks", lambda: fields(one.call("INFO", "clients"))["blocked_clients"] == "1", TIMEOUT_SECONDS)
            self._take_over(other, one)
            one.call("ACL", "SETUSER", "default", "+@all")
            self._take_over(one, other)
            one.call("SET", "later", "x" * 1000)  # advances the replication offset past the lost write
            self._expect_eq("WAIT for a write that is lost", str(client.receive()).split()[0], "UNBLOCKED")

    def _take_over(self, replica: Node, primary: Node) -> None:
        replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
        wait_until("the former primary is a connected replica", lambda: self._is_up(primary), 2 * TIMEOUT_SECONDS)

    def keys_of_moved_slot(self) -> None:
        """After a restart, stale keys of a migrated slot must not stay hidden: they would reappear if the slot moved back."""
        with self._pair(primaries=2) as (source, target), self._client(source) as client:
            self._expect_eq("a key is saved", client.pipeline([["SET", "k", "old"], ["SAVE"], ["DEL", "k"]]), [b"OK", b"OK", 1])
            for node in (target, source):
                node.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.call("CLUSTER", "MYID"))
            source.call("CLUSTER", "SAVECONFIG")
            self._restart(source)
            is_open = f"[{SLOT}-<-" in source.call("CLUSTER", "NODES")  # redis-cli --cluster check reports importing slots
            self._expect_eq("another node's slot is marked as importing if its keys remain", is_open, source.call("DBSIZE") > 0)

    def slots_of_keys(self) -> None:
        """A cluster node that starts with keys but no slots claims the slots of those keys."""
        with self._node(cluster_enabled="yes", appendonly="yes") as node:
            node.serve_all_slots()
            node.call("SET", "a0", 1)
            node.kill()
            (node.folder / "nodes.conf").unlink()
            node.start()
            info = fields(node.call("CLUSTER", "INFO"))
            self._expect_eq("slots of a cluster node with one key and without nodes.conf", info["cluster_slots_assigned"], "1")
