"""The command line and the run of soaks that consist of short trials, each with a seed of its own."""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Protocol

from lib.node import Node, end_on_sigterm, target_dir
from lib.soaks.client import Wrong
from lib.soaks.failing_disk import FailingDisk

TOLD_EVERY = 25


class Trial(Protocol):
    """One seed. As text, it tells what was drawn and done."""

    nodes: list[Node]

    def run(self) -> str:
        """Raises what is wrong. Returns of which kind the trial was."""


def parser(description: str | None) -> argparse.ArgumentParser:
    """The options that all have."""
    options = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--seed", type=int, default=1, help="of the first trial (1)")
    options.add_argument("--trials", type=int, default=25, help="each with the next seed (25)")
    options.add_argument("--keep", type=Path, default=target_dir() / "soak-failed", help="where files of nodes found wrong go")
    return options


def play_all(args: argparse.Namespace, begin: Callable[[int, FailingDisk, ExitStack], Trial]) -> None:
    """Plays the trials that `begin` makes of the seeds, and ends the script."""
    end_on_sigterm()
    kinds: Counter[str] = Counter()
    with tempfile.TemporaryDirectory() as scratch:
        disk = FailingDisk(Path(scratch))
        for number, seed in enumerate(range(args.seed, args.seed + args.trials), 1):
            with ExitStack() as running:
                kinds[play(begin(seed, disk, running), seed, args.keep)] += 1
            disk.heal()
            if number % TOLD_EVERY == 0 or number == args.trials:
                told = ", ".join(f"{count} {kind}" for kind, count in sorted(kinds.items()))
                print(f"{time.strftime('%H:%M:%S')} {number} trials: {told}", flush=True)
    sys.exit("WRONG" in kinds)


def play(trial: Trial, seed: int, keep: Path) -> str:
    """Plays one, and keeps its files if something is wrong. Returns its kind, or "WRONG"."""
    try:
        return trial.run()
    except (OSError, RuntimeError, Wrong) as error:
        kept = keep / f"{Path(sys.argv[0]).name}-{seed}"
        kept.mkdir(parents=True, exist_ok=True)
        (kept / "trial").write_text(f"{trial}\n")
        for node in trial.nodes:
            if node.folder.exists():
                shutil.copytree(node.folder, kept / node.name, dirs_exist_ok=True)
        print(f"WRONG (seed {seed}): {error}\n  what was done, and the files, are in {kept}", flush=True)
        return "WRONG"
