"""Describes which of a peer's own bundles its log must keep. `broadcast.backlog` maintains it, and the logs obey it."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Mapping

import attrs

Stream = tuple[str, int]
"""(origin, epoch): identifies all bundles that one peer broadcasts during the lifetime of its log."""
OPEN_END = 2**62
"""The end of a range that includes all future bundles."""
COVERED = 0
"""The deadline of a range that no other peer has, although a new peer's baseline is beyond it."""
_KEY_PREFIX = "backlog "


def backlog_key(stream: Stream, seqs: range | None = None) -> str:
    """Return the log key that stores a range's deadline, or without `seqs` a stream's first unconfirmed seq."""
    return f"{_KEY_PREFIX}{stream[0]} {stream[1]}" + ("" if seqs is None else f" {seqs.start} {seqs.stop}")


def _start(entry: tuple[range, int]) -> int:
    return entry[0].start


@attrs.define(eq=False)
class ProtectedBundles:
    """The bundles that are exempt from the age limit. `stream in bundles` is true if a stream has any.

    Attributes:
        origin: The local peer id.
        unconfirmed: For each stream, the seq from which no neighbour has confirmed any bundle.
        delayed: For each stream, the end of the unconfirmed bundles that have had to wait for a neighbour. The count
            and size limits take these last.
        ranges: For each stream, further ranges in ascending order, each with `COVERED` or the time until which it is
            kept.
    """

    origin: str = ""
    unconfirmed: dict[Stream, int] = attrs.field(factory=dict)
    delayed: dict[Stream, int] = attrs.field(factory=dict)
    ranges: dict[Stream, list[tuple[range, int]]] = attrs.field(factory=dict)

    @classmethod
    def from_values(cls, values: Mapping[str, int]) -> ProtectedBundles:
        """Read the state from a log's values. A peer starts without neighbours, so all that is unconfirmed is delayed.

        Raises:
            ValueError: A key is malformed.
        """
        found = cls()
        for name, value in values.items():
            if name.startswith(_KEY_PREFIX):
                found.origin, epoch, *bounds = name.removeprefix(_KEY_PREFIX).split()
                stream = (found.origin, int(epoch))
                if bounds:
                    first, end = bounds
                    found.add_range(stream, range(int(first), int(end)), value)
                else:
                    found.unconfirmed[stream], found.delayed[stream] = value, OPEN_END
        return found

    def __contains__(self, stream: object) -> bool:
        return stream in self.unconfirmed or stream in self.ranges

    def streams(self) -> list[Stream]:
        """Return the streams with protected bundles, oldest first."""
        return sorted({*self.unconfirmed, *self.ranges})

    def unconfirmed_streams(self) -> set[Stream]:
        """Return the streams with bundles that no other peer has confirmed."""
        covered = (stream for stream, ranges in self.ranges.items() if any(until == COVERED for _, until in ranges))
        return {*self.unconfirmed, *covered}

    def has(self, stream: Stream, seq: int) -> bool:
        """Return whether a bundle is exempt from the age limit."""
        return seq >= self.unconfirmed.get(stream, OPEN_END) or self.range_at(stream, seq) is not None

    def is_delayed(self, stream: Stream, seq: int) -> bool:
        """Return whether the count and size limits must take other bundles first."""
        return stream in self.delayed and self.unconfirmed[stream] <= seq < self.delayed[stream]

    def only_copies(self, stream: Stream, end: int) -> list[range]:
        """Return the ranges that no other peer has confirmed, in a stream whose position is `end`."""
        covered = [seqs for seqs, until in self.ranges.get(stream, ()) if until == COVERED]
        return [seqs for seqs in (*covered, range(self.unconfirmed.get(stream, end), end)) if seqs]

    def unprotected(self, stream: Stream) -> list[range]:
        """Return the ranges to which the age limit applies, in ascending order."""
        found, first = list[range](), 1
        for seqs, _ in self.ranges.get(stream, ()):
            found.append(range(first, seqs.start))
            first = seqs.stop
        return [seqs for seqs in (*found, range(first, self.unconfirmed.get(stream, OPEN_END))) if seqs]

    def not_delayed(self, stream: Stream) -> list[range]:
        """Return the ranges to which the count and size limits apply as usual, in ascending order."""
        if stream not in self.delayed:
            return [range(1, OPEN_END)]
        return [range(1, self.unconfirmed[stream]), range(self.delayed[stream], OPEN_END)]

    def range_at(self, stream: Stream, seq: int) -> tuple[range, int] | None:
        """Return the entry of `ranges` that contains a bundle, or None."""
        ranges = self.ranges.get(stream)
        if not ranges:
            return None
        found = ranges[bisect_right(ranges, seq, key=_start) - 1]
        return found if seq in found[0] else None

    def add_range(self, stream: Stream, seqs: range, until: int) -> None:
        """Add a range that overlaps no other."""
        insort(self.ranges.setdefault(stream, []), (seqs, until), key=_start)

    def remove_range(self, stream: Stream, seqs: range) -> None:
        """Remove a range that was added."""
        ranges = self.ranges[stream]
        del ranges[bisect_left(ranges, seqs.start, key=_start)]
        if not ranges:
            del self.ranges[stream]
