"""The state of a dictionary: a last-writer-wins map with tombstones, and the hashes that anti-entropy compares."""

import sys
import threading
import zlib
from bisect import bisect_left
from hashlib import blake2b
from heapq import heappop, heappush
from typing import NamedTuple

from twisted_p2p.core.bounded_dict import put_bounded
from twisted_p2p.errors import DictionaryFull
from twisted_p2p.system.signal_locks import exclusive_lock

PARTS = 1024
"""The number of parts (hash buckets) into which the keys are divided. Each part has its own hash."""
MAX_STAMP = 2**53 - 1
"""The maximum timestamp: the largest integer that JavaScript represents exactly."""
MEMORY_LIMIT = 256 * 1024 * 1024
"""The memory limit of a dictionary for local writes, in bytes, including tombstones.

The limit for remote writes is twice as high, because several peers may have written concurrently.
"""
_ENTRY_OVERHEAD = 250
"""The memory that an entry takes in addition to its key and value, in bytes."""
_MAX_ITERATING_THREADS, _MAX_DELETED_BYTES = 100, 4 * 1024 * 1024
"""The number of iterating threads for which deleted values are retained, and the bytes retained per thread."""
_SPARE_HEAP_KEYS = 100
"""The heap of keys is discarded once it has more than twice as many keys as the dictionary, plus this number."""
_KEYS_PER_SEARCH = 50
"""A binary search for a changed key takes about as long as merging this many keys."""


class Entry(NamedTuple):
    """One version of a key. Entries compare as tuples, and the highest wins at every peer.

    Attributes:
        stamp: milliseconds since 1970 by the writer's clock; always greater than in the entry that it replaces.
        writer: the id of the peer that wrote the entry.
        value: the value as JSON, or b"" for a tombstone.
    """

    stamp: int
    writer: str
    value: bytes


def part_of(key: str) -> int:
    """Return the number of the part that contains `key`."""
    return zlib.crc32(key.encode()) % PARTS


def entry_hash(key: str, entry: Entry) -> int:
    """Return the hash of an entry. The hash of a part is the XOR of the hashes of its entries."""
    encoded = b"%b\0%d\0%b\0%b" % (key.encode(), entry.stamp, entry.writer.encode(), entry.value)
    return int.from_bytes(blake2b(encoded, digest_size=8).digest(), "big")


def root_of(sums: bytes) -> str:
    """Return the root hash over the hashes of all parts."""
    return blake2b(sums, digest_size=16).hexdigest()


def _size(key: str, entry: Entry) -> int:
    return _ENTRY_OVERHEAD + sys.getsizeof(key) + len(entry.value)


class _DeletedValues:
    """The values that other threads have deleted since one thread listed the keys."""

    def __init__(self) -> None:
        self.values: dict[str, bytes] = {}
        self._bytes_left = _MAX_DELETED_BYTES

    def add(self, key: str, value: bytes) -> None:
        """Retain a value, unless the size limit has been reached."""
        self._bytes_left -= _ENTRY_OVERHEAD + len(value)
        if self._bytes_left > 0:
            self.values[key] = value


