"""Starts coreslot or a reference server with the same settings."""

import os
import shlex
import shutil
import subprocess
from collections.abc import Mapping, Sequence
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


def find_valkey() -> str:
    """Returns the command line of the Valkey to benchmark: $VALKEY, or else the one on PATH, or else 9.1."""
    if command := os.environ.get("VALKEY") or shutil.which("valkey-server"):
        program, *arguments = shlex.split(command)
        if not (path := shutil.which(program)):
            raise RuntimeError(f"cannot run {program}: set $VALKEY to the path of valkey-server")
        return shlex.join([os.path.abspath(path), *arguments])
    try:
        return shlex.quote(valkey())
    except subprocess.CalledProcessError as error:
        raise RuntimeError("cannot install Valkey: put valkey-server on PATH, or set $VALKEY") from error


def locate(server: str) -> str:
    """Resolves a `--server` option. Paths become absolute, because a node starts in its own directory."""
    return valkey() if server == "valkey" else str(Path(server).absolute()) if "/" in server else server


@cache
def is_coreslot(program: str) -> bool:
    """coreslot is always given as a path. Only a peer can be a command line with arguments."""
    path, *arguments = shlex.split(program)
    return not arguments and "coreslot" in subprocess.check_output([path, "--version"], text=True).lower()


def start(
    program: str,
    name: str,
    settings: Mapping[str, object],
    cores: int = 1,
    copy_of: Path | None = None,
    *,
    cluster: bool = False,
    cpus: Sequence[int] = (),
) -> Node:
    """Starts a server on loopback, restricted to `cpus` if given. In a setting, {next_port} stands for a second free port."""
    port = free_port(following=1)
    extra = []
    for key, value in {"bind": "127.0.0.1", **settings}.items():
        extra += [f"--{key}", str(value).replace("{next_port}", str(port + 1))]
    if is_coreslot(program):
        command = node_command(program, port, cores, cluster, extra=[*extra, "--pin-cores", "no"])
    else:
        command = peer_command(program, port, cluster, extra)
    return Node(command, port, cpus, name, copy_of)
