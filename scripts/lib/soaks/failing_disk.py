"""A disk that fails, stalls or takes its node with it, at any call about a file: `failing_disk.c`, built and steered."""

from __future__ import annotations

import mmap
import struct
import subprocess
from enum import IntEnum
from pathlib import Path

PLAN = struct.Struct("4i240s")


class Trouble(IntEnum):
    """What befalls a call."""

    NONE = 0
    FAILS_ONCE = 1
    FAILS = 2  # and all that follow it
    STALLS = 3
    KILLS = 4
    SYNCS_NO_FOLDER = 5  # from the first call on, as the shared folder of a virtual machine


class FailingDisk:
    """The disk of the node whose command line begins with `prefix`."""

    def __init__(self, scratch: Path) -> None:
        library, plan = scratch / "failing_disk.so", scratch / "plan"
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["cc", "-O", "-Wall", "-Wextra", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
        plan.write_bytes(bytes(PLAN.size))
        with plan.open("r+b") as file:
            self.plan = mmap.mmap(file.fileno(), PLAN.size)
        self.prefix = ["env", f"LD_PRELOAD={library}", f"FAILING_DISK={plan}"]

    def expect(self, trouble: Trouble, at: int, counts_appends: bool) -> None:
        """Has `trouble` begin with call number `at` from now on."""
        self.plan[:] = PLAN.pack(Trouble.NONE, at, counts_appends, 0, b"")
        struct.pack_into("i", self.plan, 0, trouble)

    def calls(self) -> int:
        """How many were counted since trouble is expected."""
        return int(PLAN.unpack(self.plan)[3])

    def heal(self) -> str:
        """Ends the trouble. Returns the call with which it began, if it has."""
        struct.pack_into("i", self.plan, 0, Trouble.NONE)
        return str(PLAN.unpack(self.plan)[-1].partition(b"\0")[0].decode())
