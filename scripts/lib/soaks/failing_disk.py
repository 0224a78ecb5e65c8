"""Builds and controls `failing_disk.c`, which makes a chosen file system call fail, stall or kill the node."""

from __future__ import annotations

import mmap
import struct
import subprocess
from enum import IntEnum
from pathlib import Path

PLAN = struct.Struct("4i240s")


class DiskFault(IntEnum):
    """The fault to inject into a file system call."""

    NONE = 0
    FAILS_ONCE = 1
    FAILS = 2  # this call and all later ones fail
    STALLS = 3
    KILLS = 4
    SYNCS_NO_FOLDER = 5  # every directory fsync fails, as on a virtual machine's shared folder


class FailingDisk:
    """Injects disk faults into any node whose command line starts with `prefix`."""

    def __init__(self, scratch: Path) -> None:
        library, plan = scratch / "failing_disk.so", scratch / "plan"
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["cc", "-O", "-Wall", "-Wextra", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
        plan.write_bytes(bytes(PLAN.size))
        with plan.open("r+b") as file:
            self.plan = mmap.mmap(file.fileno(), PLAN.size)
        self.prefix = ["env", f"LD_PRELOAD={library}", f"FAILING_DISK={plan}"]

    def expect(self, fault: DiskFault, at: int, counts_appends: bool) -> None:
        """Schedules a fault to start at call number `at`, counting from now."""
        self.plan[:] = PLAN.pack(DiskFault.NONE, at, counts_appends, 0, b"")
        struct.pack_into("i", self.plan, 0, fault)

    def calls(self) -> int:
        """Returns the number of calls counted since `expect`."""
        return int(PLAN.unpack(self.plan)[3])

    def heal(self) -> str:
        """Removes the fault. Returns the call that triggered it, or an empty string if none did."""
        struct.pack_into("i", self.plan, 0, DiskFault.NONE)
        return str(PLAN.unpack(self.plan)[-1].partition(b"\0")[0].decode())
