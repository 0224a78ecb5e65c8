"""Builds Go clients in target/go-clients, with libraries from Debian unstable and a compiler from conda-forge."""

import os
import shutil
import subprocess
from pathlib import Path

from lib.node import ROOT, target_dir

GO_PACKAGES = ("redis-go-redis", "cespare-xxhash-v2", "dgryski-go-rendezvous", "mna-redisc", "gomodule-redigo")


def build_go_worker(sources: Path) -> str:
    """Builds the Go program in the directory `sources`, and returns its path."""
    folder = target_dir().resolve() / "go-clients"
    if not (folder / "packages").exists():
        script = 'source "$0" && APT_SOURCE="deb $(debian_mirror) sid main" apt_unpack "$@"'
        packages = [f"golang-github-{name}-dev" for name in GO_PACKAGES]
        subprocess.run(["bash", "-c", script, ROOT / "scripts/lib/shell.sh", folder / "packages", *packages], check=True)
    go = folder / "toolchain/bin/go"
    if not go.exists():
        script = 'source "$0" && conda_install "$@"'
        subprocess.run(["bash", "-c", script, ROOT / "scripts/lib/shell.sh", folder / "toolchain", "go-nocgo"], check=True)
    # Without modules, `/v9` imports resolve only from a package in GOPATH that has a go.mod.
    gopath = folder / "packages/usr/share/gocode"
    program = sources.stem
    shutil.copytree(sources, gopath / "src" / program, dirs_exist_ok=True)
    (gopath / "src" / program / "go.mod").write_text(f"module {program}\n")
    settings = {"GO111MODULE": "off", "CGO_ENABLED": "0", "GOPATH": str(gopath), "GOCACHE": f"{folder}/cache"}
    build = [str(go), "build", "-gcflags=all=-N -l", "-o", str(folder / program), program]
    subprocess.run(build, env=os.environ | settings, check=True)
    return str(folder / program)
