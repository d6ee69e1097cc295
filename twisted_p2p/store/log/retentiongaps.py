"""Tracks ranges of entries that a log has dropped while older entries remain. Readers receive them as gaps."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.interfaces import LogEntry, Stream

NO_STREAM: Stream = ("", 0)
"""The placeholder stream of a range that spans several streams."""


@attrs.frozen
class DroppedRange:
    """The dropped entries `first` to `last`, which were consecutive bundles of `stream` from `seq` on.

    A range that spans several streams has the stream NO_STREAM, and uses entry numbers as seqs.
    """

    first: int
    last: int
    stream: Stream
    seq: int

    def merge(self, following: DroppedRange) -> DroppedRange:
        """Merge this range with the adjacent one after it. Ranges thus outnumber live entries by at most one."""
        is_same = following.stream == self.stream and following.seq - self.seq == following.first - self.first
        stream, seq = (self.stream, self.seq) if is_same else (NO_STREAM, self.first)
        return DroppedRange(self.first, following.last, stream, seq)

    def entry(self, after: int) -> LogEntry:
        """Return the gap entry for a reader that has read up to entry `after`."""
        seq = self.seq + max(0, after + 1 - self.first)
        return LogEntry(self.last, self.stream, seq, None, self.seq + self.last - self.first)


@attrs.define(eq=False, repr=False)
class DroppedRangeList:
    """The dropped ranges of an in-memory log, in ascending order."""

    _ranges: list[DroppedRange] = attrs.field(factory=list)

    def add(self, number: int, stream: Stream, seq: int) -> None:
        """Record a dropped entry, and merge it with adjacent ranges."""
        run, begin = DroppedRange(number, number, stream, seq), self._index_of(number)
        end = begin
        if begin > 0 and self._ranges[begin - 1].last == number - 1:
            begin -= 1
            run = self._ranges[begin].merge(run)
        if end < len(self._ranges) and self._ranges[end].first == number + 1:
            run = run.merge(self._ranges[end])
            end += 1
        self._ranges[begin:end] = [run]

    def after(self, number: int) -> Iterator[DroppedRange]:
        """Yield the ranges that end after entry `number`."""
        for index in range(self._index_of(number + 1), len(self._ranges)):
            yield self._ranges[index]

    def trim_front(self, first: int) -> int:
        """Remove the ranges that start at or before entry `first`, and return the new first entry number."""
        if not self._ranges:
            return first
        end = self._index_of(first)
        while end < len(self._ranges) and self._ranges[end].first <= first:
            first = self._ranges[end].last + 1
            end += 1
        if end:
            del self._ranges[:end]
        return first

    def truncate(self, last: int) -> None:
        """Remove the entries after `last`, which were rolled back."""
        while self._ranges and self._ranges[-1].last > last:
            run = self._ranges.pop()
            if run.first <= last:
                self._ranges.append(attrs.evolve(run, last=last))

    def _index_of(self, number: int) -> int:
        """Return the index of the first range that ends at or after entry `number`."""
        return bisect_left(self._ranges, number, key=lambda run: run.last)
