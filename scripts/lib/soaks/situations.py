"""Situations that have a right outcome: each sets up a node or two of its own, with cores drawn from the seed."""

from __future__ import annotations

import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from lib.cluster import fields, slot_of, wait_until
from lib.node import Connection, Node, binary, free_port, make_certificate
from lib.soaks import disks
from lib.soaks.administration import LIBRARY
from lib.soaks.client import Client, Command, Wrong
from lib.soaks.contents import contents, differences
from lib.soaks.failing_disk import FailingDisk, Trouble
from lib.soaks.scene import Scene, resident
from lib.soaks.setups import Setup
from lib.soaks.starts import EagerReplica

FEW_SECONDS = 10.0  # for what takes some milliseconds
KEYS = ("a0", "b0", "c1")  # of three cores, where there are three
SLOW_SCRIPT = "for i = 1, 1e7 do end return 1"
MOST_BYTES = 150 << 20  # of memory, for almost nothing
SLOW_DISK = "300000"  # microseconds
NOT_FOR_REDIS = ("snapshot_unreadable", "tls_only")  # it empties itself first; it has no core ports


class Situations:
    """Each public method is one. It raises `Wrong`."""

    def __init__(self, scene: Scene) -> None:
        self.scene, self.random = scene, scene.random

    def all(self) -> dict[str, Callable[[], None]]:
        """Those that are wanted."""
        impossible = NOT_FOR_REDIS if self.scene.options.redis else ()
        return {name: getattr(self, name) for name in NAMES if name not in impossible and self.scene.runs(name)}

    @contextmanager
    def _node(self, prefix: Sequence[str] = (), /, **settings: str) -> Iterator[Node]:
        """A node with these settings beside the defaults, and `prefix` before its command line."""
        ours = not self.scene.options.redis
        cores = {"data-cores": str(self.random.choice(self.scene.options.cores)), "pin-cores": "no"} if ours else {}
        every = {**cores, "enable-debug-command": "yes", "repl-diskless-sync-delay": "0"}
        every |= {name.replace("_", "-"): value for name, value in settings.items()}
        setup = Setup(binary() if ours else "redis-server", free_port(), every)
        with Node([*prefix, *setup.command()], setup.port, name="single") as node:
            try:
                yield node
            except OSError as error:
                if node.alive() or node.process.returncode == -signal.SIGKILL:
                    raise
                log = [line for line in node.log_tail(200).splitlines() if "panicked" in line or " # " in line]
                raise Wrong(f"the node has ended with {node.process.returncode}: {log[-3:]}") from error

    def _client(self, node: Node) -> Client:
        return Client(node.port, FEW_SECONDS)

    def _restart(self, node: Node) -> None:
        """After kill -9."""
        node.kill()
        node.start()

    def _is(self, what: str, found: Any, right: Any) -> None:
        if found != right:
            raise Wrong(f"{what}: {found!r:.200}, and not {right!r:.200}")

    def _persistence(self, node: Node) -> dict[str, str]:
        return fields(node.call("INFO", "persistence"))

    def _saved(self, node: Node) -> None:
        wait_until("BGSAVE ends", lambda: self._persistence(node)["rdb_bgsave_in_progress"] == "0", FEW_SECONDS)

    def _wait_for_rewrite(self, node: Node) -> None:
        states = ("aof_rewrite_scheduled", "aof_rewrite_in_progress")
        wait_until("the rewrite ends", lambda: "1" not in map(self._persistence(node).get, states), FEW_SECONDS)

    # Snapshots and logs.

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

    # Clients.

    def clock_in_transaction(self) -> None:
        """A key does not expire in the middle of EXEC."""
        with self._node() as node, self._client(node) as client:
            replies = client.pipeline(
                [["MULTI"], ["SET", "a0", "v", "PX", 30], ["EVAL", SLOW_SCRIPT, 0], ["GET", "a0"], ["EXEC"]]
            )
            self._is("GET in a transaction that has set the key", replies[-1][-1], b"v")

    def stream_expires(self) -> None:
        """Who waits in XREADGROUP is told when the stream expires."""
        with self._node() as node, self._client(node) as client:
            key = self.random.choice(KEYS)
            wait = ["XREADGROUP", "GROUP", "g", "x", "BLOCK", 0, "STREAMS", key, ">"]
            client.pipeline([["XGROUP", "CREATE", key, "g", "$", "MKSTREAM"], ["PEXPIRE", key, 60], wait])

    def key_evicted_in_script(self) -> None:
        """Nothing is evicted while a script runs."""
        count = "local n = 0 for i = 1, 3000 do n = n + redis.call('exists', 's' .. i) end "
        with self._node(maxmemory_policy="allkeys-random") as node, self._client(node) as client:
            client.pipeline([["SET", f"s{n}", "x" * 200] for n in range(1, 3001)])
            used = int(fields(node.call("INFO", "memory"))["used_memory"])
            script = f"{count} local before = n redis.call('set', KEYS[1], 1) {count} return before - n"
            replies = client.pipeline([["CONFIG", "SET", "maxmemory", used - 300_000], ["EVAL", script, 1, "other"]])
            if isinstance(replies[1], int):
                self._is("keys that are gone in the middle of a script", replies[1], 0)

    def wrong_password(self) -> None:
        """Each command of a pipeline without the password is answered."""
        with self._node() as node, self._client(node) as client:
            client.ask("CONFIG", "SET", "requirepass", "secret")
            with self._client(node) as stranger:
                self._is("answers without the password", len(stranger.pipeline([["GET", "x"]] * 100)), 100)

    def right_taken(self) -> None:
        """Once ACL SETUSER has said OK, no command begins by the right that it took: nor one that has waited for stores."""
        script = ["EVAL", "local now = redis.call('time') for i = 1, 3e6 do end return now", len(KEYS), *KEYS]
        with self._node() as node, self._client(node) as admin, ExitStack() as connected:
            users = [connected.enter_context(self._client(node)) for _ in range(6)]
            for _ in range(5):
                admin.ask("ACL", "SETUSER", "user", "on", "nopass", "~*", "+@all")
                for user in users:
                    user.ask("AUTH", "user", "")
                for user in users:
                    user.send([script])
                time.sleep(0.005)
                admin.ask("ACL", "SETUSER", "user", "-eval")
                told, replies = time.time(), [user.receive() for user in users]
                began = [int(reply[0]) + int(reply[1]) / 1e6 for reply in replies if isinstance(reply, list)]
                self._is("scripts that began after their right was taken", sum(each > told for each in began), 0)

    def right_taken_in_transaction(self) -> None:
        """A transaction that has begun ends, though its user loses a right, or is deleted."""
        change = self.random.choice((("SETUSER", "user", "-set"), ("DELUSER", "user")))
        with self._node() as node, self._client(node) as user:
            user.pipeline([["ACL", "SETUSER", "user", "on", "nopass", "~*", "+@all"], ["AUTH", "user", ""]])
            user.send([["MULTI"], ["SET", "a0", 1], ["EVAL", SLOW_SCRIPT, 0], ["SET", "c1", 1], ["EXEC"]])
            time.sleep(0.01)
            node.call("ACL", *change)
            first, last = node.call("MGET", "a0", "c1")
            self._is(f"the last key of a transaction beside ACL {change[0]}", last, first)

    def tls_only(self) -> None:
        """With `port 0`, no port takes plain text."""
        with TemporaryDirectory() as scratch, self._node() as node:
            cert, key = make_certificate(scratch)
            tls = free_port(following=max(self.scene.options.cores))
            node.kill()
            node.command += ["--tls-port", str(tls), "--core-port-base", str(tls + 1), "--tls-auth-clients", "no"]
            node.command += ["--tls-cert-file", cert, "--tls-key-file", key]
            node.start()
            self._is("a core port answers beside the port", self._answers(tls + 1), True)
            with self._client(node) as client:
                self._is("CONFIG SET port 0", client.ask("CONFIG", "SET", "port", 0), b"OK")
            self._is("a core port takes plain text with port 0", self._answers(tls + 1), False)

    def _answers(self, port: int) -> bool:
        with suppress(OSError), Client(port, FEW_SECONDS) as client:
            return bool(client.ask("PING") == b"PONG")
        return False

    def monitor_is_idle(self) -> None:
        """`timeout` does not end who only listens."""
        with self._node(timeout="1") as node, self._client(node) as client:
            client.ask("MONITOR")
            time.sleep(2.5)
            node.call("PING")
            try:
                client.receive()
            except OSError as error:
                raise Wrong("MONITOR was ended by `timeout`") from error

    # Several nodes.

    def replica_at_start(self) -> None:
        """A primary that was restarted with its snapshot gives all data to a replica that asks in the first moment."""
        with self._node() as primary, self._node(replicaof=f"127.0.0.1 {primary.port}") as replica:
            wait_until("the replica's link is up", lambda: self._is_up(replica), FEW_SECONDS)
            with self._client(primary) as client:
                client.pipeline([["INCR", "a0"]] * 1000)
            replica.kill()
            for _ in range(4):
                disks.end(primary, "SIGTERM")
                self._write_at_first(primary)

    def _write_at_first(self, primary: Node) -> None:
        early = EagerReplica(self.scene, primary, 0)
        early.start()
        primary.start()
        end = time.monotonic() + 0.4
        with self._client(primary) as client:
            while time.monotonic() < end and resident(primary) < MOST_BYTES:
                client.ask("INCR", "c1")
        self._is("150 MB are enough for two keys", resident(primary) < MOST_BYTES, True)
        early.join()

    def end_in_full_sync(self) -> None:
        """A primary ends when it is told to, also while a replica takes its data."""
        with self._node(rdb_key_save_delay="1000") as primary, self._client(primary) as client:
            client.pipeline([["SET", f"key{n}", n] for n in range(300)])
            with self._node(replicaof=f"127.0.0.1 {primary.port}"):
                wait_until("the transfer begins", lambda: "RDB transfer started" in primary.log_tail(), FEW_SECONDS)
                wrong = disks.end(primary, self.random.choice(("SIGTERM", "SHUTDOWN")))
            self._is("the end of a primary whose replica takes its data", wrong, [])

    def replica_snapshot(self) -> None:
        """What a replica has taken in a full synchronisation is on its disk, also if it loads more slowly than it saves."""
        with self._node() as primary, self._node(key_load_delay="2000") as replica:
            primary.call("DEBUG", "POPULATE", 100)
            replica.call("REPLICAOF", "127.0.0.1", primary.port)
            self._compare_after_crash(primary, replica, "a full synchronisation")

    def replica_log(self) -> None:
        """A replica's append-only file has the commands that name no key, too."""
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
        self._restart(replica)  # alone: its command line names no primary
        differing = differences(contents(primary.port, 2), contents(replica.port, 2))
        self._is(f"what differs on a replica after {after}, kill -9 and a start", differing, [])

    def snapshot_unreadable(self) -> None:
        """A replica keeps its data when its primary is of a version that it can't read."""
        snapshot = b"REDIS0099 and what is not known yet"
        greeting = (b"+PONG", b"+OK", b"+OK", b"+FULLRESYNC %s 0" % (b"0" * 40), b"$%d" % len(snapshot), snapshot)
        with self._node() as replica, socket.create_server(("127.0.0.1", 0)) as primary:
            primary.settimeout(FEW_SECONDS)
            replica.call("SET", "a0", 1)
            replica.call("REPLICAOF", *primary.getsockname())
            with primary.accept()[0] as link:
                link.sendall(b"\r\n".join(greeting))
                wait_until("the snapshot is refused", lambda: "RDB format version 99" in replica.log_tail(), FEW_SECONDS)
            self._is("keys of a replica that has refused a snapshot", replica.call("KEYS", "*"), ["a0"])

    def replica_reads(self) -> None:
        """A replica that takes over its primary's data never lacks what both have."""
        with self._node() as primary, self._node() as replica:
            for node in (primary, replica):
                with self._client(node) as client:
                    client.pipeline([["SET", key, 1] for key in (*KEYS, *(f"key{n}" for n in range(3000)))])
            for _ in range(3):
                self._read_while_it_loads(primary, replica)

    def _read_while_it_loads(self, primary: Node, replica: Node) -> None:
        replica.call("SET", "astray", 1)
        replica.call("REPLICAOF", "127.0.0.1", primary.port)
        reader, end = Connection(replica.port), time.monotonic() + FEW_SECONDS
        try:
            while fields(replica.call("INFO", "replication")).get("master_link_status") != "up" and time.monotonic() < end:
                for _ in range(50):
                    self._read(reader)
        finally:
            reader.close()
        replica.call("REPLICAOF", "NO", "ONE")

    def _read(self, reader: Connection) -> None:
        try:
            self._is("MGET on a replica that takes over its primary's data", reader.call("MGET", *KEYS), ["1"] * len(KEYS))
        except RuntimeError:
            pass  # LOADING

    def roles_switched(self) -> None:
        """Two nodes change their roles by hand while scripts run: no write stays on one of them only."""
        with self._node() as one, self._node() as other:
            primary, replica = one, other
            replica.call("REPLICAOF", "127.0.0.1", primary.port)
            for _ in range(5):
                self._wait_until_same(primary, replica)
                self._switch(primary, replica)
                primary, replica = replica, primary
            self._wait_until_same(primary, replica)

    def _wait_until_same(self, primary: Node, replica: Node) -> None:
        wait_until("the replica's link is up", lambda: self._is_up(replica), 2 * FEW_SECONDS)
        nodes = (primary, replica)
        wait_until("both have the same", lambda: len({node.call("DEBUG", "DIGEST") for node in nodes}) == 1, FEW_SECONDS)

    def _is_up(self, replica: Node) -> bool:
        return fields(replica.call("INFO", "replication")).get("master_link_status") == "up"

    def _switch(self, primary: Node, replica: Node) -> None:
        script = "redis.call('incr', KEYS[1]) for i = 1, tonumber(ARGV[1]) do end redis.call('incr', KEYS[2])"
        # If one ends between the two changes, a full synchronisation hides what the next leaves behind.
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


NAMES = tuple(name for name in vars(Situations) if not name.startswith("_") and name != "all")
