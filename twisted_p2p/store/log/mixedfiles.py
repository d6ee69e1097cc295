"""Detects a backup that was copied over a newer log.

The copy replaces the files that the backup has, and leaves the newer segments and write-ahead log (WAL) in place. The
positions in those would count the overwritten bundles as received, so the peer would never request them again.
"""

from __future__ import annotations

import contextlib
import sqlite3
from pathlib import Path

import msgspec

from twisted_p2p.errors import LogError
from twisted_p2p.store.log.metadatatables import read_progress
from twisted_p2p.store.log.segmentformat import parse_records
from twisted_p2p.store.log.segments import list_segments, make_location, segment_number
from twisted_p2p.store.log.uncleanshutdowndetection import is_clean


def check_not_mixed(path: Path) -> None:
    """Raise LogError if an index and its last segment end at a clean shutdown, but other files continue later.

    A log that continues by itself first marks its index as open, and checkpoints that before its next turn. This
    function changes no data, and leaves damage to the code that opens the log.
    """
    with contextlib.suppress(sqlite3.Error, OSError, ValueError, msgspec.ValidationError):
        if newer := _find_newer_file(path):
            raise LogError(
                f"A backup was copied over newer files in {path.parent}: {newer.name} does not belong to it. Move "
                "the directory away, and restore the backup into an empty directory."
            )


def _find_newer_file(path: Path) -> Path | None:
    with _read_only(path, "immutable=1") as index:  # ignores the WAL
        (turn, end, _), is_closed = read_progress(index), is_clean(index)
    segments, number = list_segments(path), segment_number(end)
    if not is_closed or number not in segments or make_location(number, segments[number].stat().st_size) != end:
        return None
    for later in (file for each, file in segments.items() if each > number):
        first = next(parse_records(later.read_bytes()), None)
        if first is not None and first.turn.number > turn:
            return later
    wal = path.with_name(path.name + "-wal")
    if wal.exists():
        with _read_only(path, "mode=ro") as index:
            if read_progress(index)[0] > turn:
                return wal
    return None


def _read_only(path: Path, option: str) -> contextlib.closing[sqlite3.Connection]:
    return contextlib.closing(sqlite3.connect(f"{path.absolute().as_uri()}?{option}", uri=True))
