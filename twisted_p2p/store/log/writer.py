"""The write path of the durable log: appends each turn to the segments, and updates the index in batches."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Sequence

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.store.log import unindexedwrites as batching
from twisted_p2p.store.log.backgroundsync import ENTRY_BYTES, INDEX_BYTES, Checkpointer
from twisted_p2p.store.log.compaction import compact_sparsest, pop_empty_segments
from twisted_p2p.store.log.indexreconciliation import begin_segment
from twisted_p2p.store.log.metadatatables import write_peers, write_state, write_streams, write_values
from twisted_p2p.store.log.segmentformat import TurnChanges
from twisted_p2p.store.log.segments import SegmentFiles, segment_bytes
from twisted_p2p.store.log.streampurge import ForgottenStreams
from twisted_p2p.store.log.streamtotals import LogSummary, StreamRow
from twisted_p2p.store.log.uncommittedwrites import UncommittedWrites
from twisted_p2p.store.log.unindexedwrites import UnindexedWrites, insert_entries, locate_entries


@attrs.define(eq=False, repr=False)
class TurnWriter:
    """Commits the current turn, and tracks the committed turns that are not indexed yet.

    Attributes:
        uncommitted: The writes of the current turn.
        unindexed: The committed writes that the index does not have yet.
        last: The number of the last committed turn.
        may_compact: Whether another index update may free more segments.
        must_sync: Whether the current turn is synced, whatever the log's `synchronous` setting.
    """

    _summary: LogSummary
    _forgotten: ForgottenStreams
    _segments: SegmentFiles
    _checkpoints: Checkpointer
    uncommitted: UncommittedWrites = attrs.field(factory=UncommittedWrites)
    unindexed: UnindexedWrites = attrs.field(factory=UnindexedWrites)
    last: int = 0
    may_compact: bool = True
    must_sync: bool = False
    _turn_start: int | None = None
    """The location at which this turn starts in the segments, if part of it has been written."""
    _obsolete: dict[int, int] = attrs.field(factory=dict)
    """The sizes of segments that the index no longer refers to, by their numbers. They are removed in batches."""

    @property
    def is_changed(self) -> bool:
        """Whether this turn has changed anything."""
        return self.uncommitted.has_changes or self._summary.is_changed or self._forgotten.has_changed

    def write(self, synchronous: str) -> None:
        """Commit this turn by appending it to a segment. The turn must not have changed any indexed entry."""
        turn = self.uncommitted.turn(self.last + 1, False, self._summary.totals, self._streams())
        size = sum(map(len, self.uncommitted.lines))
        self.unindexed.add(turn, self._append(turn, synchronous))
        self.last += 1
        self._checkpoints.on_commit(size, synchronous)

    def begin(self, database: sqlite3.Connection, synchronous: str) -> None:
        """Begin a transaction in the index unless one is open, and insert all pending entries."""
        self._begin_transaction(database)
        if self.uncommitted.entries:
            self._write_part(database, (), synchronous)

    def _begin_transaction(self, database: sqlite3.Connection) -> None:
        if not database.in_transaction:
            self._checkpoints.pause()
            database.execute("BEGIN IMMEDIATE")
        self.unindexed.insert(database)

    def update_index(
        self,
        database: sqlite3.Connection,
        retention_bytes: int,
        synchronous: str,
        *,
        compact: bool = True,
        is_whole: bool = True,
    ) -> None:
        """Bring the index up to date, including the current turn if it has changed anything, and commit.

        Args:
            retention_bytes: The retention limit of the log.
            compact: Whether to move lines out of a sparse segment, which takes disk space before it frees any.
            is_whole: False if the next start must still report that the end of the log may be missing.
        """
        self._begin_transaction(database)
        count, is_changed = len(self.unindexed.entries) + len(self.uncommitted.entries), self.is_changed
        number, size = self.last + is_changed, sum(map(len, self.uncommitted.lines))
        if is_changed:
            self._write_part(database, self._streams(), synchronous)
        streams, totals = self._summary.streams, self._summary.totals
        changed = self.unindexed.streams | dict.fromkeys(stream for stream, _ in self._summary.touched())
        write_streams(database, [streams[stream].row(stream) for stream in changed if stream in streams])
        write_peers(database, self.unindexed.peers | self.uncommitted.peers)
        write_values(database, self.unindexed.values | self.uncommitted.values)
        empty = {each: self._segments.size_of(each) for each in pop_empty_segments(database, self._segments.number)}
        file_bytes = segment_bytes(retention_bytes, len(streams))
        may_compact = compact and compact_sparsest(database, self._segments, file_bytes)
        counts = (totals.last, totals.first, totals.count, totals.size)
        write_state(database, counts, number, self._segments.end, self._checkpoints.first_unsynced, is_whole)
        if self._segments.size >= file_bytes:
            self._mark_turn_start()
            begin_segment(database, self._segments, number, is_changed, self.must_sync or synchronous == "FULL")
            # If the snapshot alone fills a segment, further updates would start new segments without end.
            may_compact |= self._segments.size < file_bytes
        database.execute("COMMIT")
        self._checkpoints.resume()
        self.may_compact = may_compact
        self.last, self._turn_start = number, None
        self.unindexed.clear()
        self._obsolete |= empty
        # A removal costs an fsync, and a log with a low retention limit has small segments.
        if sum(self._obsolete.values()) >= batching.BATCH_BYTES // 4:
            self.remove_obsolete(synchronous)
        self._checkpoints.on_commit(size + INDEX_BYTES + ENTRY_BYTES * count, synchronous)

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
        return [summary.row(stream) for stream, summary in self._summary.touched()]

    def _mark_turn_start(self) -> None:
        if self._turn_start is None:
            self._turn_start = self._segments.end

    def _write_part(self, database: sqlite3.Connection, streams: Sequence[StreamRow], synchronous: str) -> None:
        """Append the part of this turn that has not been written yet, and insert its entries into the index."""
        self._mark_turn_start()
        turn = self.uncommitted.turn(self.last + 1, True, self._summary.totals, streams)
        insert_entries(database, locate_entries(turn.entries, self._append(turn, synchronous)))
        self.uncommitted.clear_entries()

    def _append(self, turn: TurnChanges, synchronous: str) -> int:
        return self._segments.append(turn, self.uncommitted.lines, self.must_sync or synchronous == "FULL")

    def undo(self, database: sqlite3.Connection) -> None:
        """Roll back what this turn has written to the segments and the index."""
        self._truncate_turn()
        self.unindexed.is_inserted = False
        if database.in_transaction:
            database.execute("ROLLBACK")
        self._checkpoints.resume()

    def _truncate_turn(self) -> None:
        began, self._turn_start = self._turn_start, None
        if began is not None:
            with contextlib.suppress(OSError):
                self._segments.resume_at(began)

    def close(self) -> None:
        """Discard the current turn and all cached state, because the log is being closed or reopened."""
        self._truncate_turn()
        self._segments.close()
        self._segments.number = 0
        self._obsolete.clear()
        self.unindexed.clear()
