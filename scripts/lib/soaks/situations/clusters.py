"""Situations of cluster nodes."""

from __future__ import annotations

import time

from lib.cluster import fields, slot_of
from lib.soaks.situations.stage import Stage


class Clusters(Stage):
    """Each public method is one."""

    def slot_lost_in_script(self) -> None:
        """A script that has begun ends, though its slot goes, or another one and with it the cluster."""
        script = "redis.call('set', KEYS[1], 1) for i = 1, 3e7 do end return redis.call('set', KEYS[2], 1)"
        with self._node(cluster_enabled="yes") as node, self._client(node) as client:
            node.serve_all_slots()
            client.send([["EVAL", script, 2, "{k}1", "{k}2"]])
            time.sleep(0.02)
            node.call("CLUSTER", "DELSLOTS", self.random.choice((0, slot_of("k"))))
            if (reply := client.receive()) != b"OK":  # it may have come too late to begin
                self._is(f"keys of a script that was told {reply}", node.call("DBSIZE"), 0)

    def slots_of_keys(self) -> None:
        """A cluster node that has keys and no slots takes those of its keys."""
        with self._node(cluster_enabled="yes", appendonly="yes") as node:
            node.serve_all_slots()
            node.call("SET", "a0", 1)
            node.kill()
            (node.folder / "nodes.conf").unlink()
            node.start()
            told = fields(node.call("CLUSTER", "INFO"))
            self._is("slots of a cluster node with one key and without nodes.conf", told["cluster_slots_assigned"], "1")
