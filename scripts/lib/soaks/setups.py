"""Node configurations for the soak tests: the defaults, plus settings that the seed selects."""

from __future__ import annotations

import random
import shlex
from dataclasses import dataclass, field


@dataclass
class Setup:
    """How a node is started."""

    program: str
    port: int
    settings: dict[str, str] = field(default_factory=dict)

    def command(self, **changes: str | None) -> list[str]:
        """Returns the command line. `changes` overrides settings, and a value of None removes one."""
        settings: dict[str, str | None] = {"port": str(self.port), **self.settings}
        settings |= {name.replace("_", "-"): value for name, value in changes.items()}
        words = [word for name, value in settings.items() if value is not None for word in (f"--{name}", value)]
        return [*shlex.split(self.program), *words]

    @property
    def appends(self) -> bool:
        """Whether it has an append-only file."""
        return self.settings.get("appendonly") == "yes"

    @property
    def saves(self) -> bool:
        """Whether the node has save points, and therefore saves on shutdown."""
        return self.settings.get("save") != ""


def draw_persistence(random: random.Random) -> dict[str, str]:
    """Picks random persistence settings: an AOF in 60% of cases, and usually the default save points."""
    drawn = {}
    if random.random() < 0.6:
        drawn = {"appendonly": "yes", "appendfsync": random.choice(("always", "always", "everysec", "no"))}
    save = random.choice((None, None, None, "2 50", "" if drawn else None))
    return drawn if save is None else {**drawn, "save": save}
