"""Finds out whether the end of a log may be missing, from notes that are made when it is opened and closed.

Without FULL a commit reaches the operating system, not yet the disk: it outlives the process, but not the machine. So
the end can be missing only if the machine has started anew meanwhile, and nobody had closed the log before. What is
noted here waits for the disk: if it were lost, nobody would know that the end may be.
"""

from __future__ import annotations

import sqlite3

from twisted_p2p.store.log.database import state, wait_for_disk
from twisted_p2p.store.log.jumps import jump
from twisted_p2p.system import machine

JUMP = 1_000_000
"""Numbers left out where the end of the log may be lost: none of a lost entry is given to another one."""


def has_survived(database: sqlite3.Connection, boot: str | None) -> bool:
    """Whether the end of the log can't be missing."""
    before, was, clean = state(database, "boot, synchronous, clean")
    return bool(clean or was == "FULL" or (boot is not None and boot == before))


def is_clean(database: sqlite3.Connection) -> bool:
    """Whether the log was closed properly, so that the index has all turns."""
    return bool(state(database, "clean")[0])


def begin(database: sqlite3.Connection, boot: str | None, synchronous: str) -> bool:
    """Note that a life begins; whether all is there of those before it."""
    survived = has_survived(database, boot)
    # A life that has written nothing has not yet dealt with it that something may be missing.
    is_whole = bool(state(database, "whole")[0] and survived)
    if not survived:
        jump(database, state(database, "last")[0] + JUMP)
    database.execute("UPDATE state SET boot = ?, synchronous = ?, clean = 0, whole = ?", (boot, synchronous, is_whole))
    database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    return is_whole


def doubt(database: sqlite3.Connection) -> None:
    """Note that the end of the log may be missing."""
    database.execute("UPDATE state SET boot = NULL, synchronous = 'NORMAL', clean = 0")


def skip_lost_end(database: sqlite3.Connection, last: int) -> None:
    """Note that an open log has lost its end, and continue far behind `last`, the newest number that it has used."""
    database.execute("UPDATE state SET whole = 0")
    jump(database, max(last, state(database, "last")[0]) + JUMP)


def end(database: sqlite3.Connection) -> None:
    """Note that a life ends as it should."""
    wait_for_disk(database, "FULL")
    database.execute("UPDATE state SET clean = 1")


def kernel_boot_id() -> str | None:
    """What differs after each start of this machine; None where the system does not tell."""
    return machine.boot_id()
