"""Scenarios for a primary and its replica."""

from __future__ import annotations

import socket
import time

from lib.cluster import fields, wait_until
from lib.node import Connection, Node
from lib.soaks import disks
from lib.soaks.administration import LIBRARY
from lib.soaks.client import Command
from lib.soaks.contents import contents, differences
from lib.soaks.scene import rss_bytes
from lib.soaks.situations.stage import KEYS, TIMEOUT_SECONDS, ScenarioGroup
from lib.soaks.starts import EagerReplica

MAX_RSS_BYTES = 150 << 20  # the RSS limit for a nearly empty node


class Replicas(ScenarioGroup):
    """Each public method is one scenario."""

    def replica_at_start(self) -> None:
        """A primary restarted from its snapshot handles an immediate full sync request without runaway memory use."""
        with self._node() as primary, self._node(replicaof=f"127.0.0.1 {primary.port}") as replica:
            wait_until("the replica's link is up", lambda: self._is_up(replica), TIMEOUT_SECONDS)
            with self._client(primary) as client:
                client.pipeline([["INCR", "a0"]] * 1000)
            replica.kill()
            for _ in range(4):
                disks.stop(primary, "SIGTERM")
                self._write_during_startup(primary)

    def _write_during_startup(self, primary: Node) -> None:
        early = EagerReplica(self.scene, primary, 0)
        early.start()
        primary.start()
        end = time.monotonic() + 0.4
        with self._client(primary) as client:
            while time.monotonic() < end and rss_bytes(primary) < MAX_RSS_BYTES:
                client.call("INCR", "c1")
        self._expect_eq("the RSS of a node with two keys is below 150 MB", rss_bytes(primary) < MAX_RSS_BYTES, True)
        early.join()

    def end_in_full_sync(self) -> None:
        """A primary shuts down on request, even during a full sync."""
        with self._node(rdb_key_save_delay="1000") as primary, self._client(primary) as client:
            client.pipeline([["SET", f"key{n}", n] for n in range(300)])
            with self._node(replicaof=f"127.0.0.1 {primary.port}"):
                wait_until("the transfer begins", lambda: "RDB transfer started" in primary.log_tail(), TIMEOUT_SECONDS)
                problems = disks.stop(primary, self.random.choice(("SIGTERM", "SHUTDOWN")))
            self._expect_eq("problems in a shutdown during a full sync", problems, [])

    def replica_snapshot(self) -> None:
        """A replica persists the data of a full sync, even if it loads the snapshot more slowly than it saves it."""
        with self._node() as primary, self._node(key_load_delay="2000") as replica:
            primary.call("DEBUG", "POPULATE", 100)
            replica.call("REPLICAOF", "127.0.0.1", primary.port)
            self._compare_after_crash(primary, replica, "a full sync")

    def replica_log(self) -> None:
        """A replica's AOF includes keyless commands."""
        library = LIBRARY.format(name="library", step=1)
        changes: list[Command] = [["FLUSHALL"], ["FLUSHDB"], ["SWAPDB", 0, 1], ["FUNCTION", "LOAD", library]]
        change = self.random.choice(changes)
        with self._node() as primary, self._node(appendonly="yes", appendfsync="always") as replica:
            primary.call("SET", "a0", 1)
            replica.call("REPLICAOF", "127.0.0.1", primary.port)
            self._wait_until_same(primary, replica)
            self._wait_for_rewrite(replica)
            primary.call(*change)
            primary.call("SET", "c1", 1)
            self._compare_after_crash(primary, replica, change[0])

    def _compare_after_crash(self, primary: Node, replica: Node, after: str) -> None:
        self._wait_until_same(primary, replica)
        self._restart(replica)  # restarts standalone, because its command line has no replicaof
        differing = differences(contents(primary.port, 2), contents(replica.port, 2))
        self._expect_eq(f"differences on the replica after {after}, kill -9 and a restart", differing, [])

    def snapshot_unreadable(self) -> None:
        """A replica keeps its data if the primary sends an unsupported RDB version."""
        snapshot = b"REDIS0099 and what is not known yet"
        handshake = (b"+PONG", b"+OK", b"+OK", b"+FULLRESYNC %s 0" % (b"0" * 40), b"$%d" % len(snapshot), snapshot)
        with self._node() as replica, socket.create_server(("127.0.0.1", 0)) as primary:
            primary.settimeout(TIMEOUT_SECONDS)
            replica.call("SET", "a0", 1)
            replica.call("REPLICAOF", *primary.getsockname())
            with primary.accept()[0] as link:
                link.sendall(b"\r\n".join(handshake))
                wait_until("the snapshot is refused", lambda: "RDB format version 99" in replica.log_tail(), TIMEOUT_SECONDS)
            self._expect_eq("keys of a replica that has refused a snapshot", replica.call("KEYS", "*"), ["a0"])

    def replica_reads(self) -> None:
        """During a full sync, reads on the replica never miss a key that is in both the old and the new dataset."""
        with self._node() as primary, self._node() as replica:
            for node in (primary, replica):
                with self._client(node) as client:
                    client.pipeline([["SET", key, 1] for key in (*KEYS, *(f"key{n}" for n in range(3000)))])
            for _ in range(3):
                self._read_while_it_loads(primary, replica)

    def _read_while_it_loads(self, primary: Node, replica: Node) -> None:
        replica.call("SET", "astray", 1)
        replica.call("REPLICAOF", "127.0.0.1", primary.port)
        reader, end = Connection(replica.port), time.monotonic() + TIMEOUT_SECONDS
        try:
            while fields(replica.call("INFO", "replication")).get("master_link_status") != "up" and time.monotonic() < end:
                for _ in range(50):
                    self._read(reader)
        finally:
            reader.close()
        replica.call("REPLICAOF", "NO", "ONE")

    def _read(self, reader: Connection) -> None:
        try:
            self._expect_eq("MGET on a replica during a full sync", reader.call("MGET", *KEYS), ["1"] * len(KEYS))
        except RuntimeError:
            pass  # LOADING

    def roles_switched(self) -> None:
        """Two nodes do not diverge when their roles are swapped manually while scripts run."""
        with self._node() as one, self._node() as other:
            primary, replica = one, other
            replica.call("REPLICAOF", "127.0.0.1", primary.port)
            for _ in range(5):
                self._wait_until_same(primary, replica)
                self._switch(primary, replica)
                primary, replica = replica, primary
            self._wait_until_same(primary, replica)

    def _wait_until_same(self, primary: Node, replica: Node) -> None:
        wait_until("the replica's link is up", lambda: self._is_up(replica), 2 * TIMEOUT_SECONDS)
        nodes = (primary, replica)
        wait_until("the digests match", lambda: len({node.call("DEBUG", "DIGEST") for node in nodes}) == 1, TIMEOUT_SECONDS)

    def _switch(self, primary: Node, replica: Node) -> None:
        script = "redis.call('incr', KEYS[1]) for i = 1, tonumber(ARGV[1]) do end redis.call('incr', KEYS[2])"
        # Prefer long scripts. One that finishes between the two role changes forces a full sync, which would hide a divergence.
        count = self.random.choice((20, 2, 2))
        scripts = [["EVAL", script, 2, "a0", "c1", 20_000_000 // count]] * count
        with self._client(primary) as client, self._client(primary) as another:
            client.send(scripts)
            another.send(scripts)
            time.sleep(self.random.uniform(0, 0.05))
            replica.call("REPLICAOF", "NO", "ONE")
            primary.call("REPLICAOF", "127.0.0.1", replica.port)
            for _ in scripts:
                client.receive()
                another.receive()
