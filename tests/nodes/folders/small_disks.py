"""Emulates disks of a limited size, or without hard links, for the targets of fetches."""

import errno
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from twisted_p2p.store.folders.staging import StagingArea
from twisted_p2p.store.partial_downloads import PartFile, file_errors
from twisted_p2p.system import disk


def bytes_used(folder: Path) -> int:
    """Return the size of the files below a folder, without their holes."""
    paths = (os.path.join(directory, name) for directory, _, names in os.walk(folder) for name in names)
    by_inode = {os.lstat(path).st_ino: path for path in paths if not os.path.islink(path)}
    return sum(min(os.path.getsize(path), disk.size_on_disk(path)) for path in by_inode.values())


def without_hard_links() -> Any:
    """Return a context in which hard links fail as they do on FAT."""
    return patch.object(os, "link", side_effect=PermissionError(errno.EPERM, "Operation not permitted"))


class SmallDisks:
    """Folders that act as disks.

    Attributes:
        sizes: The capacity of each folder, in bytes.
        unusable: If set, the sizes are quotas, and each disk reports so many more free bytes than it grants.
    """

    def __init__(self) -> None:
        self.unusable = 0
        self.sizes: dict[Path, int] = {}
        self.failed_writes = 0

    @contextmanager
    def enforced(self) -> Iterator[None]:
        """Report the free space of these disks, and fail the writes of content that exceed it."""
        real_usage, write_piece, write_file = shutil.disk_usage, PartFile.write, StagingArea.write
        copy_file = StagingArea.copy

        def usage(path: str) -> Any:
            for folder, size in self.sizes.items():
                if Path(path).is_relative_to(folder):
                    return SimpleNamespace(total=size + self.unusable, free=size + self.unusable - bytes_used(folder))
            return real_usage(path)

        def check(path: str, size: int) -> None:
            if size > usage(path).free - self.unusable:
                self.failed_writes += 1
                code = errno.EDQUOT if self.unusable else errno.ENOSPC
                raise OSError(code, os.strerror(code))

        def limited_piece(part: PartFile, number: int, data: bytes) -> None:
            write_piece(part, number, data)
            with file_errors(part.part):
                check(part.part, 0)  # Without sparse files, the piece has had its space already.

        def limited_file(staging: StagingArea, name: str, data: bytes) -> None:
            check(staging.directory, len(data))
            write_file(staging, name, data)

        def limited_copy(staging: StagingArea, name: str, source: str) -> Any:
            check(staging.directory, os.path.getsize(source))
            yield from copy_file(staging, name, source)

        with (
            patch.object(shutil, "disk_usage", usage),
            patch.object(PartFile, "write", limited_piece),
            patch.object(StagingArea, "write", limited_file),
            patch.object(StagingArea, "copy", limited_copy),
        ):
            yield
