"""Profiles a server's CPU time with perf."""

import re
import signal
import subprocess
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

KERNEL, FUNCTIONS = "kernel", 8


@contextmanager
def record(pid: int) -> Iterator[dict[str, float]]:
    """Profiles the block. On exit, the yielded dict holds the CPU shares of the kernel and the hottest functions."""
    shares: dict[str, float] = {}
    with tempfile.NamedTemporaryFile() as data:
        perf = subprocess.Popen(["perf", "record", "-qNB", "-F", "5000", "-p", str(pid), "-o", "-"], stdout=data)
        try:
            yield shares
        finally:
            perf.send_signal(signal.SIGINT)
            perf.wait()
        data.seek(0)
        script = subprocess.run(["perf", "script", "-i", "-", "-F", "ip,sym"], stdin=data, capture_output=True, text=True)
    samples = Counter(function_name(*line.split(None, 1)) for line in script.stdout.splitlines())
    shares |= {name: round(count / samples.total(), 3) for name, count in samples.most_common(FUNCTIONS + 1)}


def function_name(address: str, symbol: str = "") -> str:
    return KERNEL if address.startswith("ffff") else "::".join(re.sub(r"<impl [^>]*>::", "", symbol).split("::")[-2:])
