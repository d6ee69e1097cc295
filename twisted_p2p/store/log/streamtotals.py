"""An in-memory summary of the log, per stream and in total, with rollback of the current turn."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.store.log.quotas import OriginShares, OriginUsage

StreamRow = tuple[str, int, int, int | None, int, int, int, int, int]
"""A stream's origin and epoch, followed by the fields of `StreamSummary` from `id` on."""


@attrs.define(eq=False, repr=False)
class StreamSummary:
    """What the log holds of one stream: every seq in `range(floor, next)`, and possibly earlier ones with holes.

    `floor` is 0 if the log holds no bundle of the stream.
    """

    usage: OriginUsage
    id: int
    position: int | None = None
    floor: int = 0
    next: int = 0
    newest: int = 0
    """The entry number of the newest bundle."""
    count: int = 0
    size: int = 0
    """The number and total bytes of the stored bundles, including those before a hole."""

    @property
    def has_earlier(self) -> bool:
        """Whether the log holds bundles before `floor`."""
        return self.count > self.next - self.floor

    def row(self, stream: Stream) -> StreamRow:
        """Return the summary as a row of the `streams` table."""
        origin, epoch = stream
        return origin, epoch, self.id, self.position, self.floor, self.next, self.newest, self.count, self.size

    def copy(self) -> StreamSummary:
        return StreamSummary(
            self.usage, self.id, self.position, self.floor, self.next, self.newest, self.count, self.size
        )


@attrs.define
class LogTotals:
    """Totals of the whole log. `last` and `first` are as in IMessageLog."""

    last: int = 0
    first: int = 1
    count: int = 0
    size: int = 0

    def copy(self) -> LogTotals:
        return LogTotals(self.last, self.first, self.count, self.size)


@attrs.define(eq=False, repr=False)
class LogSummary:
    """The summaries of all streams. A turn's changes can be undone until it ends."""

    totals: LogTotals = attrs.field(factory=LogTotals)
    streams: dict[Stream, StreamSummary] = attrs.field(factory=dict)
    shares: OriginShares = attrs.field(factory=OriginShares)
    _names: dict[int, Stream] = attrs.field(factory=dict)
    _next_id: int = 1
    _committed: LogTotals = attrs.field(factory=LogTotals)
    _before: dict[Stream, StreamSummary | None] = attrs.field(factory=dict)
    """The previous state of each stream that this turn has modified."""

    def restore(self, totals: LogTotals, streams: Iterable[StreamRow], used: Iterable[int] = ()) -> None:
        """Load the state that was read from the index. `used` lists further stream ids that must not be reused."""
        self.totals, self._committed = totals, totals.copy()
        for origin, epoch, *summary in streams:
            stream = (origin, epoch)
            # Only position may be None
            self._put(stream, StreamSummary(self.shares.add_stream(stream), *summary))  # type: ignore[arg-type]
        self._next_id = max([0, *self._names, *used]) + 1

    def clear(self) -> None:
        """Discard everything except the committed totals."""
        self.totals = self._committed.copy()
        self.streams.clear()
        self.shares.clear()
        self._names.clear()
        self._before.clear()

    def reset(self) -> None:
        """Discard everything, because the log is closed."""
        self.clear()
        self.totals, self._committed = LogTotals(), LogTotals()

    def stream_by_id(self, id: int) -> Stream:
        """Return the stream that has this id in the index."""
        found = self._names.get(id)
        if found is None:
            raise sqlite3.DatabaseError("malformed: an entry belongs to no stream")
        return found

    # --- turns

    @property
    def is_changed(self) -> bool:
        """Whether this turn has changed anything."""
        return bool(self._before) or self.totals != self._committed

    def touched(self) -> list[tuple[Stream, StreamSummary]]:
        """Return the streams that this turn has modified and not removed."""
        return [(stream, self.streams[stream]) for stream in self._before if stream in self.streams]

    def end_turn(self) -> None:
        """Accept the changes of this turn."""
        self._committed = self.totals.copy()
        self._before.clear()

    def undo_turn(self) -> None:
        """Roll back the changes of this turn."""
        for stream, before in self._before.items():
            if stream in self.streams:
                self.remove(stream)
            if before is not None:
                before.usage = self.shares.add_stream(stream)
                self._put(stream, before)
        self.totals = self._committed.copy()
        self._before.clear()

    # --- changes within a turn

    def touch(self, stream: Stream) -> StreamSummary:
        """Return a stream's summary for modification, and save its previous state for rollback."""
        summary = self.streams.get(stream)
        if stream not in self._before:
            self._before[stream] = None if summary is None else summary.copy()
        if summary is None:
            summary = StreamSummary(self.shares.add_stream(stream), self._next_id)
            self._put(stream, summary)
            self._next_id += 1
        return summary

    def add_bundle(self, summary: StreamSummary, size: int) -> None:
        """Count a new bundle of `size` bytes."""
        usage, totals = summary.usage, self.totals
        summary.count += 1
        summary.size += size
        usage.count += 1
        usage.size += size
        totals.count += 1
        totals.size += size
        if not usage.has_grown:
            self.shares.mark_grown(usage)

    def subtract_bundles(self, summary: StreamSummary, count: int, size: int) -> None:
        """Subtract `count` bundles with a total of `size` bytes."""
        summary.count -= count
        summary.size -= size
        summary.usage.count -= count
        summary.usage.size -= size
        self.totals.count -= count
        self.totals.size -= size

    def remove(self, stream: Stream) -> None:
        summary = self.streams.pop(stream)
        del self._names[summary.id]
        summary.usage.count -= summary.count
        summary.usage.size -= summary.size
        self.shares.remove_stream(stream, summary.usage)

    def _put(self, stream: Stream, summary: StreamSummary) -> None:
        """Insert a stream's summary, and add it to its origin's usage."""
        self.streams[stream] = summary
        self._names[summary.id] = stream
        summary.usage.count += summary.count
        summary.usage.size += summary.size
        if not summary.usage.has_grown:
            self.shares.mark_grown(summary.usage)
