"""Loads a node's AOF into Valkey, and compares the data of servers."""

from lib import peers
from lib.node import Connection, Node
from lib.order.history import Violations, family


def check(nodes: dict[str, Node], violations: Violations) -> None:
    expected = _contents(nodes["primary"])

    def compare(name: str, source: str, node: Node) -> None:
        found = _contents(node)
        for key in expected.keys() | found.keys():
            if expected.get(key) != found.get(key):
                violations.add(name, "data", key, f"primary: {expected.get(key)}", f"{source}: {found.get(key)}")

    compare("replica", "replica", nodes["replica"])
    for name, node in nodes.items():
        settings = {"appendonly": "yes", "aof-load-truncated": "no", "appendfsync": "no"}
        with peers.start(peers.valkey(), "replay", settings, copy_of=node.folder) as peer:
            compare(name, "the AOF on Valkey", peer)
            peer.kill()


def _contents(node: Node) -> dict[str, object]:
    """Returns each key's expiry time and value."""
    connection = Connection(node.port, timeout=60)
    connection.pipeline([("READONLY",)])
    keys = connection.call("KEYS", "*")
    times = connection.pipeline(("PEXPIRETIME", key) for key in keys)
    values = connection.pipeline(("LRANGE", key, 0, -1) if family(key) == "list" else ("GET", key) for key in keys)
    connection.close()
    return dict(zip(keys, zip(times, values, strict=True), strict=True))
