"""Runs a `coreslot cluster` subcommand for the wrapper scripts."""

import os
import shutil
import subprocess
import sys
from typing import NoReturn

from lib.node import ROOT, target_dir


def has_cluster_tool(program: str) -> bool:
    found = shutil.which(program)
    return bool(found and b"move-in" in subprocess.run([found, "cluster", "--help"], capture_output=True).stdout)


def run(subcommand: str) -> NoReturn:
    """Uses $CORESLOT, a build in this checkout or an installed binary, and builds one if there is none."""
    built = [str(target_dir() / profile / "coreslot") for profile in ("release", "first", "quick", "debug")]
    program = next(filter(has_cluster_tool, [os.environ.get("CORESLOT", ""), *built, "coreslot"]), None)
    if not program and not shutil.which("cargo"):
        sys.exit(f"{subcommand}: no coreslot binary found: install one, or set $CORESLOT to its path")
    build = ["cargo", "run", "--locked", "--profile", "first", "--manifest-path", str(ROOT / "Cargo.toml"), "--"]
    command = [*([program] if program else build), "cluster", subcommand, *sys.argv[1:]]
    os.execvp(command[0], command)
