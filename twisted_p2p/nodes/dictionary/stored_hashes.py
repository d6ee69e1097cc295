"""The hashes of the dictionaries in the store, which anti-entropy compares without loading their entries."""

import struct
from array import array
from collections.abc import Iterator, Sequence

import attrs

from twisted_p2p.core.bounded_dict import put_bounded
from twisted_p2p.nodes.dictionary.lww_map import PARTS, Entry, entry_hash, root_of
from twisted_p2p.store.dictionary_db import DictionaryDatabase, DictionaryRow, RowChange

SUMS_MAX = 256
"""The number of dictionaries whose part hashes stay in memory. Each takes 8 KiB."""


@attrs.define
class PartSums:
    """The hashes of the first `scanned` parts of a dictionary, and the number of entries in them."""

    hashes: array[int] = attrs.field(factory=lambda: array("Q", bytes(8 * PARTS)))
    scanned: int = 0
    count: int = 0

    def toggle(self, row: DictionaryRow) -> None:
        """Add an entry to the hash of its part, or remove it."""
        self.hashes[row[0]] ^= entry_hash(row[1], Entry(*row[2:]))

    def pack(self) -> bytes:
        """Return the hashes like `LwwMap.part_hashes`."""
        return struct.pack(f">{PARTS}Q", *self.hashes)


class StoredHashes:
    """Computes hashes by reading the store part by part, and then updates them with each write.

    Attributes:
        version: increases with each change of the store.
    """

    def __init__(self) -> None:
        self.version = 0
        self._roots: dict[str, str] = {}
        self._sums: dict[str, PartSums] = {}

    def root(self, name: str) -> str:
        """Return the root of a dictionary, or "" if that needs a scan."""
        if name not in self._roots and name in self._sums and self._sums[name].scanned == PARTS:
            self._roots[name] = root_of(self._sums[name].pack())
        return self._roots.get(name, "")

    def scan(self, name: str, database: DictionaryDatabase) -> Iterator[list[DictionaryRow]]:
        """Read the parts whose hash is unknown, and yield each. Writes may happen in between. Raises DataDirError."""
        while True:
            sums = self._sums.get(name) or PartSums()
            put_bounded(self._sums, name, sums, SUMS_MAX)
            if sums.scanned == PARTS:
                self.root(name)  # it outlasts the part hashes
                return
            rows = database.read_part(name, sums.scanned, PARTS)
            for row in rows:
                sums.toggle(row)
            sums.count += len(rows)
            sums.scanned = rows[0][0] + 1 if rows else PARTS
            yield rows

    def sums(self, name: str, database: DictionaryDatabase) -> PartSums:
        """Return the hashes of all parts. This blocks until the scan is finished. Raises DataDirError."""
        for _ in self.scan(name, database):
            pass
        return self._sums[name]

    def update(self, name: str, changes: Sequence[RowChange]) -> None:
        """Apply the changes that were made to the store."""
        if changes:
            self.version += 1
            self._roots.pop(name, None)
        sums = self._sums.get(name)
        for old, new in changes:
            if sums is not None and new[0] < sums.scanned:
                sums.toggle(new)
                if old is None:
                    sums.count += 1
                else:
                    sums.toggle(old)

    def reset(self, name: str, root: str = "") -> None:
        """Forget the hashes of a dictionary that has changed in another way. `root` is its new root, if known."""
        self.version += 1
        self._sums.pop(name, None)
        self._roots.pop(name, None)
        if root:
            self._roots[name] = root

    def clear(self) -> None:
        """Forget all hashes, because the store has failed."""
        self.version += 1
        self._roots.clear()
        self._sums.clear()
