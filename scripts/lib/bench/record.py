"""Where a measurement comes from: date, commit, machine. Shared by the scripts that leave raw results in benches/results."""

import datetime
import json
import os
import platform
import subprocess
from collections.abc import Mapping
from pathlib import Path

from lib.node import ROOT

RESULTS = ROOT / "benches" / "results"


def origin() -> dict[str, object]:
    """What every raw result begins with."""
    date = datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H%MZ")
    return {"date": date, "commit": commit(), "host": host()}


def save(result: Mapping[str, object], folder: Path, *kinds: str, indent: int | None = 1) -> Path:
    """Writes a result that contains `origin()` to DATE-COMMIT-KINDS.json, and returns the path."""
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{'-'.join([str(result['date']), str(result['commit']), *kinds])}.json"
    path.write_text(json.dumps(result, indent=indent) + "\n")
    return path


def git(*args: str) -> str:
    out = subprocess.run(["git", "-C", str(ROOT), *args], capture_output=True, text=True)
    return out.stdout.strip() if out.returncode == 0 else ""


def commit() -> str:
    """The commit measured; marked where the work tree differs from it."""
    return (git("rev-parse", "--short=10", "HEAD") or "unknown") + ("-changed" if git("status", "--porcelain", "-uno") else "")


def host() -> dict[str, object]:
    """What the figures depend on."""
    info = Path("/proc/cpuinfo").read_text()
    models = [line.partition(":")[2].strip() for line in info.splitlines() if line.startswith("model name")]
    governor = Path("/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor")
    return {
        "name": platform.node(),
        "kernel": platform.release(),
        "cpu": models[0] if models else platform.machine(),
        "cpus": len(os.sched_getaffinity(0)),
        "governor": governor.read_text().strip() if governor.exists() else None,
    }
