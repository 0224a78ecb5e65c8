"""Situations that have a right outcome: each sets up a node or two of its own."""

from __future__ import annotations

from collections.abc import Callable

from lib.soaks.situations.clients import Clients
from lib.soaks.situations.clusters import Clusters
from lib.soaks.situations.files import Files
from lib.soaks.situations.replicas import Replicas

NOT_FOR_REDIS = ("snapshot_unreadable", "tls_only")  # it empties itself first; it has no core ports


class Situations(Files, Clients, Replicas, Clusters):
    """All groups. A situation raises `Wrong`."""

    def all(self) -> dict[str, Callable[[], None]]:
        """Those that are wanted."""
        impossible = NOT_FOR_REDIS if self.scene.options.redis else ()
        return {name: getattr(self, name) for name in NAMES if name not in impossible and self.scene.runs(name)}


NAMES = tuple(name for group in Situations.__bases__ for name in vars(group) if not name.startswith("_"))
