"""Crash recovery: replays turns from the segments into an index that is outdated or was lost."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.store.log import retentiongaptable
from twisted_p2p.store.log.compaction import rebuild_segment_table
from twisted_p2p.store.log.indexdatabase import read_state
from twisted_p2p.store.log.indexrepair import drop_orphan_entries, record_lost_range, recount
from twisted_p2p.store.log.metadatatables import (
    read_progress,
    read_totals,
    write_peers,
    write_state,
    write_streams,
    write_values,
)
from twisted_p2p.store.log.segmentformat import SegmentRecord
from twisted_p2p.store.log.segments import SegmentFiles, list_segments
from twisted_p2p.store.log.streampurge import forget
from twisted_p2p.store.log.unindexedwrites import insert_entries, locate_entries


@attrs.define
class _CommittedTurnReader:
    """Reads the committed turns after a location in the segments.

    Attributes:
        number: The number of the last turn that was read; initially the last indexed turn.
        end: The location after that turn.
    """

    segments: SegmentFiles
    number: int
    end: int

    def read(self) -> Iterator[tuple[SegmentRecord, int, bool]]:
        """Yield each record, the location of its lines, and whether unreadable data precedes it.

        A turn that changed older entries counts as committed only if the index has it, or if a later turn follows.
        """
        before, is_hole, parts = self.number, False, list[tuple[SegmentRecord, int, bool]]()
        for record, location in self.segments.turns(self.end):
            if record is None:
                is_hole = True
                continue
            turn = record.turn
            if parts and turn.number > parts[-1][0].turn.number:
                yield from self._advance_over(parts)
                parts.clear()
            if turn.number > before:
                is_hole |= turn.number > (parts[-1][0].turn.number if parts else self.number + 1)
                parts.append((record, location, is_hole))
                is_hole = False
                if not turn.is_part:
                    yield from self._advance_over(parts)
                    parts.clear()
            elif not parts:
                self.end = location + record.end - record.begin

    def _advance_over(self, parts: list[tuple[SegmentRecord, int, bool]]) -> Iterator[tuple[SegmentRecord, int, bool]]:
        for record, location, is_hole in parts:
            self.number, self.end = record.turn.number, location + record.end - record.begin
            yield record, location, is_hole


def replay_segments(database: sqlite3.Connection, segments: SegmentFiles) -> int | None:
    """Replay all unindexed turns into the index, and position the segments for appending after them.

    Returns:
        The number of entries lost to damage, or None if there is no damage.
    """
    (number, end, first_unsynced), (last, *_) = read_progress(database), read_totals(database)
    turns = _CommittedTurnReader(segments, number, end)
    has_holes, changed_older_entries, lost = False, False, list[tuple[int, int]]()
    database.execute("BEGIN IMMEDIATE")
    for record, location, is_hole in turns.read():
        turn = record.turn
        if is_hole:
            has_holes = True
            first = turn.entries[0][0] if turn.entries else turn.totals[0] + 1
            if first > last + 1:
                lost.append((last + 1, first - 1))
        # The entries that such a turn dropped are still in the index.
        changed_older_entries |= turn.is_part
        _apply_record(database, record, location)
        lost += [(each, each) for each in sorted(record.damaged)]
        last = turn.totals[0]
        write_state(database, turn.totals, turns.number, turns.end, first_unsynced)
    if has_holes or changed_older_entries or lost:
        (first,) = read_state(database, "first")
        lost = [(max(begin, first), stop) for begin, stop in lost if stop >= first]
        for begin, stop in lost:
            record_lost_range(database, begin, stop)
        drop_orphan_entries(database)
        recount(database)
        rebuild_segment_table(database, list_segments(segments.path))
        database.execute("UPDATE state SET first = ?", (retentiongaptable.trim_front(database, first),))
        if has_holes:
            # A lost turn may have contained this peer's own state.
            database.execute("UPDATE state SET whole = 0")
    database.execute("COMMIT")
    segments.resume_at(turns.end)
    return sum(stop - begin + 1 for begin, stop in lost) if has_holes or lost else None


def _apply_record(database: sqlite3.Connection, record: SegmentRecord, location: int) -> None:
    """Apply a turn's changes, except the totals, to the index. Its lines start at `location`."""
    turn = record.turn
    if turn.is_all:
        database.execute("DELETE FROM streams")
        database.execute("DELETE FROM kept")
    for stream in turn.forgotten:
        forget(database, stream)
    for stream, seq in turn.withdrawn:
        database.execute("DELETE FROM entries WHERE stream = ? AND seq >= ?", (stream, seq))
    insert_entries(
        database, [entry for entry in locate_entries(turn.entries, location) if entry[0] not in record.damaged]
    )
    write_streams(database, turn.streams)
    write_peers(database, turn.peers)
    write_values(database, turn.values)
