"""Mounts small file systems for disk failure tests, where the system permits it."""

import os
import subprocess
from pathlib import Path
from unittest import SkipTest


class Disk:
    """A tmpfs of `kib` KiB."""

    def __init__(self, path: Path, kib: int) -> None:
        self.path = path
        path.mkdir(parents=True)
        if (
            not hasattr(os, "geteuid")
            or os.geteuid() != 0
            or not self._mount("-t", "tmpfs", "-o", f"size={kib}k", "tmpfs")
        ):
            raise SkipTest("Mounting a tmpfs requires root, and is not possible on every system.")

    def _mount(self, *words: str) -> bool:
        command = ["mount", *words, str(self.path.absolute())]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    def make_read_only(self) -> None:
        if not self._mount("-o", "remount,ro"):
            raise SkipTest("This system cannot remount a tmpfs read-only.")

    def fill(self) -> None:
        """Use up all free space."""
        with open(self.path / "filler", "wb", buffering=0) as filler:
            try:
                while True:
                    filler.write(bytes(4096))
            except OSError:
                pass

    def make_room(self) -> None:
        """Free the space that `fill` used."""
        (self.path / "filler").unlink()

    def remove(self) -> None:
        """Unmount the file system."""
        subprocess.run(["umount", "-l", str(self.path.absolute())], capture_output=True, check=False)
