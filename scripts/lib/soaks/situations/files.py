"""Scenarios for snapshots and the AOF."""

from __future__ import annotations

import subprocess
import time
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory

from lib.cluster import wait_until
from lib.node import Node
from lib.soaks.failing_disk import DiskFault, FailingDisk
from lib.soaks.situations.stage import KEYS, TIMEOUT_SECONDS, ScenarioGroup

SLOW_DISK = "300000"  # microseconds


class Files(ScenarioGroup):
    """Each public method is one scenario."""

    def snapshot_moment(self) -> None:
        """A snapshot contains the data as of the reply to BGSAVE."""
        with self._node() as node, self._client(node) as client:
            client.pipeline([["SET", "a0", "old"], ["SET", "c1", "old"], ["BGSAVE"], ["SET", "a0", "new"], ["DEL", "c1"]])
            self._wait_for_save(node)
            self._restart(node)
            self._expect_eq("saved values of keys modified after BGSAVE", node.call("MGET", "a0", "c1"), ["old", "old"])

    def save_beside_flushes(self) -> None:
        """A snapshot completes even if empty databases are flushed or swapped while it runs."""
        with self._node(rdb_key_save_delay="1000") as node, self._client(node) as client:
            client.pipeline([["SET", f"key{n}", n] for n in range(1000)])
            client.call("BGSAVE")
            time.sleep(0.1)
            client.pipeline([["SELECT", 9], ["FLUSHDB"], ["SWAPDB", 10, 11]])
            self._wait_for_save(node)
            self._expect_eq("BGSAVE during FLUSHDB of an empty database made a file", (node.folder / "dump.rdb").exists(), True)

    def flush_then_kill(self) -> None:
        """FLUSHALL in a transaction or script is durable once acknowledged, like a plain FLUSHALL."""
        flush = self.random.choice(([["MULTI"], ["FLUSHALL"], ["EXEC"]], [["EVAL", "return redis.call('FLUSHALL')", 0]]))
        with self._node() as node, self._client(node) as client:
            client.pipeline([["SET", "a0", 1], ["SAVE"], *flush])
            self._restart(node)
            self._expect_eq(f"keys after {flush[0][0]} with FLUSHALL, kill -9 and a restart", node.call("KEYS", "*"), [])

    def folder_moved(self) -> None:
        """Data survives moving the AOF to another `dir`, as when replacing a disk."""
        with self._node(appendonly="yes", enable_protected_configs="yes") as node:
            old = node.command
            (node.folder / "new").mkdir()
            config = node.folder / "redis.conf"
            config.write_text("\n".join(f"{name[2:]} {value}" for name, value in zip(old[1::2], old[2::2], strict=True)))
            node.kill()
            node.command = [old[0], str(config)]
            node.start()
            with self._client(node) as client:
                client.pipeline([["SET", "a0", 1], ["CONFIG", "SET", "dir", str(node.folder / "new")], ["BGREWRITEAOF"]])
                self._wait_for_rewrite(node)
                client.pipeline([["SET", "c1", 1], ["CONFIG", "REWRITE"]])
            self._restart(node)
            self._expect_eq(
                "keys after CONFIG SET dir, BGREWRITEAOF, CONFIG REWRITE and a restart",
                sorted(node.call("KEYS", "*")),
                ["a0", "c1"],
            )

    def folder_without_sync(self) -> None:
        """Snapshots, the AOF and nodes.conf work on a file system that cannot fsync directories."""
        with TemporaryDirectory() as scratch:
            disk = FailingDisk(Path(scratch))
            disk.expect(DiskFault.SYNCS_NO_FOLDER, 0, counts_appends=False)
            with self._node(disk.prefix, cluster_enabled="yes", appendonly="yes", appendfsync="always") as node:
                node.serve_all_slots()
                with self._client(node) as client:
                    replies = client.pipeline([["SAVE"], ["CLUSTER", "SAVECONFIG"], ["SET", "a0", 1]])
                self._expect_eq("replies when directory fsync fails", replies, [b"OK"] * 3)
                self._restart(node)
                self._expect_eq("keys after kill -9 and a restart when directory fsync fails", node.call("KEYS", "*"), ["a0"])

    def log_switched_in_rewrite(self) -> None:
        """The AOF has no gap if it is disabled and enabled again while a rewrite is being installed."""
        with (
            self._node(appendonly="yes", appendfsync="always", rdb_key_save_delay="5000") as node,
            self._client(node) as client,
            self._client(node) as other,
        ):
            client.pipeline([["DEBUG", "POPULATE", 20], *(["RPUSH", "list", n] for n in range(100))])
            client.pipeline([["DEBUG", "AOF-FLUSH-SLEEP", SLOW_DISK], ["BGREWRITEAOF"]])
            self._wait_for_incr_file(node, 2)
            other.send([["SET", "a0", 1]])  # keeps the AOF writer busy while the base file is written
            with suppress(RuntimeError):
                wait_until("the rewrite ends", lambda: "rewrite terminated with success" in node.log_tail(), TIMEOUT_SECONDS)
            client.pipeline([["CONFIG", "SET", "appendonly", "no"], *(["RPUSH", "list", n] for n in range(100, 200))])
            client.call("CONFIG", "SET", "rdb-key-save-delay", 200_000)  # keeps the next rewrite running until the kill
            client.call("CONFIG", "SET", "appendonly", "yes")
            self._wait_for_incr_file(node, 3)
            client.call("DEBUG", "AOF-FLUSH-SLEEP", 0)
            client.pipeline([["RPUSH", "list", n] for n in range(200, 300)])
            self._restart(node)
            found = list(map(int, node.call("LRANGE", "list", 0, -1)))
            holes = [one for one, next_one in pairwise(found) if next_one != one + 1]
            self._expect_eq("gaps in the list after toggling appendonly during a rewrite, kill -9 and a restart", holes, [])

    def _wait_for_incr_file(self, node: Node, number: int) -> None:
        wait_until("a new AOF file", lambda: node.log_tail(100).count("Creating AOF incr file") >= number, TIMEOUT_SECONDS)

    def told_before_saved(self) -> None:
        """With appendfsync always, a transaction is durable before subscribers receive its messages."""
        with (
            self._node(appendonly="yes", appendfsync="always") as node,
            self._client(node) as client,
            self._client(node) as subscriber,
        ):
            subscriber.call("SUBSCRIBE", "news")
            client.call("DEBUG", "AOF-FLUSH-SLEEP", SLOW_DISK)
            client.send([["MULTI"], *(["SET", key, 1] for key in KEYS), ["PUBLISH", "news", "x"], ["EXEC"]])
            subscriber.receive()
            self._restart(node)
            self._expect_eq(
                "keys announced to a subscriber, after kill -9 and a restart", sorted(node.call("KEYS", "*")), list(KEYS)
            )

    def backup(self) -> None:
        """A snapshot that redis-cli fetches has a checksum."""
        with self._node() as node:
            node.call("SET", "a0", 1)
            file = node.folder / "backup.rdb"
            subprocess.run(
                ["redis-cli", "-p", str(node.port), "--rdb", file], check=True, capture_output=True, timeout=TIMEOUT_SECONDS
            )
            self._expect_eq("the file from redis-cli --rdb has a checksum", file.read_bytes()[-8:] != bytes(8), True)
