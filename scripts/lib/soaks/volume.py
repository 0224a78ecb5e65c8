"""A file system of its own, in a file, whose power can be cut: what the kernel has not written to the file by then is lost."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from lib.cluster import wait_until

BYTES = 320 << 20  # the least that mkfs.xfs takes; the file is sparse
# Options of mount, by the kind. Unless it is told not to, ext4 syncs a file for whoever renames it without.
KINDS = {"ext4": "loop,data=writeback,noauto_da_alloc", "xfs": "loop", "btrfs": "loop"}


class Volume:
    """Is mounted at `folder`, inside of `with`. A command line that begins with `prefix` runs there."""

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
        """Syncs another file, as a neighbour would: names may reach the disk with it, without the contents of their files."""
        with (self.folder / "neighbour").open("ab", buffering=0) as file:
            file.write(b".")
            os.fsync(file.fileno())

    def cut_power(self) -> None:
        """Mounts what the disk has now. No file of it may be open."""
        found = self.scratch / "found"
        subprocess.run(["cp", "--sparse=always", self.image, found], check=True)
        self._unmount()
        found.replace(self.image)
        self._mount()

    def _mount(self) -> None:
        subprocess.run(["mount", "-t", self.kind, "-o", KINDS[self.kind], self.image, self.folder], check=True)

    def _unmount(self) -> None:
        # The ring of a node that has ended lets go of its files a moment later.
        command = ["umount", str(self.folder)]
        wait_until("the volume is unmounted", lambda: not subprocess.run(command, capture_output=True, check=False).returncode)
