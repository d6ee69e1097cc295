"""Keeps a restored log from reusing entry numbers, and records the numbers that a log has jumped over.

A backup does not know which numbers its original used later, and applications may have stored cursors with them. So a
log that is a copy continues far ahead. The distance is random, because one backup may be restored several times.

A copy is recognised by the marker: an empty file that is recreated at each start, and whose inode number and times are
stored in the index. No tool that copies files preserves both. A rollback of a file system snapshot does, and is not
detected. Mistaking a log for a copy, as after `chown`, only costs numbers and a new stream.

The marker and its stored fingerprint cannot change atomically. So that a kill between the two is not mistaken for a
restore, a second file of the same kind stands in for the marker meanwhile.
"""

from __future__ import annotations

import hashlib
import os
import sqlite3
from collections.abc import Mapping
from pathlib import Path

from twisted.logger import Logger

from twisted_p2p.core.interfaces import COPIED_KEY
from twisted_p2p.store.log.metadatatables import read_totals, read_values, write_values
from twisted_p2p.system import disk

MAX_JUMPS = 1_000
"""How many of the newest jumps are recorded."""
_NUMBERS = 1 << 32
"""Half of the entry numbers that fit into a cursor below 2**53. Jumps get shorter as a log approaches this number."""
_FRACTION = 256
"""A jump takes one to two such parts of the remaining numbers: at first 17 to 34 million."""
_MIN_JUMP = 1_000
_MARKER = "marker"
"""The name under which the index stores the fingerprint of the marker."""
_STAND_IN = "marker renewal"
"""The name under which it stores the fingerprint of the stand-in, while the marker is being recreated."""
_JUMP = "jump "
"""Prefix of the name under which the index stores where a jump ends. The number at which it begins follows."""

_log = Logger(namespace="p2p")


def jump_if_copied(database: sqlite3.Connection, marker: Path) -> None:
    """Renew the marker, and jump ahead unless the log is the one that was opened last. Raises OSError."""
    stand_in, values = marker.with_name(f"{marker.name}.renewal"), read_values(database)
    if values.get(_STAND_IN) != _fingerprint(stand_in):
        _check_marker(database, values, marker, _recreate(stand_in))
    fingerprint = _recreate(marker)
    database.execute("BEGIN IMMEDIATE")
    write_values(database, {_MARKER: fingerprint, _STAND_IN: None})
    database.execute("COMMIT")
    stand_in.unlink()


def _check_marker(database: sqlite3.Connection, values: Mapping[str, int], marker: Path, stand_in: int) -> None:
    """Jump ahead if the log is a copy, and store the fingerprint of the marker's stand-in in the same transaction."""
    stored, last = values.get(_MARKER), read_totals(database)[0]
    # A log of release 1.1.0 has no fingerprint, so it may be a backup. A new log next to a marker replaces a lost one.
    is_copy = bool(last) or marker.exists() if stored is None else stored != _fingerprint(marker)
    database.execute("BEGIN IMMEDIATE")
    if is_copy:
        least = max(_MIN_JUMP, (_NUMBERS - last) // _FRACTION)
        jump(database, last + least + stand_in % least)
    if is_copy and stored is not None:
        write_values(database, {COPIED_KEY: 1})
    write_values(database, {_STAND_IN: stand_in})
    database.execute("COMMIT")
    if is_copy and not (last or values):
        _log.warn(
            "The message log in {path} is missing, so this peer joins as a new member. It receives the messages that "
            "were sent before then only with --history (in Python: history).",
            path=str(marker.parent),
        )
    elif is_copy and stored is not None:
        _log.info(
            "The data directory {path} was restored, copied or changed since the last start. New cursors jump ahead, "
            "so that stored ones skip no message.",
            path=str(marker.parent),
        )


def _recreate(marker: Path) -> int:
    """Replace a marker with a new file, and return its fingerprint."""
    marker.unlink(missing_ok=True)
    os.close(disk.open_file(marker, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
    return _fingerprint(marker)


def _fingerprint(marker: Path) -> int:
    """Return a hash of the marker's inode number and times; 0 if the marker is missing."""
    try:
        found = marker.stat()
    except FileNotFoundError:
        return 0
    digest = hashlib.sha256(f"{found.st_ino} {found.st_ctime_ns} {found.st_mtime_ns}".encode()).digest()
    return int.from_bytes(digest[:6], "big")


def jump(database: sqlite3.Connection, end: int) -> None:
    """Leave all numbers up to `end` unused, and record that."""
    begin = read_totals(database)[0]
    oldest = read_jumps(read_values(database))[: -MAX_JUMPS + 1]
    database.execute("UPDATE state SET last = ?", (end,))
    write_values(database, {f"{_JUMP}{begin}": end, **{f"{_JUMP}{each}": None for each, _ in oldest}})


def read_jumps(values: Mapping[str, int]) -> list[tuple[int, int]]:
    """Return the jumps among the values of an index, as `IMessageLog.jumps` lists them."""
    named = ((name.removeprefix(_JUMP), end) for name, end in values.items() if name.startswith(_JUMP))
    return sorted((int(begin), end) for begin, end in named if begin.isdecimal())


def without_jumps(values: Mapping[str, int]) -> dict[str, int]:
    """Return the values of an index that belong to the peer, and not to this module."""
    own = _MARKER, _STAND_IN
    return {name: value for name, value in values.items() if name not in own and not name.startswith(_JUMP)}
