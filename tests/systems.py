"""Helpers for tests that are skipped, or behave differently, on some operating systems."""

import contextlib
import errno
import importlib.util
import os
import sqlite3
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.system import disk, machine

IS_WINDOWS = sys.platform == "win32"


def posix_only[Test: Callable[..., Any]](why: str) -> Callable[[Test], Test]:
    """Skip a test or a test class on Windows.

    Args:
        why: What Windows lacks, or which test covers the behaviour there.
    """

    def mark(test: Test) -> Test:
        if IS_WINDOWS:
            test.skip = why  # type: ignore[attr-defined]  # trial reads this attribute
        return test

    return mark


def write_secret(path: Path, data: bytes, mode: int = 0o600) -> Path:
    """Create a file with this content and mode. By default it is private."""
    file = disk.open_file(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode)
    try:
        disk.set_mode(file, mode)
        os.write(file, data)
    finally:
        os.close(file)
    return path


def fail_writes(case: SynchronousTestCase) -> Callable[[], None]:
    """Make `machine.write` fail as on a full disk, until the test ends or calls the returned function."""

    def write(file: int, data: bytes | memoryview) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    return case.patch(machine, "write", write).restore


def skip_fsync(case: SynchronousTestCase) -> None:
    """Turn off fsync, also in SQLite, until the test ends. For tests whose subject is not durability."""
    connect = sqlite3.connect

    def keep_sync_off(action: int, name: str | None, value: str | None, *_: object) -> int:
        is_change = action == sqlite3.SQLITE_PRAGMA and name == "synchronous" and value is not None
        return sqlite3.SQLITE_IGNORE if is_change else sqlite3.SQLITE_OK

    def connect_without_sync(*arguments: Any, **options: Any) -> sqlite3.Connection:
        database: sqlite3.Connection = connect(*arguments, **options)
        with contextlib.suppress(sqlite3.DatabaseError):  # the caller must find a damaged file by itself
            database.execute("PRAGMA synchronous = OFF")
            database.set_authorizer(keep_sync_off)
        return database

    case.patch(sqlite3, "connect", connect_without_sync)
    case.patch(disk, "sync", os.fstat)  # still fails for a closed descriptor


def is_importable_here(module: str) -> bool:
    """Return whether this system can import a module, given by its path below `twisted_p2p`."""
    if module.startswith("system.win"):
        return sys.platform == "win32"
    if module.startswith("system.posix"):
        return sys.platform != "win32"
    if module == "sim.paper.plots":
        return importlib.util.find_spec("matplotlib") is not None
    return True
