"""Starts coreslot or a reference server with the same settings."""

import subprocess
from collections.abc import Mapping
from functools import cache
from pathlib import Path

from lib.node import ROOT, Node, free_port, node_command, peer_command


@cache
def valkey() -> str:
    """Returns the path of Valkey 9.1, which is installed on first use."""
    return subprocess.check_output([ROOT / "scripts/check/newer-servers"], text=True).strip() + "/valkey-server"


def redis() -> str:
    """Returns the path of Redis 8.8, which is installed with Valkey."""
    return str(Path(valkey()).with_name("redis-server"))


def locate(server: str) -> str:
    """Resolves a `--server` option. Paths become absolute, because a node starts in its own directory."""
    return valkey() if server == "valkey" else str(Path(server).absolute()) if "/" in server else server


@cache
def is_coreslot(program: str) -> bool:
    return "coreslot" in subprocess.check_output([program, "--version"], text=True).lower()


def start(program: str, name: str, settings: Mapping[str, object], cores: int = 1, copy_of: Path | None = None) -> Node:
    port = free_port()
    extra = [word for key, value in {"bind": "127.0.0.1", **settings}.items() for word in (f"--{key}", str(value))]
    if is_coreslot(program):
        command = node_command(program, port, cores, extra=[*extra, "--pin-cores", "no"])
    else:
        command = peer_command(program, port, extra=extra)
    return Node(command, port, name=name, copy_of=copy_of)
