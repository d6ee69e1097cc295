"""Syncs many files or directories at a time."""

import contextlib
import errno
import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from twisted_p2p.store.folders.file_hashing import opened_file
from twisted_p2p.store.user_files import user_files
from twisted_p2p.system import disk
from twisted_p2p.system.thread_pool import ThreadPool

SYNC_THREADS = 16
"""Concurrent fsyncs share one commit of the file system's journal, and one flush of the drive's cache."""
_MIN_CONCURRENT_PATHS = 4


def sync_files(paths: Sequence[str]) -> None:
    """Make the content of files survive a power failure. Raises OSError."""
    _for_each(_sync_file, paths)


def sync_directories(paths: Sequence[str]) -> None:
    """Make the entries of directories survive a power failure. Raises OSError."""
    _for_each(_sync_directory, paths)


def drop_cached_content(path: str) -> None:
    """Have a file that an earlier attempt has left read from the disk, if it is readable. See `disk.drop_cache`."""
    with contextlib.suppress(OSError), opened_file(path) as (opened, _):
        disk.drop_cache(opened)


def _sync_file(path: str) -> None:
    # A user's file may be read-only, or deleted by now.
    with contextlib.suppress(FileNotFoundError, NotADirectoryError, PermissionError):
        try:
            # Windows syncs only files that are open for writing.
            opened = user_files.open(path, disk.NO_LINK | (os.O_RDWR if sys.platform == "win32" else 0))
        except OSError as error:
            if error.errno == errno.ELOOP:
                return  # The user has replaced it with a link.
            raise
        try:
            disk.sync(opened)
        finally:
            user_files.close(opened)


def _sync_directory(path: str) -> None:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError, PermissionError):
        disk.sync_folder(Path(path))


def _for_each(sync: Callable[[str], None], paths: Sequence[str]) -> None:
    def sync_all(share: Sequence[str]) -> None:
        for path in share:
            sync(path)

    if len(paths) >= _MIN_CONCURRENT_PATHS:
        shares = [paths[first::SYNC_THREADS] for first in range(min(SYNC_THREADS, len(paths)))]
        # The system may refuse a thread, and so does an interpreter that is shutting down.
        with contextlib.suppress(RuntimeError), ThreadPool(SYNC_THREADS, "p2p sync") as pool:
            list(pool.map(sync_all, shares))
            return
    sync_all(paths)
