"""Scenarios for clients: transactions, scripts and ACL permissions."""

from __future__ import annotations

import time
from contextlib import ExitStack, suppress
from tempfile import TemporaryDirectory

from lib.cluster import fields
from lib.node import free_port, make_certificate
from lib.soaks.client import CheckFailed, Client
from lib.soaks.situations.stage import KEYS, TIMEOUT_SECONDS, ScenarioGroup

SLOW_SCRIPT = "for i = 1, 1e7 do end return 1"


class Clients(ScenarioGroup):
    """Each public method is one scenario."""

    def clock_in_transaction(self) -> None:
        """A key does not expire in the middle of EXEC."""
        with self._node() as node, self._client(node) as client:
            replies = client.pipeline(
                [["MULTI"], ["SET", "a0", "v", "PX", 30], ["EVAL", SLOW_SCRIPT, 0], ["GET", "a0"], ["EXEC"]]
            )
            self._expect_eq("GET in a transaction that has set the key", replies[-1][-1], b"v")

    def stream_expires(self) -> None:
        """A client blocked in XREADGROUP is unblocked when the stream expires."""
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
                self._expect_eq("keys evicted while a script was running", replies[1], 0)

    def wrong_password(self) -> None:
        """Every command in an unauthenticated pipeline gets a reply."""
        with self._node() as node, self._client(node) as client:
            client.call("CONFIG", "SET", "requirepass", "secret")
            with self._client(node) as anonymous:
                self._expect_eq("replies to an unauthenticated client", len(anonymous.pipeline([["GET", "x"]] * 100)), 100)

    def right_taken(self) -> None:
        """Once ACL SETUSER is acknowledged, no command starts with a revoked permission, even after waiting for shard locks."""
        script = ["EVAL", "local now = redis.call('time') for i = 1, 3e6 do end return now", len(KEYS), *KEYS]
        with self._node() as node, self._client(node) as admin, ExitStack() as connected:
            users = [connected.enter_context(self._client(node)) for _ in range(6)]
            for _ in range(5):
                admin.call("ACL", "SETUSER", "user", "on", "nopass", "~*", "+@all")
                for user in users:
                    user.call("AUTH", "user", "")
                for user in users:
                    user.send([script])
                time.sleep(0.005)
                admin.call("ACL", "SETUSER", "user", "-eval")
                revoked_at, replies = time.time(), [user.receive() for user in users]
                began = [int(reply[0]) + int(reply[1]) / 1e6 for reply in replies if isinstance(reply, list)]
                self._expect_eq("scripts that began after permission was revoked", sum(each > revoked_at for each in began), 0)

    def right_taken_in_transaction(self) -> None:
        """A running transaction completes even if its user loses a permission or is deleted."""
        change = self.random.choice((("SETUSER", "user", "-set"), ("DELUSER", "user")))
        with self._node() as node, self._client(node) as user:
            user.pipeline([["ACL", "SETUSER", "user", "on", "nopass", "~*", "+@all"], ["AUTH", "user", ""]])
            user.send([["MULTI"], ["SET", "a0", 1], ["EVAL", SLOW_SCRIPT, 0], ["SET", "c1", 1], ["EXEC"]])
            time.sleep(0.01)
            node.call("ACL", *change)
            first, last = node.call("MGET", "a0", "c1")
            self._expect_eq(f"the last key of a transaction during ACL {change[0]}", last, first)

    def tls_only(self) -> None:
        """With `port 0`, no port accepts plaintext connections."""
        with TemporaryDirectory() as scratch, self._node() as node:
            cert, key = make_certificate(scratch)
            tls = free_port(following=max(self.scene.options.cores))
            node.kill()
            node.command += ["--tls-port", str(tls), "--core-port-base", str(tls + 1), "--tls-auth-clients", "no"]
            node.command += ["--tls-cert-file", cert, "--tls-key-file", key]
            node.start()
            self._expect_eq("a core port responds while the main port is enabled", self._responds(tls + 1), True)
            with self._client(node) as client:
                self._expect_eq("CONFIG SET port 0", client.call("CONFIG", "SET", "port", 0), b"OK")
            self._expect_eq("a core port accepts plaintext with port 0", self._responds(tls + 1), False)

    def _responds(self, port: int) -> bool:
        with suppress(OSError), Client(port, TIMEOUT_SECONDS) as client:
            return bool(client.call("PING") == b"PONG")
        return False

    def monitor_is_idle(self) -> None:
        """The idle `timeout` does not disconnect a MONITOR client."""
        with self._node(timeout="1") as node, self._client(node) as client:
            client.call("MONITOR")
            time.sleep(2.5)
            node.call("PING")
            try:
                client.receive()
            except OSError as error:
                raise CheckFailed("MONITOR was disconnected by `timeout`") from error
