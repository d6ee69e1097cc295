"""The write path of the durable log: appends each turn to the segments, and updates the index in batches."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Sequence

import attrs

from twisted_p2p.store.log import unindexed as batching
from twisted_p2p.store.log.checkpoints import ENTRY_BYTES, INDEX_BYTES, Checkpoints
from twisted_p2p.store.log.compaction import empty_ones, make_room
from twisted_p2p.store.log.forgotten import Forgotten
from twisted_p2p.store.log.holdings import Holdings, StreamRow
from twisted_p2p.store.log.index import write_peers, write_state, write_streams, write_values
from twisted_p2p.store.log.opening import begin_segment
from twisted_p2p.store.log.records import Turn
from twisted_p2p.store.log.segments import Segments, segment_bytes
from twisted_p2p.store.log.uncommitted import Said
from twisted_p2p.store.log.unindexed import Late, insert, placed


@attrs.define(eq=False, repr=False)
class Turns:
    """Commits the current turn, and tracks the committed turns that are not indexed yet.

    Attributes:
        uncommitted: The writes of the current turn.
        unindexed: The committed writes that the index does not have yet.
        last: The number of the last committed turn.
        may_compact: Whether another index update may free more segments.
    """

    _holdings: Holdings
    _forgotten: Forgotten
    _segments: Segments
    _checkpoints: Checkpoints
    said: Said = attrs.field(factory=Said)
    late: Late = attrs.field(factory=Late)
    last: int = 0
    is_clearing: bool = True
    _began: int | None = None
    """The location at which this turn starts in the segments, if part of it has been written."""
    _obsolete: dict[int, int] = attrs.field(factory=dict)
    """The sizes of segments that the index no longer refers to, by their numbers. They are removed in batches."""

    @property
    def is_changed(self) -> bool:
        """Whether this turn has changed anything."""
        return self.said.is_any or self._holdings.is_changed or self._forgotten.has_changed

    def write(self, synchronous: str) -> None:
        """Commit this turn by appending it to a segment. The turn must not have changed any indexed entry."""
        turn = self.said.turn(self.last + 1, False, self._holdings.totals, self._streams())
        size = sum(map(len, self.said.lines))
        self.late.add(turn, self._append(turn, synchronous))
        self.last += 1
        self._checkpoints.committed(size, synchronous)

    def begin(self, database: sqlite3.Connection, synchronous: str) -> None:
        """Begin a transaction in the index unless one is open, and insert all pending entries."""
        self._begin_transaction(database)
        if self.said.entries:
            self._write_part(database, (), synchronous)

    def _begin_transaction(self, database: sqlite3.Connection) -> None:
        if not database.in_transaction:
            self._checkpoints.pause()
            database.execute("BEGIN IMMEDIATE")
        self.late.insert(database)

    def take_over(
        self, database: sqlite3.Connection, kept: int, synchronous: str, *, compact: bool = True, is_whole: bool = True
    ) -> None:
        """Bring the index up to date, including the current turn if it has changed anything, and commit.

        Args:
            retention_bytes: The retention limit of the log.
            compact: Whether to move lines out of a sparse segment, which takes disk space before it frees any.
            is_whole: False if the next start must still report that the end of the log may be missing.
        """
        self._begin_transaction(database)
        count, is_changed = len(self.late.entries) + len(self.said.entries), self.is_changed
        number, size = self.last + is_changed, sum(map(len, self.said.lines))
        if is_changed:
            self._write_part(database, self._streams(), synchronous)
        streams, totals = self._holdings.streams, self._holdings.totals
        changed = self.late.streams | dict.fromkeys(stream for stream, _ in self._holdings.touched())
        write_streams(database, [streams[stream].row(stream) for stream in changed if stream in streams])
        write_peers(database, self.late.peers | self.said.peers)
        write_values(database, self.late.values | self.said.values)
        empty = {each: self._segments.size_of(each) for each in empty_ones(database, self._segments.number)}
        file_bytes = segment_bytes(kept, len(streams))
        is_clearing = compact and make_room(database, self._segments, file_bytes)
        counts = (totals.last, totals.first, totals.count, totals.size)
        write_state(database, counts, number, self._segments.end, self._checkpoints.sound, is_whole)
        if self._segments.size >= file_bytes:
            self._note_begin()
            begin_segment(database, self._segments, number, is_changed, synchronous == "FULL")
            # If the snapshot alone fills a segment, further updates would start new segments without end.
            is_clearing |= self._segments.size < file_bytes
        database.execute("COMMIT")
        self._checkpoints.resume()
        self.is_clearing = is_clearing
        self.last, self._began = number, None
        self.late.clear()
        self._obsolete |= empty
        # A removal costs an fsync, and a log with a low retention limit has small segments.
        if sum(self._obsolete.values()) >= batching.BATCH_BYTES // 4:
            self.remove_obsolete(synchronous)
        self._checkpoints.committed(size + INDEX_BYTES + ENTRY_BYTES * count, synchronous)

    def remove_obsolete(self, synchronous: str) -> None:
        """Sync the index, and then remove the segments that it no longer refers to.

        In the other order, a power failure could leave an index that refers to missing files. If the sync fails, the
        files stay, and the log finds them when it is opened again.
        """
        if self._obsolete and (synchronous != "NORMAL" or self._checkpoints.sync_index()):
            for number in self._obsolete:
                self._segments.remove(number)
            self._obsolete.clear()

    def _streams(self) -> list[StreamRow]:
        return [held.row(stream) for stream, held in self._holdings.touched()]

    def _note_begin(self) -> None:
        if self._began is None:
            self._began = self._segments.end

    def _write_part(self, database: sqlite3.Connection, streams: Sequence[StreamRow], synchronous: str) -> None:
        """Append the part of this turn that has not been written yet, and insert its entries into the index."""
        self._note_begin()
        turn = self.said.turn(self.last + 1, True, self._holdings.totals, streams)
        insert(database, placed(turn.entries, self._append(turn, synchronous)))
        self.said.clear_entries()

    def _append(self, turn: Turn, synchronous: str) -> int:
        return self._segments.append(turn, self.said.lines, synchronous == "FULL")

    def undo(self, database: sqlite3.Connection) -> None:
        """Roll back what this turn has written to the segments and the index."""
        self._cut()
        self.late.is_in = False
        if database.in_transaction:
            database.execute("ROLLBACK")
        self._checkpoints.resume()

    def _cut(self) -> None:
        began, self._began = self._began, None
        if began is not None:
            with contextlib.suppress(OSError):
                self._segments.go_on_at(began)

    def let_go(self) -> None:
        """Discard the current turn and all cached state, because the log is being closed or reopened."""
        self._cut()
        self._segments.close()
        self._segments.number = 0
        self._obsolete.clear()
        self.late.clear()
