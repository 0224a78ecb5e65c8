"""Situations of snapshots and logs."""

from __future__ import annotations

import subprocess
import time
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory

from lib.cluster import wait_until
from lib.node import Node
from lib.soaks.failing_disk import FailingDisk, Trouble
from lib.soaks.situations.stage import FEW_SECONDS, KEYS, Stage

SLOW_DISK = "300000"  # microseconds


class Files(Stage):
    """Each public method is one."""

    def snapshot_moment(self) -> None:
        """A snapshot has what was there when BGSAVE was answered."""
        with self._node() as node, self._client(node) as client:
            client.pipeline([["SET", "a0", "old"], ["SET", "c1", "old"], ["BGSAVE"], ["SET", "a0", "new"], ["DEL", "c1"]])
            self._saved(node)
            self._restart(node)
            self._is("a snapshot has what came after BGSAVE", node.call("MGET", "a0", "c1"), ["old", "old"])

    def save_beside_flushes(self) -> None:
        """Empty databases are flushed and swapped, and the snapshot is made all the same."""
        with self._node(rdb_key_save_delay="1000") as node, self._client(node) as client:
            client.pipeline([["SET", f"key{n}", n] for n in range(1000)])
            client.ask("BGSAVE")
            time.sleep(0.1)
            client.pipeline([["SELECT", 9], ["FLUSHDB"], ["SWAPDB", 10, 11]])
            self._saved(node)
            self._is("BGSAVE beside FLUSHDB of an empty database made a file", (node.folder / "dump.rdb").exists(), True)

    def flush_then_kill(self) -> None:
        """FLUSHALL in a transaction or script is on the disk when it is answered, as one by itself is."""
        flush = self.random.choice(([["MULTI"], ["FLUSHALL"], ["EXEC"]], [["EVAL", "return redis.call('FLUSHALL')", 0]]))
        with self._node() as node, self._client(node) as client:
            client.pipeline([["SET", "a0", 1], ["SAVE"], *flush])
            self._restart(node)
            self._is(f"keys after {flush[0][0]} with FLUSHALL, kill -9 and a start", node.call("KEYS", "*"), [])

    def folder_moved(self) -> None:
        """Another `dir` for the append-only file, as for a new disk."""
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
            self._is(
                "keys after CONFIG SET dir, BGREWRITEAOF, CONFIG REWRITE and a start",
                sorted(node.call("KEYS", "*")),
                ["a0", "c1"],
            )

    def folder_without_sync(self) -> None:
        """A file system that has no sync for folders keeps snapshots, the log and nodes.conf all the same."""
        with TemporaryDirectory() as scratch:
            disk = FailingDisk(Path(scratch))
            disk.expect(Trouble.SYNCS_NO_FOLDER, 0, counts_appends=False)
            with self._node(disk.prefix, cluster_enabled="yes", appendonly="yes", appendfsync="always") as node:
                node.serve_all_slots()
                with self._client(node) as client:
                    replies = client.pipeline([["SAVE"], ["CLUSTER", "SAVECONFIG"], ["SET", "a0", 1]])
                self._is("replies where folders can't be synced", replies, [b"OK"] * 3)
                self._restart(node)
                self._is("keys after kill -9 and a start where folders can't be synced", node.call("KEYS", "*"), ["a0"])

    def log_switched_in_rewrite(self) -> None:
        """The append-only file has no hole, also where it is switched off and on while a rewrite is put in its place."""
        with (
            self._node(appendonly="yes", appendfsync="always", rdb_key_save_delay="5000") as node,
            self._client(node) as client,
            self._client(node) as other,
        ):
            client.pipeline([["DEBUG", "POPULATE", 20], *(["RPUSH", "list", n] for n in range(100))])
            client.pipeline([["DEBUG", "AOF-FLUSH-SLEEP", SLOW_DISK], ["BGREWRITEAOF"]])
            self._wait_for_incr_file(node, 2)
            other.send([["SET", "a0", 1]])  # keeps the log's writer busy while the base is written
            with suppress(RuntimeError):
                wait_until("the rewrite is made", lambda: "rewrite terminated with success" in node.log_tail(), FEW_SECONDS)
            client.pipeline([["CONFIG", "SET", "appendonly", "no"], *(["RPUSH", "list", n] for n in range(100, 200))])
            client.ask("CONFIG", "SET", "rdb-key-save-delay", 200_000)  # the next base is not whole before the end
            client.ask("CONFIG", "SET", "appendonly", "yes")
            self._wait_for_incr_file(node, 3)
            client.ask("DEBUG", "AOF-FLUSH-SLEEP", 0)
            client.pipeline([["RPUSH", "list", n] for n in range(200, 300)])
            self._restart(node)
            found = list(map(int, node.call("LRANGE", "list", 0, -1)))
            holes = [one for one, next_one in pairwise(found) if next_one != one + 1]
            self._is("elements before a hole after appendonly no and yes in a rewrite, kill -9 and a start", holes, [])

    def _wait_for_incr_file(self, node: Node, number: int) -> None:
        wait_until("the log has a new file", lambda: node.log_tail(100).count("Creating AOF incr file") >= number, FEW_SECONDS)

    def told_before_saved(self) -> None:
        """What a subscriber has heard of a transaction is on the disk, with appendfsync always."""
        with (
            self._node(appendonly="yes", appendfsync="always") as node,
            self._client(node) as client,
            self._client(node) as hearer,
        ):
            hearer.ask("SUBSCRIBE", "news")
            client.ask("DEBUG", "AOF-FLUSH-SLEEP", SLOW_DISK)
            client.send([["MULTI"], *(["SET", key, 1] for key in KEYS), ["PUBLISH", "news", "x"], ["EXEC"]])
            hearer.receive()
            self._restart(node)
            self._is(
                "keys that a subscriber was told of, after kill -9 and a start", sorted(node.call("KEYS", "*")), list(KEYS)
            )

    def backup(self) -> None:
        """A snapshot that redis-cli fetches has a checksum."""
        with self._node() as node:
            node.call("SET", "a0", 1)
            file = node.folder / "backup.rdb"
            subprocess.run(
                ["redis-cli", "-p", str(node.port), "--rdb", file], check=True, capture_output=True, timeout=FEW_SECONDS
            )
            self._is("redis-cli --rdb gives a checksum", file.read_bytes()[-8:] != bytes(8), True)
