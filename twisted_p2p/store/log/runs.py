"""Tracks ranges of entries that a log has dropped while older entries remain. Readers receive them as gaps."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator

import attrs

from twisted_p2p.core.interfaces import LogEntry, Stream

NOBODY: Stream = ("", 0)
"""The placeholder stream of a range that spans several streams."""


@attrs.frozen
class Run:
    """The dropped entries `first` to `last`, which were consecutive bundles of `stream` from `seq` on.

    A range that spans several streams has the stream NO_STREAM, and uses entry numbers as seqs.
    """

    first: int
    last: int
    stream: Stream
    seq: int

    def joined(self, following: Run) -> Run:
        """Merge this range with the adjacent one after it. Ranges thus outnumber live entries by at most one."""
        is_same = following.stream == self.stream and following.seq - self.seq == following.first - self.first
        stream, seq = (self.stream, self.seq) if is_same else (NOBODY, self.first)
        return Run(self.first, following.last, stream, seq)

    def entry(self, after: int) -> LogEntry:
        """Return the gap entry for a reader that has read up to entry `after`."""
        seq = self.seq + max(0, after + 1 - self.first)
        return LogEntry(self.last, self.stream, seq, None, self.seq + self.last - self.first)


@attrs.define(eq=False, repr=False)
class Runs:
    """The dropped ranges of an in-memory log, in ascending order."""

    _runs: list[Run] = attrs.field(factory=list)

    def add(self, number: int, stream: Stream, seq: int) -> None:
        """Record a dropped entry, and merge it with adjacent ranges."""
        run, begin = Run(number, number, stream, seq), self._place(number)
        end = begin
        if begin > 0 and self._runs[begin - 1].last == number - 1:
            begin -= 1
            run = self._runs[begin].joined(run)
        if end < len(self._runs) and self._runs[end].first == number + 1:
            run = run.joined(self._runs[end])
            end += 1
        self._runs[begin:end] = [run]

    def after(self, number: int) -> Iterator[Run]:
        """Yield the ranges that end after entry `number`."""
        for place in range(self._place(number + 1), len(self._runs)):
            yield self._runs[place]

    def pass_front(self, first: int) -> int:
        """Remove the ranges that start at or before entry `first`, and return the new first entry number."""
        if not self._runs:
            return first
        end = self._place(first)
        while end < len(self._runs) and self._runs[end].first <= first:
            first = self._runs[end].last + 1
            end += 1
        if end:
            del self._runs[:end]
        return first

    def cut(self, last: int) -> None:
        """Remove the entries after `last`, which were rolled back."""
        while self._runs and self._runs[-1].last > last:
            run = self._runs.pop()
            if run.first <= last:
                self._runs.append(attrs.evolve(run, last=last))

    def _place(self, number: int) -> int:
        """Return the index of the first range that ends at or after entry `number`."""
        return bisect_left(self._runs, number, key=lambda run: run.last)
