"""The command line and main loop of soak tests that consist of short, separately seeded trials."""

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
from lib.soaks.client import CheckFailed
from lib.soaks.failing_disk import FailingDisk

REPORT_EVERY = 25


class Trial(Protocol):
    """A trial generated from one seed. `str()` describes its settings and actions."""

    nodes: list[Node]

    def run(self) -> str:
        """Runs the trial and returns its category. Raises an exception if a check fails."""


def parser(description: str | None) -> argparse.ArgumentParser:
    """Returns a parser with the shared options."""
    options = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--seed", type=int, default=1, help="seed of the first trial (1)")
    options.add_argument("--trials", type=int, default=25, help="number of trials, with consecutive seeds (25)")
    options.add_argument("--keep", type=Path, default=target_dir() / "soak-failed", help="where to save files on failure")
    return options


def run_trials(args: argparse.Namespace, create_trial: Callable[[int, FailingDisk, ExitStack], Trial]) -> None:
    """Runs the trial that `create_trial` creates for each seed, then exits."""
    end_on_sigterm()
    kinds: Counter[str] = Counter()
    with tempfile.TemporaryDirectory() as scratch:
        disk = FailingDisk(Path(scratch))
        for number, seed in enumerate(range(args.seed, args.seed + args.trials), 1):
            with ExitStack() as running:
                kinds[run_trial(create_trial(seed, disk, running), seed, args.keep)] += 1
            disk.heal()
            if number % REPORT_EVERY == 0 or number == args.trials:
                summary = ", ".join(f"{count} {kind}" for kind, count in sorted(kinds.items()))
                print(f"{time.strftime('%H:%M:%S')} {number} trials: {summary}", flush=True)
    sys.exit("WRONG" in kinds)


def run_trial(trial: Trial, seed: int, keep: Path) -> str:
    """Runs one trial, and saves its files if it fails. Returns its category, or "WRONG"."""
    try:
        return trial.run()
    except (OSError, RuntimeError, CheckFailed) as error:
        kept = keep / f"{Path(sys.argv[0]).name}-{seed}"
        kept.mkdir(parents=True, exist_ok=True)
        (kept / "trial").write_text(f"{trial}\n")
        for node in trial.nodes:
            if node.folder.exists():
                shutil.copytree(node.folder, kept / node.name, dirs_exist_ok=True)
        print(f"WRONG (seed {seed}): {error}\n  the trial's description and files are in {kept}", flush=True)
        return "WRONG"
