"""The operator actions and injected faults that occur under client load."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable

from lib.cluster import wait_until
from lib.node import Node
from lib.soaks import disks
from lib.soaks.client import DISCONNECT_MODES, CheckFailed, Client, Command, ReplyError
from lib.soaks.scene import Scene
from lib.soaks.starts import start
from lib.soaks.workers import PASSWORD, USER

PAUSE_MS = 500
# Possible growth of the replication offset without writes: periodic PINGs (14 bytes), and a GETACK (37 bytes) per WAIT.
NO_WRITES = {14 * pings + 37 * getacks for pings in range(2) for getacks in range(20)}
TRANSACTIONS = 10
SENTINEL_PROMOTION = (
    ["MULTI"],
    ["REPLICAOF", "NO", "ONE"],
    ["CLIENT", "KILL", "TYPE", "normal"],
    ["CLIENT", "KILL", "TYPE", "pubsub"],
    ["EXEC"],
)


class Events:
    """The events of a soak round. Each public method other than `possible` is one event."""

    def __init__(self, scene: Scene) -> None:
        self.scene, self.random = scene, scene.random
        self.primary, self.replica, self.peer = scene.nodes

    def possible(self) -> dict[str, Callable[[], None]]:
        """Returns the events that the deployment's settings allow, by name."""
        every = {name: getattr(self, name) for name in NAMES}
        setup, impossible = self.scene.setups["primary"], set()
        if self.scene.cluster:
            impossible |= {"full_sync", "promote", "swap", "flush"}
        if self.scene.options.redis:
            impossible.add("resize")
        if not setup.has_aof:
            impossible |= {"kill_primary", "append_off_and_on", "debug_loadaof"}
        if setup.settings.get("appendfsync") != "always":
            impossible.add("kill_primary")
        if self.scene.flushes == "all":
            impossible |= {"leave", "pause", "pause_replica"}
        return {name: event for name, event in every.items() if name not in impossible and self.scene.is_enabled(name)}

    # On the primary.

    def save(self) -> None:
        """Takes a blocking or background snapshot."""
        self.scene.call(self.primary, self.random.choice(("BGSAVE", "BGSAVE", "SAVE")))

    def rewrite(self) -> None:
        """Starts an AOF rewrite."""
        self.scene.call(self.primary, "BGREWRITEAOF")

    def kill_client(self) -> None:
        """Kills a few random clients, then all clients of one type."""
        for _ in range(5):
            lines = self.scene.call(self.primary, "CLIENT", "LIST", "TYPE", "normal")
            if isinstance(lines, bytes):
                client_id = self.random.choice(lines.decode().splitlines()).split()[0][3:]
                self.scene.call(self.primary, "CLIENT", "KILL", "ID", client_id)
            time.sleep(0.1)
        self.scene.call(self.primary, "CLIENT", "KILL", "TYPE", self.random.choice(("replica", "pubsub", "normal")))

    def limit(self) -> None:
        """Lowers maxmemory temporarily. Keys without a TTL are never evicted."""
        policy = self.random.choice(("noeviction", "volatile-ttl", "volatile-lru"))
        maximum = self.random.choice(("1mb", "5mb", "20mb"))
        self.scene.retry_until_ok(self.primary, "CONFIG", "SET", "maxmemory-policy", policy, "maxmemory", maximum)
        time.sleep(2)
        self.scene.retry_until_ok(self.primary, "CONFIG", "SET", "maxmemory", "0")

    def debug_reload(self) -> None:
        """Saves and reloads the data, sometimes inside a transaction."""
        self._maybe_in_transaction("DEBUG", "RELOAD")

    def debug_loadaof(self) -> None:
        """Reloads the data from the AOF, sometimes inside a transaction."""
        wait_until("the append-only file is in use", lambda: not self._is_rewriting())
        self._maybe_in_transaction("DEBUG", "LOADAOF")

    def _maybe_in_transaction(self, *args: str) -> None:
        """Runs a command, sometimes inside a transaction. Never uses a transaction on Redis 7.0, which would crash."""
        in_transaction = self.random.random() < 0.5 and not self.scene.options.redis
        self.scene.pipeline(self.primary, [["MULTI"], args, ["EXEC"]] if in_transaction else [args])

    def swap(self) -> None:
        """Swaps two databases."""
        self.scene.call(self.primary, "SWAPDB", "0", "1")

    def flush(self) -> None:
        """Flushes the databases that hold no verified counters."""
        how = self.random.choice(("ASYNC", "SYNC"))
        commands = [command for database in range(self.scene.databases) for command in (["SELECT", database], ["FLUSHDB", how])]
        self.scene.pipeline(self.primary, commands)

    def subscribe(self) -> None:
        """Connects a subscriber that never reads its messages."""
        self._idle_reader(["SUBSCRIBE", "news"])

    def monitor(self) -> None:
        """Connects a MONITOR client that never reads its output."""
        self._idle_reader(["MONITOR"])

    def _idle_reader(self, command: Command) -> None:
        with Client(self.primary.port) as client:
            try:
                client.pipeline([command])
                time.sleep(2)
            except OSError:
                pass

    def sleep(self) -> None:
        """Blocks the primary briefly with DEBUG SLEEP."""
        self.scene.call(self.primary, "DEBUG", "SLEEP", "0.3")

    def few_clients(self) -> None:
        """Lowers maxclients so that new connections are rejected, then restores it over an existing connection."""
        with Client(self.primary.port) as client:
            try:
                client.call("CONFIG", "SET", "maxclients", 12)
                time.sleep(1)
            finally:
                client.call("CONFIG", "SET", "maxclients", 10000)

    def resize(self) -> None:
        """Changes the number of data cores, without waiting for slots to be reassigned."""
        for node in (self.primary, self.replica):
            self.scene.retry_until_ok(node, "CONFIG", "SET", "data-cores", self.random.randint(1, 4))

    def hang_up(self) -> None:
        """Sends SIGHUP, as closing a terminal or rotating logs does."""
        node = self.random.choice(self.scene.nodes)
        node.process.send_signal(signal.SIGHUP)

    def rights(self) -> None:
        """Grants and revokes an active user's ACL permissions, then deletes the user."""
        for change in (["on", f">{PASSWORD}", "~*", "&*", "+@all"], ["-incr"], ["+incr"], ["-incr"], ["+incr"]):
            self.scene.retry_until_ok(self.primary, "ACL", "SETUSER", USER, *change)
            time.sleep(self.random.uniform(0.02, 0.2))
        self.scene.call(self.primary, "ACL", "DELUSER", USER)

    def pause(self) -> None:
        """Checks that nothing is written after CLIENT PAUSE WRITE is acknowledged."""
        began = time.monotonic()
        if self.scene.call(self.primary, "CLIENT", "PAUSE", PAUSE_MS, "WRITE") != b"OK":
            return
        before = self._offset()
        time.sleep(0.2)
        after = self._offset()
        pause_expired = time.monotonic() > began + PAUSE_MS / 1000
        if after - before not in NO_WRITES and not pause_expired:
            self.scene.report_problem(f"{after - before} bytes were written after CLIENT PAUSE was acknowledged")

    def pause_replica(self) -> None:
        """Checks that SAVE completes on a replica that is paused for longer than the reply timeout."""
        self.scene.call(self.replica, "CLIENT", "PAUSE", 3_600_000, "WRITE")
        time.sleep(0.2)
        self.scene.call(self.replica, "SAVE")
        self.scene.retry_until_ok(self.replica, "CLIENT", "UNPAUSE")

    def _offset(self) -> int:
        return int(self.scene.info(self.primary, "replication")["master_repl_offset"])

    def leave(self) -> None:
        """Checks that all commands are executed even if their client disconnects without reading the replies."""
        how = self.random.choice(DISCONNECT_MODES[::2])
        pairs = [(f"left:{number}", f"too:{number}") for number in range(5)]
        if self.scene.cluster:
            pairs = [(f"left:{{{number}}}", f"too:{{{number}}}") for number in range(5)]
        select: list[Command] = [["SELECT", self.scene.verified_db]]
        keys = [key for each in pairs for key in each]
        before = self.scene.pipeline(self.primary, [*select, *(["GET", key] for key in keys)])[1:]
        if any(isinstance(value, ReplyError) for value in before):
            return  # A cluster node rejects commands for a short time after startup.
        for one, other in pairs:
            with Client(self.primary.port) as client:
                transaction = [["MULTI"], ["INCR", one], ["INCR", other], ["EXEC"]]
                client.send_and_disconnect([*select, *(transaction * TRANSACTIONS)], how)
        wanted = [int(value or 0) + TRANSACTIONS for value in before]

        def done() -> bool:
            values = self.scene.pipeline(self.primary, [*select, *(["GET", key] for key in keys)])[1:]
            return [int(value or 0) for value in values] == wanted

        try:
            wait_until("all transactions are executed", done, 10)
        except RuntimeError:
            values = self.scene.pipeline(self.primary, [*select, *(["GET", key] for key in keys)])[1:]
            self.scene.report_problem(
                f"{TRANSACTIONS} transactions were sent, then {how} without reading: {keys} are {values}, not {wanted}"
            )

    # Role changes and restarts.

    def full_sync(self) -> None:
        """Promotes a replica, directly or as Sentinel does, and demotes it again to force a full sync."""
        node = self.random.choice((self.replica, self.peer))
        commands = self.random.choice(([["REPLICAOF", "NO", "ONE"]], list(SENTINEL_PROMOTION)))
        with Client(node.port) as client:
            try:
                client.pipeline(commands)
            except OSError:
                pass
            except CheckFailed as error:
                self.scene.report_problem(str(error))
        self.scene.call(node, "SET", "astray", "1")
        time.sleep(self.random.random() * 0.3)
        self.scene.call(node, "REPLICAOF", "127.0.0.1", self.primary.port)

    def promote(self) -> None:
        """Sends REPLICAOF NO ONE to the primary, which should have no effect."""
        self.scene.call(self.primary, "REPLICAOF", "NO", "ONE")

    def kill_replica(self) -> None:
        """Kills a replica with SIGKILL and restarts it."""
        self._restart(self.random.choice((self.replica, self.peer)), "kill")

    def kill_primary(self) -> None:
        """Kills the primary with SIGKILL and restarts it."""
        self._restart(self.primary, "kill")

    def restart_primary(self) -> None:
        """Restarts the primary gracefully, as in an upgrade."""
        methods = [how for how in disks.stop_methods(self.scene.setups["primary"]) if "kill" not in how]
        self._restart(self.primary, self.random.choice(methods))

    def _restart(self, node: Node, how: str) -> None:
        for problem in disks.stop(node, how):
            self.scene.report_problem(problem)
        start(self.scene, node)

    def append_off_and_on(self) -> None:
        """Disables the AOF and enables it again."""
        self.scene.retry_until_ok(self.primary, "CONFIG", "SET", "appendonly", "no")
        time.sleep(0.5)
        self.scene.retry_until_ok(self.primary, "CONFIG", "SET", "appendonly", "yes")
        wait_until("the first rewrite is done", lambda: not self._is_rewriting())

    def _is_rewriting(self) -> bool:
        info = self.scene.info(self.primary, "persistence")
        return "1" in (info["aof_rewrite_in_progress"], info["aof_rewrite_scheduled"])


NAMES = tuple(name for name in vars(Events) if not name.startswith("_") and name != "possible")
