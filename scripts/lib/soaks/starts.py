"""Restarts nodes as in production, where clients and replicas keep retrying and connect as soon as the port opens."""

from __future__ import annotations

import threading
import time

from lib.node import Node
from lib.soaks.client import CheckFailed, Client, Command, encode_commands
from lib.soaks.scene import Scene

CLIENTS = 3
RUN_SECONDS = 0.3  # how long a client keeps running once the node is reachable
CONNECT_SECONDS = 30.0


def start(scene: Scene, node: Node) -> None:
    """Restarts a stopped node while clients are already trying to connect."""
    early: list[EagerClient] = [EagerWriter(scene, node, number) for number in range(CLIENTS)]
    early.append(EagerReplica(scene, node, CLIENTS))
    for one in early:
        if scene.is_enabled(one.kind):
            one.start()
    node.start()
    for one in early:
        if one.ident:
            one.join()


class EagerClient(threading.Thread):
    """A client that retries connecting until the node listens."""

    kind = ""

    def __init__(self, scene: Scene, node: Node, number: int) -> None:
        super().__init__(daemon=True)
        self.scene, self.node, self.number, self.client = scene, node, number, Client(node.port)

    def run(self) -> None:
        end = time.monotonic() + CONNECT_SECONDS
        while time.monotonic() < end:
            try:
                self.client.connect()
                self.on_connect()
                break
            except OSError:
                time.sleep(0.0005)
            except CheckFailed as error:
                self.scene.report_problem(f"during startup of the {self.node.name}: {error}")
                break
        self.client.close()

    def on_connect(self) -> None:
        """Runs the client's workload directly after connecting."""
        raise NotImplementedError


class EagerWriter(EagerClient):
    """Increments a key. A replica must reject the write, and every node must report its correct role."""

    kind = "early_writer"

    def on_connect(self) -> None:
        is_replica = self.node is not self.scene.primary
        # In a cluster, redis-server starts serving shortly before it learns its role.
        knows_role = self.node.name != "redis"
        commands: list[Command] = [["SELECT", self.scene.verified_db], ["ROLE"], ["INCR", f"early:{self.number}"]]
        end = time.monotonic() + RUN_SECONDS
        while time.monotonic() < end:
            _, role, value = self.client.pipeline(commands)
            if is_replica and isinstance(value, int):
                raise CheckFailed("a replica accepted a write")
            if knows_role and isinstance(role, list) and (role[0] == b"master") == is_replica:
                raise CheckFailed(f"ROLE wrongly reports {role[0].decode()}")


class EagerReplica(EagerClient):
    """A mock replica that requests a full sync immediately, and disconnects during the transfer."""

    kind = "early_replica"

    def on_connect(self) -> None:
        connection = self.client.connect()
        while self.client.call("PING") != b"PONG":
            pass  # the node is still loading
        handshake = (["REPLCONF", "listening-port", 1, "capa", "psync2"], ["PSYNC", "?", -1])
        connection.settimeout(1)
        end = time.monotonic() + RUN_SECONDS
        connection.sendall(encode_commands(handshake))
        try:
            while time.monotonic() < end and connection.recv(1 << 18):
                pass
        except TimeoutError:
            pass


NAMES = (EagerWriter.kind, EagerReplica.kind)
