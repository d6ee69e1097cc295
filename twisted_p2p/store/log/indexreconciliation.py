"""Reconciles the index with the segments when a log is opened, and starts new segments."""

from __future__ import annotations

import sqlite3

from twisted.logger import Logger

from twisted_p2p.store.log import uncleanshutdowndetection
from twisted_p2p.store.log.compaction import rebuild_segment_table
from twisted_p2p.store.log.crashrecovery import replay_segments
from twisted_p2p.store.log.indexrepair import truncate_lost_tail
from twisted_p2p.store.log.metadatatables import (
    read_progress,
    read_recent_peers,
    read_streams,
    read_totals,
    read_values,
    streams_match_totals,
)
from twisted_p2p.store.log.segmentformat import TurnChanges
from twisted_p2p.store.log.segments import SegmentFiles, list_segments, make_location
from twisted_p2p.system import disk

_log = Logger(namespace="p2p")


def begin_segment(
    database: sqlite3.Connection, segments: SegmentFiles, turn: int, is_part: bool, is_synced: bool
) -> None:
    """Start the next segment with a snapshot from which the index can be rebuilt. A few recent peers are enough.

    Args:
        turn: The last turn in the index, including the open transaction.
        is_part: Whether that turn counts only once the transaction is committed.
        is_synced: Whether to fsync the segment.
    """
    segments.begin_next()
    totals, streams, values = read_totals(database), read_streams(database), read_values(database)
    snapshot = TurnChanges(turn, is_part, totals, (), streams, read_recent_peers(database), {**values}, is_all=True)
    segments.append(snapshot, (), is_synced)
    if is_synced:
        disk.sync_folder(segments.path.parent)
    database.execute("INSERT OR REPLACE INTO segments VALUES (?, ?, 0)", (segments.number, totals[0] + 1))
    database.execute("UPDATE state SET taken = ?", (segments.end,))


def _is_end_missing(database: sqlite3.Connection, segments: SegmentFiles) -> bool:
    """Return whether the newest segment is missing or truncated, so that turns that the index lacks may be lost."""
    return not segments.reaches(read_progress(database)[1])


def check_index(database: sqlite3.Connection, segments: SegmentFiles) -> None:
    """Raise sqlite3.DatabaseError if the index contradicts itself, or has entries in a segment that is missing."""
    found = list_segments(segments.path)
    if not streams_match_totals(database):
        raise sqlite3.DatabaseError("malformed: the streams do not match the totals")
    query = "SELECT 1 FROM entries WHERE number >= ? AND place >= ? AND place < ? LIMIT 1"
    for number, first in database.execute("SELECT number, first FROM segments WHERE held > 0").fetchall():
        if (
            number not in found
            and database.execute(query, (first, make_location(number), make_location(number + 1))).fetchone()
        ):
            raise sqlite3.DatabaseError("malformed: a segment is missing")


def first_open(database: sqlite3.Connection, segments: SegmentFiles, boot: str | None, is_synced: bool) -> int | None:
    """Catch up at the start of a run, before `uncleanshutdowndetection.mark_open`. See `_catch_up` for the result."""
    if (
        uncleanshutdowndetection.has_survived(database, boot)
        and not uncleanshutdowndetection.is_clean(database)
        and _is_end_missing(database, segments)
    ):
        _warn_end_lost(segments)
        uncleanshutdowndetection.mark_possible_loss(database)
    return _catch_up(database, segments, uncleanshutdowndetection.has_survived(database, boot), is_synced)


def reopen(database: sqlite3.Connection, segments: SegmentFiles, last: int, is_synced: bool) -> tuple[int | None, bool]:
    """Catch up after a failure in the same run.

    Args:
        last: the number of the newest entry that was committed.

    Returns:
        The result of `_catch_up`, and whether the end of the log is still there.
    """
    is_complete = not _is_end_missing(database, segments)
    lost = _catch_up(database, segments, is_complete, is_synced)
    if is_complete and read_totals(database)[0] >= last:
        return lost, True
    _warn_end_lost(segments)
    uncleanshutdowndetection.skip_lost_end(database, last)
    return lost, False


def _warn_end_lost(segments: SegmentFiles) -> None:
    _log.warn(
        "The newest file of the log {path} is missing or truncated. Recovering as after a power failure: "
        "its messages are fetched again if other peers have them.",
        path=str(segments.path),
    )


def _catch_up(database: sqlite3.Connection, segments: SegmentFiles, has_survived: bool, is_synced: bool) -> int | None:
    """Replay the segments into the index, and position them for appending.

    Args:
        has_survived: Whether all commits of the previous run are certain to have survived.
        is_synced: Whether to fsync a new segment.

    Returns:
        The number of entries lost to damage, or None if there is no damage.
    """
    turn, _, first_unsynced = read_progress(database)
    if turn == 0 and list_segments(segments.path):
        # The index is new, so it cannot show whether the segments end with the last committed turn.
        uncleanshutdowndetection.mark_possible_loss(database)
    # Entries of the index may point beyond the end of a truncated segment, so nothing may be appended to it.
    is_truncated = _is_end_missing(database, segments)
    if not has_survived:
        truncate_lost_tail(database, segments, first_unsynced)
    lost = replay_segments(database, segments)
    _register_orphan_segments(database, segments)
    if not has_survived or is_truncated or not segments.path_of(segments.number).exists():
        turn = max(1, read_progress(database)[0])
        begin_segment(database, segments, turn, False, is_synced)
        database.execute("UPDATE state SET turn = ?", (turn,))
    return lost


def _register_orphan_segments(database: sqlite3.Connection, segments: SegmentFiles) -> None:
    """Register released segments whose files were never deleted, so that compaction deletes them."""
    known = {number for (number,) in database.execute("SELECT number FROM segments")}
    found = list_segments(segments.path)
    if any(number < segments.number and number not in known for number in found):
        database.execute("BEGIN IMMEDIATE")
        rebuild_segment_table(database, found)
        database.execute("COMMIT")
