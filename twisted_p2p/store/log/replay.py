"""Crash recovery: replays turns from the segments into an index that is outdated or was lost."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator

import attrs

from twisted_p2p.store.log import droppedranges
from twisted_p2p.store.log.compaction import list_files
from twisted_p2p.store.log.database import state
from twisted_p2p.store.log.forgotten import forget
from twisted_p2p.store.log.index import (
    read_progress,
    read_totals,
    write_peers,
    write_state,
    write_streams,
    write_values,
)
from twisted_p2p.store.log.records import Record
from twisted_p2p.store.log.repair import drop_strays, note_lost, recount
from twisted_p2p.store.log.segments import Segments, segments_of
from twisted_p2p.store.log.unindexed import insert, placed


@attrs.define
class _Turns:
    """Reads the committed turns after a location in the segments.

    Attributes:
        number: The number of the last turn that was read; initially the last indexed turn.
        end: The location after that turn.
    """

    segments: Segments
    number: int
    end: int

    def read(self) -> Iterator[tuple[Record, int, bool]]:
        """Yield each record, the location of its lines, and whether unreadable data precedes it.

        A turn that changed older entries counts as committed only if the index has it, or if a later turn follows.
        """
        before, is_hole, parts = self.number, False, list[tuple[Record, int, bool]]()
        for record, place in self.segments.turns(self.end):
            if record is None:
                is_hole = True
                continue
            turn = record.turn
            if parts and turn.number > parts[-1][0].turn.number:
                yield from self._passed(parts)
                parts.clear()
            if turn.number > before:
                is_hole |= turn.number > (parts[-1][0].turn.number if parts else self.number + 1)
                parts.append((record, place, is_hole))
                is_hole = False
                if not turn.is_part:
                    yield from self._passed(parts)
                    parts.clear()
            elif not parts:
                self.end = place + record.end - record.begin

    def _passed(self, parts: list[tuple[Record, int, bool]]) -> Iterator[tuple[Record, int, bool]]:
        for record, place, is_hole in parts:
            self.number, self.end = record.turn.number, place + record.end - record.begin
            yield record, place, is_hole


def take_over(database: sqlite3.Connection, segments: Segments) -> int | None:
    """Replay all unindexed turns into the index, and position the segments for appending after them.

    Returns:
        The number of entries lost to damage, or None if there is no damage.
    """
    (number, end, sound), (last, *_) = read_progress(database), read_totals(database)
    turns = _Turns(segments, number, end)
    is_holed, is_older, lost = False, False, list[tuple[int, int]]()
    database.execute("BEGIN IMMEDIATE")
    for record, place, is_hole in turns.read():
        turn = record.turn
        if is_hole:
            is_holed = True
            first = turn.entries[0][0] if turn.entries else turn.totals[0] + 1
            if first > last + 1:
                lost.append((last + 1, first - 1))
        # The entries that such a turn dropped are still in the index.
        is_older |= turn.is_part
        _tell(database, record, place)
        lost += [(each, each) for each in sorted(record.damaged)]
        last = turn.totals[0]
        write_state(database, turn.totals, turns.number, turns.end, sound)
    if is_holed or is_older or lost:
        (first,) = state(database, "first")
        lost = [(max(begin, first), stop) for begin, stop in lost if stop >= first]
        for begin, stop in lost:
            note_lost(database, begin, stop)
        drop_strays(database)
        recount(database)
        list_files(database, segments_of(segments.path))
        database.execute("UPDATE state SET first = ?", (droppedranges.pass_front(database, first),))
        if is_holed:
            # A lost turn may have contained this peer's own state.
            database.execute("UPDATE state SET whole = 0")
    database.execute("COMMIT")
    segments.go_on_at(turns.end)
    return sum(stop - begin + 1 for begin, stop in lost) if is_holed or lost else None


def _tell(database: sqlite3.Connection, record: Record, place: int) -> None:
    """Apply a turn's changes, except the totals, to the index. Its lines start at `location`."""
    turn = record.turn
    if turn.is_all:
        database.execute("DELETE FROM streams")
        database.execute("DELETE FROM kept")
    for stream in turn.forgotten:
        forget(database, stream)
    for stream, seq in turn.withdrawn:
        database.execute("DELETE FROM entries WHERE stream = ? AND seq >= ?", (stream, seq))
    insert(database, [entry for entry in placed(turn.entries, place) if entry[0] not in record.damaged])
    write_streams(database, turn.streams)
    write_peers(database, turn.peers)
    write_values(database, turn.values)
