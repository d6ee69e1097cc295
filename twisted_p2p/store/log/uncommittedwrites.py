"""Buffer for the current turn's uncommitted log writes."""

from __future__ import annotations

from collections.abc import Sequence

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.store.log.segmentformat import EntryRow, StoredPeer, TurnChanges, line_checksum
from twisted_p2p.store.log.streamtotals import LogTotals, StreamRow


@attrs.define(eq=False, repr=False)
class UncommittedWrites:
    """A turn's entries and lines, and its other changes that are not part of the `LogSummary`."""

    entries: list[EntryRow] = attrs.field(factory=list)
    lines: list[bytes] = attrs.field(factory=list)
    peers: dict[str, StoredPeer | None] = attrs.field(factory=dict)
    values: dict[str, int | None] = attrs.field(factory=dict)
    withdrawn: list[tuple[int, int]] = attrs.field(factory=list)
    forgotten: list[int] = attrs.field(factory=list)
    _bundles: dict[tuple[int, int], bytes] = attrs.field(factory=dict)
    """The lines by stream id and seq."""

    def add(
        self, number: int, stream: int, seq: int, last: int, now: float, replayed: bool, line: bytes | None
    ) -> None:
        """Add an entry. An entry without a line is a gap up to `last`."""
        if line is None:
            self.entries.append((number, stream, seq, last, now, replayed, None, None))
            return
        self.entries.append((number, stream, seq, last, now, replayed, line_checksum(line), len(line)))
        self.lines.append(line)
        self._bundles[stream, seq] = line

    def bundle(self, stream: int, seq: int) -> bytes | None:
        """Return the line of a bundle that is not yet in the segments, or None."""
        return self._bundles.get((stream, seq))

    @property
    def has_changes(self) -> bool:
        return bool(self.entries or self.peers or self.values or self.withdrawn or self.forgotten)

    def turn(self, number: int, is_part: bool, totals: LogTotals, streams: Sequence[StreamRow]) -> TurnChanges:
        """Return the buffered changes in the form in which they are written to a segment."""
        counts = (totals.last, totals.first, totals.count, totals.size)
        changed = self.entries, streams, self.peers, self.values, self.withdrawn
        return TurnChanges(number, is_part, counts, *changed, forgotten=self.forgotten)

    def clear_entries(self) -> None:
        """Clear the entries, withdrawals and forgotten streams, after they were written to a segment."""
        self.entries, self.lines, self.withdrawn, self.forgotten = [], [], [], []
        self._bundles.clear()

    def clear(self) -> None:
        """Clear the buffer for the next turn."""
        if self.entries or self.withdrawn or self.forgotten:
            self.clear_entries()
        if self.peers or self.values:
            self.peers, self.values = {}, {}
