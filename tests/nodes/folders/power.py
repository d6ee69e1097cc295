"""Simulates a power failure below one directory: whatever was not synced may be lost.

The model promises only what POSIX does. Each directory and each file independently ends up in its current state, or in
the state of its last fsync. A file that was never synced keeps its size and mtime, and contains zeros.
"""

import contextlib
import os
import random
import shutil
import stat
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import attrs

from twisted_p2p.system import disk


@attrs.define(eq=False)
class _Inode:
    """A file, link or directory. `now` and `synced` are its content, its link target, or its entries by name."""

    mode: int = 0
    modified: int = 0
    now: Any = None
    synced: Any = None


class VolatileTree:
    """A directory tree that is durable when this object is created."""

    def __init__(self, root: Path) -> None:
        self._root, self._inodes, self._lock = root, dict[int, _Inode](), threading.Lock()
        self._scan(root)
        for inode in self._inodes.values():
            inode.synced = inode.now

    def _scan(self, path: Path) -> _Inode:
        found = path.lstat()
        inode = self._inodes.setdefault(found.st_ino, _Inode())
        inode.mode, inode.modified = found.st_mode, found.st_mtime_ns
        if stat.S_ISDIR(found.st_mode):
            inode.now = {name: self._scan(path / name) for name in sorted(os.listdir(path))}
        elif stat.S_ISLNK(found.st_mode):
            inode.now = inode.synced = os.readlink(path)
        else:
            inode.now = path.read_bytes()
        return inode

    @contextlib.contextmanager
    def recording(self) -> Iterator[None]:
        """Record the syncs in a block, instead of performing them."""

        def sync(file: int) -> None:
            with self._lock:
                self._scan(self._root)
                if inode := self._inodes.get(os.fstat(file).st_ino):
                    inode.synced = inode.now

        def removing(function: Callable[..., None]) -> Callable[..., None]:
            """Forget the number of a removed inode, because the file system reuses it."""

            def call(*paths: Any, **keywords: Any) -> None:
                found = None
                with contextlib.suppress(OSError):
                    found = os.lstat(paths[-1], dir_fd=keywords.get("dir_fd"))
                function(*paths, **keywords)
                if found and (found.st_nlink == 1 or stat.S_ISDIR(found.st_mode)):
                    self._inodes.pop(found.st_ino, None)

            return call

        removers = {name: removing(getattr(os, name)) for name in ("unlink", "rmdir", "replace")}
        with mock.patch.object(disk, "sync", sync), mock.patch.multiple(os, **removers):
            yield

    def cut_power(self, rng: random.Random, loss: float) -> None:
        """Rebuild the tree. Each file and directory loses its unsynced changes with the probability `loss`."""

        def build(path: Path, inode: _Inode) -> None:
            state = inode.synced if rng.random() < loss else inode.now
            if stat.S_ISDIR(inode.mode):
                path.mkdir()
                for name, child in (state or {}).items():
                    build(path / name, child)
            elif stat.S_ISLNK(inode.mode):
                path.symlink_to(state)
            else:
                path.write_bytes(bytes(len(inode.now)) if state is None else state)
                os.utime(path, ns=(0, inode.modified))
                path.chmod(stat.S_IMODE(inode.mode))

        root = self._scan(self._root)
        shutil.rmtree(self._root)
        build(self._root, root)
