"""A host's disk: an ext4 file system on a loop device, which can fill up and lose power."""

import errno
import fcntl
import os
import shutil
import struct
import subprocess
import uuid
from pathlib import Path

from tests.live.processes import wait_until

SIZE = 300 * 2**20
EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2
"""From linux/ext4.h: stop a file system at once, without writing its journal or its dirty pages."""


def run(*command: str | Path, stdin: str = "") -> str:
    """Run a command, and return its output.

    Raises:
        subprocess.SubprocessError: It failed, or took more than two minutes.
    """
    return subprocess.run(command, input=stdin, check=True, capture_output=True, text=True, timeout=120).stdout


def unsynced_seconds() -> float:
    """Return how long this kernel may keep written data in memory only, with a margin for the write-back itself."""
    return int(Path("/proc/sys/vm/dirty_expire_centisecs").read_text(encoding="utf-8")) / 100 + 15


class Disk:
    """Creates and mounts a file system. The kernel frees the loop device when the mount namespace ends."""

    def __init__(self, path: Path, *mkfs_options: str) -> None:
        self.path = path
        self.boot_id = path.with_suffix(".boot")
        """The file that the host's processes see as the kernel's boot id."""
        self._image = path.with_suffix(".img")
        self._filler = path / "filler"
        path.mkdir(parents=True)
        with self._image.open("wb") as image:
            image.truncate(SIZE)
        run("mkfs.ext4", "-q", "-m", "0", *mkfs_options, self._image)
        self._boot()

    def _boot(self) -> None:
        run("mount", "-o", "loop", self._image, self.path)
        self.boot_id.write_text(f"{uuid.uuid4()}\n", encoding="utf-8")

    def cut_power(self) -> None:
        """Discard all writes that have not reached the disk. Every access fails until `reboot`."""
        directory = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(directory, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(directory)

    def reboot(self) -> None:
        """Mount the file system again, and change the boot id."""
        # The thread that samples resources may have a directory open for a moment.
        command = ["umount", self.path]
        wait_until(lambda: subprocess.run(command, capture_output=True).returncode == 0, f"unmounting {self.path}")
        self._boot()

    def fill(self) -> None:
        """Use up the free space: most of it by allocation, which is fast, and the rest by writing."""
        with self._filler.open("ab", buffering=0) as filler:
            try:
                os.posix_fallocate(filler.fileno(), 0, max(1, shutil.disk_usage(self.path).free - 2**20))
            except OSError as error:
                _require_full(error)
            try:
                while True:
                    filler.write(bytes(1024))
            except OSError as error:
                _require_full(error)

    def free(self) -> None:
        """Undo `fill`."""
        self._filler.unlink()

    def erase(self) -> None:
        run("find", self.path, "-mindepth", "1", "-delete")


def _require_full(error: OSError) -> None:
    if error.errno != errno.ENOSPC:
        raise error
