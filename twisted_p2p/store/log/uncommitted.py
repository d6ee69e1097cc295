"""What a turn has said to the log, until it is committed."""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from twisted_p2p.store.log.holdings import StreamRow, Totals
from twisted_p2p.store.log.records import Entry, Peer, Turn, sum_of


@attrs.define(eq=False, repr=False)
class Said:
    """The entries of a turn with their lines, and all else that is not in the overview (`store.log.holdings`)."""

    entries: list[Entry] = attrs.field(factory=list)
    lines: list[bytes] = attrs.field(factory=list)
    peers: dict[str, Peer | None] = attrs.field(factory=dict)
    values: dict[str, int | None] = attrs.field(factory=dict)
    withdrawn: list[tuple[int, int]] = attrs.field(factory=list)
    forgotten: list[int] = attrs.field(factory=list)
    _bundles: dict[tuple[int, int], bytes] = attrs.field(factory=dict)
    """Lines by the id of their stream, and seq."""

    def add(
        self, number: int, stream: int, seq: int, last: int, now: float, replayed: bool, line: bytes | None
    ) -> None:
        """An entry; without a line it is a gap up to `last`."""
        if line is None:
            self.entries.append((number, stream, seq, last, now, replayed, None, None))
            return
        self.entries.append((number, stream, seq, last, now, replayed, sum_of(line), len(line)))
        self.lines.append(line)
        self._bundles[stream, seq] = line

    def bundle(self, stream: int, seq: int) -> bytes | None:
        """The line of a bundle that the segments do not have."""
        return self._bundles.get((stream, seq))

    @property
    def is_any(self) -> bool:
        """Whether there is anything."""
        return bool(self.entries or self.peers or self.values or self.withdrawn or self.forgotten)

    def turn(self, number: int, is_part: bool, totals: Totals, streams: Sequence[StreamRow]) -> Turn:
        """All of it, to be written."""
        counts = (totals.last, totals.first, totals.count, totals.size)
        changed = self.entries, streams, self.peers, self.values, self.withdrawn
        return Turn(number, is_part, counts, *changed, forgotten=self.forgotten)

    def clear_entries(self) -> None:
        """The segments have them, and what was withdrawn or forgotten before them."""
        self.entries, self.lines, self.withdrawn, self.forgotten = [], [], [], []
        self._bundles.clear()

    def clear(self) -> None:
        """The next turn begins."""
        if self.entries or self.withdrawn or self.forgotten:
            self.clear_entries()
        if self.peers or self.values:
            self.peers, self.values = {}, {}
