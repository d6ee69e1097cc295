"""Acquires and probes the lock of a data directory. Its imports must be fast, because the `p2p` command uses it."""

import contextlib
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path

from twisted_p2p.system import disk

_PROBE_SECONDS = 0.02
"""Seconds within which a process that only probes the lock releases it again."""


def lock_holder_pid(folder: Path) -> int:
    """Return the pid of the process that has a data directory open, or 0 if there is none."""
    with contextlib.suppress(OSError), open(folder / "lock", "rb") as lock:
        try:
            disk.lock(lock.fileno(), is_shared=True)
        except BlockingIOError:
            text = lock.read(20).strip()
            return int(text) if text.isdigit() else 0
    return 0


def acquire_lock(lock: int, wait: Callable[[float], object] = time.sleep) -> None:
    """Lock a data directory. Retry once, because `lock_holder_pid` may hold the lock briefly.

    Raises:
        BlockingIOError: Another process has the directory open.
    """
    try:
        disk.lock(lock)
    except BlockingIOError:
        wait(_PROBE_SECONDS)
        disk.lock(lock)


def is_foreign(folder: Path) -> bool:
    """Return whether a directory belongs to a user other than this process's and root."""
    if sys.platform != "win32":
        with contextlib.suppress(OSError):
            return folder.stat().st_uid not in (0, os.geteuid())
    return False
