"""Repairs an index that has lost entries: readers receive gaps for them, and streams are served with holes."""

from __future__ import annotations

import contextlib
import sqlite3

from twisted_p2p.store.log.lookup import last_seq
from twisted_p2p.store.log.records import is_whole
from twisted_p2p.store.log.segments import Segments, number_at, place_of, segments_of

_PAGE = 256
"""Number of lines that are read at once."""


def note_lost(database: sqlite3.Connection, begin: int, end: int) -> None:
    """Record entries `begin` to `end` as a gap for readers, merged with the dropped ranges that overlap it."""
    wanted = "SELECT min(first), max(last) FROM runs WHERE last >= ? AND first <= ?"
    first, last = database.execute(wanted, (begin, end)).fetchone()
    database.execute("DELETE FROM runs WHERE last >= ? AND first <= ?", (begin, end))
    begin, end = min(begin, first or begin), max(end, last or end)
    database.execute("INSERT INTO runs (last, first, stream, seq) VALUES (?, ?, 0, ?)", (end, begin, begin))


def drop_strays(database: sqlite3.Connection) -> None:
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
        wanted = "SELECT seq FROM entries WHERE stream = ? AND last = 0 ORDER BY seq DESC"
        with contextlib.closing(database.execute(wanted, (id,))) as rows:
            for (held,) in rows:
                if held < floor - 1:
                    break
                floor = held
        database.execute(
            "UPDATE streams SET floor = ?, next = ?, newest = ? WHERE id = ?", (floor, seq + 1, number, id)
        )


def mend_end(database: sqlite3.Connection, segments: Segments, sound: int) -> int:
    """After a power failure, remove indexed entries that the segments have lost. Return the number of affected streams.

    The index and the segments reach the disk independently. Each stream is truncated at its first missing line, and the
    peer then fetches the rest again from other peers.

    Args:
        first_unsynced: All segments before this number are on disk.
    """
    ends = dict[int, int]()
    wanted = (
        "SELECT number, stream, seq, place, length, sum FROM entries WHERE number > ? AND number >="
        " (SELECT min(first) FROM segments WHERE number >= ?) AND place >= ? ORDER BY number LIMIT ?"
    )
    # A missing file before an existing one is not a lost end: retention has removed it, and the index is outdated.
    found = segments_of(segments.path)
    after, newest = 0, max(found, default=0)
    while rows := database.execute(wanted, (after, sound, place_of(sound), _PAGE)).fetchall():
        after = rows[-1][0]
        lines = segments.read([(place, length) for _, _, _, place, length, _ in rows])
        for (_, stream, seq, place, _, known), line in zip(rows, lines, strict=True):
            if not is_whole(line, known) and (number_at(place) in found or number_at(place) > newest):
                ends[stream] = min(seq, ends.get(stream, seq))
    if ends:
        database.execute("BEGIN IMMEDIATE")
        for stream, seq in ends.items():
            database.execute("DELETE FROM entries WHERE stream = ? AND seq >= ?", (stream, seq))
            database.execute("UPDATE streams SET position = min(position, ?) WHERE id = ?", (seq, stream))
        recount(database)
        database.execute("COMMIT")
    return len(ends)
