"""Node configurations for the soak tests: the defaults, plus settings that the seed selects."""

from __future__ import annotations

import random
import shlex
from dataclasses import dataclass, field


@dataclass
class Setup:
    """The program, port and settings that a node is started with."""

    program: str
    port: int
    settings: dict[str, str] = field(default_factory=dict)

    def command(self, **changes: str | None) -> list[str]:
        """Returns the command line. `changes` overrides settings, and a value of None removes one."""
        settings: dict[str, str | None] = {"port": str(self.port), **self.settings}
        settings |= {name.replace("_", "-"): value for name, value in changes.items()}
        args = [arg for name, value in settings.items() if value is not None for arg in (f"--{name}", value)]
        return [*shlex.split(self.program), *args]

    @property
    def has_aof(self) -> bool:
        """Whether the node has the AOF enabled."""
        return self.settings.get("appendonly") == "yes"

    @property
    def has_save_points(self) -> bool:
        """Whether the node has save points, and therefore saves on shutdown."""
        return self.settings.get("save") != ""


def random_persistence(random: random.Random) -> dict[str, str]:
    """Picks random persistence settings: an AOF in 60% of cases, and usually the default save points."""
    drawn = {}
    if random.random() < 0.6:
        drawn = {"appendonly": "yes", "appendfsync": random.choice(("always", "always", "everysec", "no"))}
    save = random.choice((None, None, None, "2 50", "" if drawn else None))
    return drawn if save is None else {**drawn, "save": save}
