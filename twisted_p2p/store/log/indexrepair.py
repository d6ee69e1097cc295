"""Repairs an index that has lost entries: readers receive gaps for them, and streams are served with holes."""

from __future__ import annotations

import contextlib
import sqlite3

from twisted_p2p.store.log.indexsearch import last_seq
from twisted_p2p.store.log.segmentformat import is_line_intact
from twisted_p2p.store.log.segments import SegmentFiles, list_segments, make_location, segment_number

_PAGE_LINES = 256
"""Number of lines that are read at once."""


def record_lost_range(database: sqlite3.Connection, begin: int, end: int) -> None:
    """Record entries `begin` to `end` as a gap for readers, merged with the dropped ranges that overlap it."""
    query = "SELECT min(first), max(last) FROM runs WHERE last >= ? AND first <= ?"
    first, last = database.execute(query, (begin, end)).fetchone()
    database.execute("DELETE FROM runs WHERE last >= ? AND first <= ?", (begin, end))
    begin, end = min(begin, first or begin), max(end, last or end)
    database.execute("INSERT INTO runs (last, first, stream, seq) VALUES (?, ?, 0, ?)", (end, begin, begin))


def drop_orphan_entries(database: sqlite3.Connection) -> None:
    """Delete the entries that belong to no stream, and those that retention has already dropped."""
    database.execute(
        "DELETE FROM entries WHERE stream NOT IN (SELECT id FROM streams UNION SELECT id FROM forgotten)"
        " OR (number < (SELECT first FROM state) AND number NOT IN (SELECT newest FROM streams))"
    )


def recount(database: sqlite3.Connection) -> None:
    """Recompute each stream's counts and its newest contiguous range of seqs, and the totals."""
    database.execute(
        "UPDATE streams SET (count, size) ="
        " (SELECT count(*), coalesce(sum(coalesce(length, length(line))), 0)"
        " FROM entries WHERE stream = streams.id AND last = 0)"
    )
    database.execute(
        "UPDATE state SET (count, size) = (SELECT coalesce(sum(count), 0), coalesce(sum(size), 0) FROM streams)"
    )
    for (id,) in database.execute("SELECT id FROM streams WHERE floor > 0").fetchall():
        last = last_seq(database, id)
        if last is None:
            database.execute("UPDATE streams SET floor = 0 WHERE id = ?", (id,))
            continue
        seq, number = last
        floor = seq
        query = "SELECT seq FROM entries WHERE stream = ? AND last = 0 ORDER BY seq DESC"
        with contextlib.closing(database.execute(query, (id,))) as rows:
            for (held,) in rows:
                if held < floor - 1:
                    break
                floor = held
        database.execute(
            "UPDATE streams SET floor = ?, next = ?, newest = ? WHERE id = ?", (floor, seq + 1, number, id)
        )


def truncate_lost_tail(database: sqlite3.Connection, segments: SegmentFiles, first_unsynced: int) -> int:
    """After a power failure, remove indexed entries that the segments have lost. Return the number of affected streams.

    The index and the segments reach the disk independently. Each stream is truncated at its first missing line, and the
    peer then fetches the rest again from other peers.

    Args:
        first_unsynced: All segments before this number are on disk.
    """
    ends = dict[int, int]()
    query = (
        "SELECT number, stream, seq, place, length, sum FROM entries WHERE number > ? AND number >="
        " (SELECT min(first) FROM segments WHERE number >= ?) AND place >= ? ORDER BY number LIMIT ?"
    )
    # A missing file before an existing one is not a lost end: retention has removed it, and the index is outdated.
    found = list_segments(segments.path)
    after, newest = 0, max(found, default=0)
    while rows := database.execute(
        query, (after, first_unsynced, make_location(first_unsynced), _PAGE_LINES)
    ).fetchall():
        after = rows[-1][0]
        lines = segments.read([(location, length) for _, _, _, location, length, _ in rows])
        for (_, stream, seq, location, _, checksum), line in zip(rows, lines, strict=True):
            if not is_line_intact(line, checksum) and (
                segment_number(location) in found or segment_number(location) > newest
            ):
                ends[stream] = min(seq, ends.get(stream, seq))
    if ends:
        database.execute("BEGIN IMMEDIATE")
        for stream, seq in ends.items():
            database.execute("DELETE FROM entries WHERE stream = ? AND seq >= ?", (stream, seq))
            database.execute("UPDATE streams SET position = min(position, ?) WHERE id = ?", (seq, stream))
        recount(database)
        database.execute("COMMIT")
    return len(ends)