class LwwMap:
    """All entries of a dictionary. Every method is thread-safe.

    An exception from a signal handler can interrupt an update. The next call then recomputes all derived state.
    """

    def __init__(self) -> None:
        self.parts: list[dict[str, Entry]] = [{} for _ in range(PARTS)]
        self.lock = exclusive_lock("a dictionary operation")  # reentrant: a signal handler may also use the dictionary
        self._sums = [0] * PARTS
        self._live = self._size = 0
        self._is_torn = False
        self._root: str | None = None
        self._order: list[str] = []
        self._changed: dict[str, None] = {}
        """The keys that were added or deleted since `_order` was built."""
        self._heap: list[str] | None = None
        """A heap of all keys, which may include deleted ones. `first_key` builds it on demand."""
        self._deleted: dict[int, _DeletedValues] = {}
        """Indexed by thread id."""

    def get(self, key: str) -> Entry | None:
        """Return the entry of a key, which may be a tombstone, or None."""
        return self.parts[part_of(key)].get(key)

    def copy_part(self, number: int) -> dict[str, Entry]:
        """Return the entries of one part."""
        return self.parts[number].copy()

    def value(self, key: str) -> bytes:
        """Return the value of a key as JSON, or b"" if it has none.

        `dict(...)` lists the keys and then looks up each value. If another thread deletes a key in between, this method
        still returns its last value, once.
        """
        entry = self.get(key)
        if entry is not None and entry.value:
            return entry.value
        return self._last_value(key)

    def _last_value(self, key: str) -> bytes:
        gone = self._deleted.get(threading.get_ident())
        return b"" if gone is None else gone.values.pop(key, b"")

    def has(self, key: str) -> bool:
        """Return whether a key exists and is not deleted."""
        entry = self.get(key)
        if entry is not None and entry.value:
            return True
        self._last_value(key)
        return False

    def keys(self) -> list[str]:
        """Return the keys that are not deleted, in sorted order, which is the same at all peers."""
        with self.lock:
            self._deleted.pop(threading.get_ident(), None)
            if self._changed:
                is_few = len(self._changed) * _KEYS_PER_SEARCH < len(self._order)
                self._order = self._patched_order() if is_few else self._merged_order()
                self._changed = {}
            put_bounded(self._deleted, threading.get_ident(), _DeletedValues(), _MAX_ITERATING_THREADS, refresh=False)
            return self._order

    def _is_live(self, key: str) -> bool:
        entry = self.get(key)
        return entry is not None and bool(entry.value)

    def _merged_order(self) -> list[str]:
        """Return the sorted keys. Timsort merges two concatenated sorted runs in one pass."""
        ordered = [key for key in self._order if key not in self._changed]
        ordered += sorted(filter(self._is_live, [*self._changed]))
        ordered.sort()
        return ordered

    def _patched_order(self) -> list[str]:
        """Return the sorted keys, with a binary search for each change. The keys in between are only copied."""
        old, ordered, start = self._order, list[str](), 0
        for key in sorted(self._changed):
            end = bisect_left(old, key, start)
            ordered += old[start:end]
            start = end + (end < len(old) and old[end] == key)
            if self._is_live(key):
                ordered.append(key)
        ordered += old[start:]
        return ordered

    def first_key(self) -> str | None:
        """Return the lowest key that is not deleted, or None. Unlike `keys`, this stays cheap after a change."""
        with self.lock:
            self._repair()
            heap = self._heap
            if heap is None:
                heap = self._heap = sorted(key for part in self.parts for key, entry in part.items() if entry.value)
            while heap:
                if (entry := self.get(heap[0])) is not None and entry.value:
                    return heap[0]
                heappop(heap)
            return None

    def _on_presence_changed(self, key: str, is_live: bool) -> None:
        """Record that a key may have been added or deleted."""
        self._changed[key] = None
        if is_live and self._heap is not None:
            heappush(self._heap, key)
            if len(self._heap) > 2 * self._live + _SPARE_HEAP_KEYS:
                self._heap = None

    def all_keys(self) -> list[str]:
        """Return all keys in sorted order, including deleted ones."""
        with self.lock:
            return sorted(key for part in self.parts for key in part)

    def merge(self, key: str, entry: Entry, max_bytes: int = MEMORY_LIMIT) -> bool:
        """Store an entry if it is higher than the current entry of the key, and return whether it was stored.

        Raises:
            DictionaryFull: the dictionary would exceed `max_bytes`.
        """
        with self.lock:
            self._repair()
            number = part_of(key)
            part = self.parts[number]
            old = part.get(key)
            if old is not None and entry <= old:
                return False
            growth = _size(key, entry) - (0 if old is None else _size(key, old))
            if growth > 0 and self._size + growth > max_bytes:
                raise DictionaryFull()
            was_live, is_live = old is not None and bool(old.value), bool(entry.value)
            if old is not None and was_live and not is_live:
                for thread, gone in self._deleted.items():
                    if thread != threading.get_ident():
                        gone.add(key, old.value)
            self._is_torn, self._root = True, None
            part[key] = entry
            if was_live != is_live:
                self._on_presence_changed(key, is_live)
            self._sums[number] ^= entry_hash(key, entry) ^ (0 if old is None else entry_hash(key, old))
            self._live += is_live - was_live
            self._size += growth
            self._is_torn = False
            return True

    def restore(self, key: str, entry: Entry | None) -> None:
        """Roll a key back to an earlier entry, or with None remove it without a tombstone."""
        with self.lock:
            self._repair()
            number = part_of(key)
            self._is_torn, self._root = True, None
            current = self.parts[number].pop(key) if entry is None else self.parts[number][key]
            if entry is not None:
                self.parts[number][key] = entry
            for each, sign in ((current, -1), (entry, 1)):
                if each is not None:
                    self._sums[number] ^= entry_hash(key, each)
                    self._live += sign * bool(each.value)
                    self._size += sign * _size(key, each)
            self._on_presence_changed(key, entry is not None and bool(entry.value))
            self._is_torn = False

    def _repair(self) -> None:
        """Recompute the counts, hashes and key order if an update was interrupted."""
        if self._is_torn:
            entries = [item for part in self.parts for item in part.items()]
            self._live = sum(bool(entry.value) for _, entry in entries)
            self._size = sum(_size(key, entry) for key, entry in entries)
            self._sums, self._root = [0] * PARTS, None
            for key, entry in entries:
                self._sums[part_of(key)] ^= entry_hash(key, entry)
            self._order, self._changed, self._heap = [], dict.fromkeys(key for key, _ in entries), None
            self._is_torn = False

    def __len__(self) -> int:
        with self.lock:
            self._repair()
            return self._live

    @property
    def size(self) -> int:
        """The bytes of memory that the entries take."""
        return self._size

    @property
    def is_blank(self) -> bool:
        """Whether there are neither entries nor tombstones."""
        return not any(self.parts)

    def part_hashes(self) -> bytes:
        """Return the concatenated hashes of all parts, 8 bytes each."""
        with self.lock:
            self._repair()
            return b"".join([each.to_bytes(8, "big") for each in self._sums])

    def root(self) -> str:
        """Return the root hash. It is equal at peers that have the same entries."""
        with self.lock:
            self._repair()
            if self._root is None:
                self._root = root_of(self.part_hashes())
            return self._root
