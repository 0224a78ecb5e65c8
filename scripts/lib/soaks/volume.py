"""A loop-mounted file system that simulates power cuts: data not yet written to the image file is lost."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from lib.cluster import wait_until

BYTES = 320 << 20  # the minimum for mkfs.xfs; the file is sparse
# Mount options by file system. noauto_da_alloc stops ext4 from flushing a file that is renamed without an fsync.
KINDS = {"ext4": "loop,data=writeback,noauto_da_alloc", "xfs": "loop", "btrfs": "loop"}


class Volume:
    """A context manager that mounts the volume at `folder`. Prepend `prefix` to a command line to run it there."""

    def __init__(self, kind: str) -> None:
        self.kind, self.scratch = kind, Path(tempfile.mkdtemp(prefix="coreslot-volume-"))
        self.image, self.folder = self.scratch / "image", self.scratch / "mounted"
        self.prefix = ["env", "--chdir", str(self.folder)]

    def __enter__(self) -> Volume:
        self.folder.mkdir()
        with self.image.open("wb") as image:
            image.truncate(BYTES)
        subprocess.run([f"mkfs.{self.kind}", "-q", self.image], check=True, stdout=subprocess.DEVNULL)
        self._mount()
        return self

    def __exit__(self, *_: object) -> None:
        self._unmount()
        shutil.rmtree(self.scratch)

    def commit_journal(self) -> None:
        """Forces a journal commit by syncing an unrelated file. This can persist directory entries without their files'
        data."""
        with (self.folder / "neighbour").open("ab", buffering=0) as file:
            file.write(b".")
            os.fsync(file.fileno())

    def cut_power(self) -> None:
        """Remounts the volume from the image's current contents. No file on it may be open."""
        found = self.scratch / "found"
        subprocess.run(["cp", "--sparse=always", self.image, found], check=True)
        self._unmount()
        found.replace(self.image)
        self._mount()

    def _mount(self) -> None:
        subprocess.run(["mount", "-t", self.kind, "-o", KINDS[self.kind], self.image, self.folder], check=True)

    def _unmount(self) -> None:
        # io_uring releases a node's files shortly after the process exits.
        command = ["umount", str(self.folder)]
        wait_until("the volume is unmounted", lambda: not subprocess.run(command, capture_output=True, check=False).returncode)
