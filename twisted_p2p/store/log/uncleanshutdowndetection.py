"""Detects whether the end of a log may have been lost, from state that is recorded when it is opened and closed.

Unless `synchronous` is FULL, a commit reaches the page cache but not yet the disk: it survives a process crash, but not
a power failure. The end can therefore be missing only if the machine has rebooted and the log was not closed cleanly.
This state is always fsynced, because losing it would hide the loss of data.
"""

from __future__ import annotations

import sqlite3

from twisted_p2p.store.log.entrynumberreuseguard import jump
from twisted_p2p.store.log.indexdatabase import read_state, set_synchronous
from twisted_p2p.system import machine

LOSS_JUMP = 1_000_000
"""How far the entry numbers jump after a possible loss, so that the number of a lost entry is never reused."""


def has_survived(database: sqlite3.Connection, boot: str | None) -> bool:
    """Return whether all commits of the previous run are certain to have survived."""
    before, was, clean = read_state(database, "boot, synchronous, clean")
    return bool(clean or was == "FULL" or (boot is not None and boot == before))


def is_clean(database: sqlite3.Connection) -> bool:
    """Return whether the log was closed cleanly, so that the index has all turns."""
    return bool(read_state(database, "clean")[0])


def mark_open(database: sqlite3.Connection, boot: str | None, synchronous: str) -> bool:
    """Mark the log as open. Return False if commits of earlier runs may have been lost."""
    survived = has_survived(database, boot)
    # A run that committed nothing has not recovered from an earlier possible loss, so the flag carries over.
    is_whole = bool(read_state(database, "whole")[0] and survived)
    if not survived:
        jump(database, read_state(database, "last")[0] + LOSS_JUMP)
    database.execute("UPDATE state SET boot = ?, synchronous = ?, clean = 0, whole = ?", (boot, synchronous, is_whole))
    database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    return is_whole


def mark_possible_loss(database: sqlite3.Connection) -> None:
    """Record that the end of the log may be missing."""
    database.execute("UPDATE state SET boot = NULL, synchronous = 'NORMAL', clean = 0")


def skip_lost_end(database: sqlite3.Connection, last: int) -> None:
    """Record that an open log has lost its end, and continue far beyond `last`, the newest number that it has used."""
    database.execute("UPDATE state SET whole = 0")
    jump(database, max(last, read_state(database, "last")[0]) + LOSS_JUMP)


def mark_closed(database: sqlite3.Connection) -> None:
    """Record a clean shutdown."""
    set_synchronous(database, "FULL")
    database.execute("UPDATE state SET clean = 1")


def kernel_boot_id() -> str | None:
    """Return an id that changes with each boot of this machine, or None if the system provides none."""
    return machine.boot_id()
