"""What is in the segments of a log, and not yet in its index: the index takes it over in batches."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence

import attrs

from twisted_p2p.core.interfaces import Stream
from twisted_p2p.store.log.records import Entry, Peer, Turn
from twisted_p2p.store.log.segments import number_at

BATCH_BYTES = 2_097_152
"""Of entries that the index takes over at once. Each counts as ENTRY_BYTES more than its line: that is the work."""
ENTRY_BYTES = 1_024
TURN_BYTES = 128
"""What a turn counts for that has no entry."""

Placed = tuple[int, int, int, int, float, bool, int | None, int | None, int | None]
"""An entry, then the place and the length of its line; None where it is a gap."""


def placed(entries: Iterable[Entry], place: int) -> list[Placed]:
    """Entries of one turn with the places of their lines. The first line is at `place`, and the others follow."""
    found = list[Placed]()
    for *entry, size in entries:
        found.append((*entry, None if size is None else place, size))  # type: ignore[arg-type]  # all but the last field
        place += size or 0
    return found


def insert(database: sqlite3.Connection, entries: Sequence[Placed]) -> None:
    """Tell the index of entries, and of which files they are."""
    database.executemany(
        "INSERT OR REPLACE INTO entries (number, stream, seq, last, arrived, replayed, sum, place, length)"
        " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
        entries,
    )
    held = dict[int, tuple[int, int]]()
    for number, *_, place, length in entries:
        if place is not None and length is not None:
            first, size = held.get(number_at(place), (number, 0))
            held[number_at(place)] = first, size + length
    database.executemany(
        "INSERT INTO segments VALUES (?, ?, ?) ON CONFLICT (number) DO UPDATE SET held = held + excluded.held",
        [(number, first, size) for number, (first, size) in held.items()],
    )


@attrs.define(eq=False, repr=False)
class Late:
    """What turns have said that the index does not know of.

    Attributes:
        entries: in the order of their numbers, of which none is left out.
        is_in: the index has the entries in the transaction that is open.
    """

    entries: list[Placed] = attrs.field(factory=list)
    streams: dict[Stream, None] = attrs.field(factory=dict)
    peers: dict[str, Peer | None] = attrs.field(factory=dict)
    values: dict[str, int | None] = attrs.field(factory=dict)
    is_in: bool = False
    _size: int = 0
    _bundles: dict[tuple[int, int], Placed] = attrs.field(factory=dict)
    """By the id of their stream, and seq."""

    def add(self, turn: Turn, place: int) -> None:
        """A turn is in the segments, with its lines from this place on."""
        entries = placed(turn.entries, place)
        self.entries += entries
        for entry in entries:
            if entry[-1] is not None:
                self._bundles[entry[1], entry[2]] = entry
                self._size += entry[-1]
        self._size += TURN_BYTES + ENTRY_BYTES * (len(entries) + len(turn.peers) + len(turn.values))
        for origin, epoch, *_ in turn.streams:
            self.streams[origin, epoch] = None
        self.peers |= turn.peers
        self.values |= turn.values

    @property
    def is_due(self) -> bool:
        """Whether the index should take it over."""
        return self._size >= BATCH_BYTES

    @property
    def is_any(self) -> bool:
        """Whether there is anything."""
        return bool(self.entries or self.streams or self.peers or self.values)

    def bundle(self, stream: int, seq: int) -> Placed | None:
        """A bundle that the index does not have."""
        return None if self.is_in else self._bundles.get((stream, seq))

    def insert(self, database: sqlite3.Connection) -> None:
        """Tell the index of the entries, in the transaction that is open."""
        if self.entries and not self.is_in:
            insert(database, self.entries)
            self.is_in = True

    def clear(self) -> None:
        """The index has all, or all is to be read anew."""
        self.is_in, self._size = False, 0
        for said in (self.entries, self.streams, self.peers, self.values, self._bundles):
            said.clear()
