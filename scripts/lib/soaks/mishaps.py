"""What operators do, and what befalls nodes, while clients are at work."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable

from lib.cluster import wait_until
from lib.node import Node
from lib.soaks import disks
from lib.soaks.client import LEAVING, Client, Command, ReplyError, Wrong
from lib.soaks.scene import Scene
from lib.soaks.starts import start
from lib.soaks.workers import PASSWORD, USER

PAUSE_MS = 500
# What a primary sends to its replicas that is no write: a PING now and then, and a question for each WAIT.
NO_WRITES = {14 * pings + 37 * questions for pings in range(2) for questions in range(20)}
LEFT = 10
SENTINEL_PROMOTES = (
    ["MULTI"],
    ["REPLICAOF", "NO", "ONE"],
    ["CLIENT", "KILL", "TYPE", "normal"],
    ["CLIENT", "KILL", "TYPE", "pubsub"],
    ["EXEC"],
)


class Mishaps:
    """Each public method is one."""

    def __init__(self, scene: Scene) -> None:
        self.scene, self.random = scene, scene.random
        self.primary, self.replica, self.peer = scene.nodes

    def possible(self) -> dict[str, Callable[[], None]]:
        """Those that this scene's settings allow."""
        every = {name: getattr(self, name) for name in NAMES}
        setup, impossible = self.scene.setups["primary"], set()
        if self.scene.cluster:
            impossible |= {"full_sync", "promote", "swap", "flush"}
        if self.scene.options.redis:
            impossible.add("resize")
        if not setup.appends:
            impossible |= {"kill_primary", "append_off_and_on", "debug_loadaof"}
        if setup.settings.get("appendfsync") != "always":
            impossible.add("kill_primary")
        if self.scene.flushes == "all":
            impossible |= {"leave", "pause", "pause_replica"}
        return {name: event for name, event in every.items() if name not in impossible and self.scene.runs(name)}

    # On the primary.

    def save(self) -> None:
        """A snapshot, with or without others waiting for it."""
        self.scene.ask(self.primary, self.random.choice(("BGSAVE", "BGSAVE", "SAVE")))

    def rewrite(self) -> None:
        """A new append-only file, if there is one."""
        self.scene.ask(self.primary, "BGREWRITEAOF")

    def kill_client(self) -> None:
        """Ends some connections, then all of a kind."""
        for _ in range(5):
            lines = self.scene.ask(self.primary, "CLIENT", "LIST", "TYPE", "normal")
            if isinstance(lines, bytes):
                who = self.random.choice(lines.decode().splitlines()).split()[0][3:]
                self.scene.ask(self.primary, "CLIENT", "KILL", "ID", who)
            time.sleep(0.1)
        self.scene.ask(self.primary, "CLIENT", "KILL", "TYPE", self.random.choice(("replica", "pubsub", "normal")))

    def limit(self) -> None:
        """Too little memory for a while. What has no deadline is not evicted."""
        policy = self.random.choice(("noeviction", "volatile-ttl", "volatile-lru"))
        most = self.random.choice(("1mb", "5mb", "20mb"))
        self.scene.insist(self.primary, "CONFIG", "SET", "maxmemory-policy", policy, "maxmemory", most)
        time.sleep(2)
        self.scene.insist(self.primary, "CONFIG", "SET", "maxmemory", "0")

    def debug_reload(self) -> None:
        """Saves and loads everything, in a transaction too."""
        self._transaction_or_not("DEBUG", "RELOAD")

    def debug_loadaof(self) -> None:
        """Loads the append-only file."""
        wait_until("the append-only file is in use", lambda: not self._rewrites())
        self._transaction_or_not("DEBUG", "LOADAOF")

    def _transaction_or_not(self, *words: str) -> None:
        """Redis 7.0 does not survive this in a transaction."""
        in_transaction = self.random.random() < 0.5 and not self.scene.options.redis
        self.scene.ask_all(self.primary, [["MULTI"], words, ["EXEC"]] if in_transaction else [words])

    def swap(self) -> None:
        """Swaps two databases."""
        self.scene.ask(self.primary, "SWAPDB", "0", "1")

    def flush(self) -> None:
        """Empties the databases that nobody counts in."""
        how = self.random.choice(("ASYNC", "SYNC"))
        words = [command for database in range(self.scene.databases) for command in (["SELECT", database], ["FLUSHDB", how])]
        self.scene.ask_all(self.primary, words)

    def subscribe(self) -> None:
        """Somebody who subscribes and never reads."""
        self._idle_reader(["SUBSCRIBE", "news"])

    def monitor(self) -> None:
        """Somebody who watches everything and never reads."""
        self._idle_reader(["MONITOR"])

    def _idle_reader(self, command: Command) -> None:
        with Client(self.primary.port) as client:
            try:
                client.pipeline([command])
                time.sleep(2)
            except OSError:
                pass

    def sleep(self) -> None:
        """A node that does nothing for a while."""
        self.scene.ask(self.primary, "DEBUG", "SLEEP", "0.3")

    def few_clients(self) -> None:
        """No more connections are let in. Who is in can end that."""
        with Client(self.primary.port) as client:
            try:
                client.ask("CONFIG", "SET", "maxclients", 12)
                time.sleep(1)
            finally:
                client.ask("CONFIG", "SET", "maxclients", 10000)

    def resize(self) -> None:
        """Other numbers of data cores, without a wait until the slots have moved."""
        for node in (self.primary, self.replica):
            self.scene.insist(node, "CONFIG", "SET", "data-cores", self.random.randint(1, 4))

    def hang_up(self) -> None:
        """SIGHUP, as a closed terminal and a log rotation send it."""
        node = self.random.choice(self.scene.nodes)
        node.process.send_signal(signal.SIGHUP)

    def rights(self) -> None:
        """Gives a user rights, takes them in the middle of its work, and deletes it."""
        for change in (["on", f">{PASSWORD}", "~*", "&*", "+@all"], ["-incr"], ["+incr"], ["-incr"], ["+incr"]):
            self.scene.insist(self.primary, "ACL", "SETUSER", USER, *change)
            time.sleep(self.random.uniform(0.02, 0.2))
        self.scene.ask(self.primary, "ACL", "DELUSER", USER)

    def pause(self) -> None:
        """Pauses all writes: from the reply on, nothing is written."""
        began = time.monotonic()
        if self.scene.ask(self.primary, "CLIENT", "PAUSE", PAUSE_MS, "WRITE") != b"OK":
            return
        before = self._offset()
        time.sleep(0.2)
        after = self._offset()
        is_over = time.monotonic() > began + PAUSE_MS / 1000
        if after - before not in NO_WRITES and not is_over:
            self.scene.found(f"CLIENT PAUSE has said OK, and {after - before} bytes were written after that")

    def pause_replica(self) -> None:
        """Pauses a replica for longer than any reply may take: it saves all the same."""
        self.scene.ask(self.replica, "CLIENT", "PAUSE", 3_600_000, "WRITE")
        time.sleep(0.2)
        self.scene.ask(self.replica, "SAVE")
        self.scene.insist(self.replica, "CLIENT", "UNPAUSE")

    def _offset(self) -> int:
        return int(self.scene.info(self.primary, "replication")["master_repl_offset"])

    def leave(self) -> None:
        """Clients who leave without reading: all that they have sent is done."""
        how = self.random.choice(LEAVING[::2])
        pairs = [(f"left:{number}", f"too:{number}") for number in range(5)]
        if self.scene.cluster:
            pairs = [(f"left:{{{number}}}", f"too:{{{number}}}") for number in range(5)]
        select: list[Command] = [["SELECT", self.scene.kept]]
        keys = [key for each in pairs for key in each]
        before = self.scene.ask_all(self.primary, [*select, *(["GET", key] for key in keys)])[1:]
        if any(isinstance(value, ReplyError) for value in before):
            return  # A cluster's node that was started a moment ago serves nobody yet.
        for one, other in pairs:
            with Client(self.primary.port) as client:
                client.leave([*select, *([["MULTI"], ["INCR", one], ["INCR", other], ["EXEC"]] * LEFT)], how)
        wanted = [int(value or 0) + LEFT for value in before]

        def done() -> bool:
            values = self.scene.ask_all(self.primary, [*select, *(["GET", key] for key in keys)])[1:]
            return [int(value or 0) for value in values] == wanted

        try:
            wait_until("all is done", done, 10)
        except RuntimeError:
            values = self.scene.ask_all(self.primary, [*select, *(["GET", key] for key in keys)])[1:]
            self.scene.found(f"{LEFT} transactions were sent, then {how} without reading: {keys} are {values}, not {wanted}")

    # Roles, ends and starts.

    def full_sync(self) -> None:
        """Makes a replica a primary, by hand or as redis-sentinel does, and a replica again."""
        node = self.random.choice((self.replica, self.peer))
        commands = self.random.choice(([["REPLICAOF", "NO", "ONE"]], list(SENTINEL_PROMOTES)))
        with Client(node.port) as client:
            try:
                client.pipeline(commands)
            except OSError:
                pass
            except Wrong as wrong:
                self.scene.found(str(wrong))
        self.scene.ask(node, "SET", "astray", "1")
        time.sleep(self.random.random() * 0.3)
        self.scene.ask(node, "REPLICAOF", "127.0.0.1", self.primary.port)

    def promote(self) -> None:
        """Asks the primary to be one, which it is."""
        self.scene.ask(self.primary, "REPLICAOF", "NO", "ONE")

    def kill_replica(self) -> None:
        """kill -9 of a replica, which comes back."""
        self._restart(self.random.choice((self.replica, self.peer)), "kill")

    def kill_primary(self) -> None:
        """kill -9 of the primary, which comes back."""
        self._restart(self.primary, "kill")

    def restart_primary(self) -> None:
        """A restart as for an update."""
        ways = [how for how in disks.endings(self.scene.setups["primary"]) if "kill" not in how]
        self._restart(self.primary, self.random.choice(ways))

    def _restart(self, node: Node, how: str) -> None:
        for problem in disks.end(node, how):
            self.scene.found(problem)
        start(self.scene, node)

    def append_off_and_on(self) -> None:
        """Ends the append-only file, and begins a new one."""
        self.scene.insist(self.primary, "CONFIG", "SET", "appendonly", "no")
        time.sleep(0.5)
        self.scene.insist(self.primary, "CONFIG", "SET", "appendonly", "yes")
        wait_until("the first rewrite is done", lambda: not self._rewrites())

    def _rewrites(self) -> bool:
        info = self.scene.info(self.primary, "persistence")
        return "1" in (info["aof_rewrite_in_progress"], info["aof_rewrite_scheduled"])


NAMES = tuple(name for name in vars(Mishaps) if not name.startswith("_") and name != "possible")
