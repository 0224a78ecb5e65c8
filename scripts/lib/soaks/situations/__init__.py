"""Situations: fixed scenarios with a known correct outcome. Each starts one or two nodes of its own."""

from __future__ import annotations

from collections.abc import Callable

from lib.soaks.situations.clients import Clients
from lib.soaks.situations.clusters import Clusters
from lib.soaks.situations.files import Files
from lib.soaks.situations.replicas import Replicas

NOT_FOR_REDIS = ("snapshot_unreadable", "tls_only")  # Redis flushes before loading a snapshot, and has no core ports


class Situations(Files, Clients, Replicas, Clusters):
    """All scenario groups combined. A failing scenario raises `CheckFailed`."""

    def all(self) -> dict[str, Callable[[], None]]:
        """Returns the enabled scenarios, by name."""
        impossible = NOT_FOR_REDIS if self.scene.options.redis else ()
        return {name: getattr(self, name) for name in NAMES if name not in impossible and self.scene.is_enabled(name)}


NAMES = tuple(name for group in Situations.__bases__ for name in vars(group) if not name.startswith("_"))
