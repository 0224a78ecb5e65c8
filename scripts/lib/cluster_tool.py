"""Runs a `coreslot cluster` subcommand for the wrapper scripts."""

import os
import shutil
import subprocess
import sys
from typing import NoReturn

from lib.node import ROOT, target_dir


def has_subcommand(program: str, subcommand: str) -> bool:
    """Returns whether `program` exists and is recent enough to have the subcommand."""
    found = shutil.which(program)
    usage = subprocess.run([found, "cluster", "--help"], capture_output=True).stdout if found else b""
    return f"\n  {subcommand} ".encode() in usage


def run(subcommand: str) -> NoReturn:
    """Uses $CORESLOT, a build in this checkout or an installed binary, and builds one if there is none."""
    built = [str(target_dir() / profile / "coreslot") for profile in ("release", "first", "quick", "debug")]
    candidates = [os.environ.get("CORESLOT", ""), *built, "coreslot"]
    program = next((candidate for candidate in candidates if has_subcommand(candidate, subcommand)), None)
    if not program and not shutil.which("cargo"):
        sys.exit(f"{subcommand}: no coreslot binary found: install one, or set $CORESLOT to its path")
    build = ["cargo", "run", "--locked", "--profile", "first", "--manifest-path", str(ROOT / "Cargo.toml"), "--"]
    command = [*([program] if program else build), "cluster", subcommand, *sys.argv[1:]]
    os.execvp(command[0], command)
