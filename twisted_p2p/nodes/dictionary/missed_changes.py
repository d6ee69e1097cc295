"""Remembers which keys have changed since the peer's start, until a dictionary gets its first `on_change` callback."""

import threading
from collections.abc import Collection, Iterable

MAX_KEYS, MAX_NAMES = 10_000, 1_000
"""The limits for all dictionaries together. A dictionary that exceeds one counts as changed in every key."""


class MissedChanges:
    """The changed keys of the dictionaries that have had no callback in this run. Thread-safe."""

    def __init__(self) -> None:
        self._keys: dict[str, dict[str, None]] = {}
        self._count = 0
        self._overflowed: set[str] = set()
        self._has_lost_names = False
        self._taken: set[str] = set()
        self._lock = threading.Lock()

    def add(self, name: str, keys: Collection[str]) -> None:
        """Record that keys of a dictionary have changed."""
        with self._lock:
            if not keys or name in self._taken or name in self._overflowed:
                return
            if name not in self._keys and (
                self._has_lost_names or len(self._keys) + len(self._overflowed) >= MAX_NAMES
            ):
                self._has_lost_names = True
                return
            known = self._keys.setdefault(name, {})
            self._count -= len(known)
            known.update(dict.fromkeys(keys))
            self._count += len(known)
            while self._count > MAX_KEYS:
                largest = max(self._keys, key=lambda each: len(self._keys[each]))
                self._count -= len(self._keys.pop(largest))
                self._overflowed.add(largest)

    def forget(self, name: str) -> None:
        """Start afresh for a dictionary that the application has closed or removed."""
        with self._lock:
            self._count -= len(self._keys.pop(name, ()))
            self._overflowed.discard(name)
            self._taken.discard(name)

    def take(self, name: str) -> Iterable[str] | None:
        """Return the changed keys of a dictionary, or None if any key may have changed. Later calls return no key."""
        with self._lock:
            if name in self._taken:
                return ()
            self._taken.add(name)
            if name in self._keys:
                self._count -= len(self._keys[name])
                return self._keys.pop(name)
            return None if self._has_lost_names or name in self._overflowed else ()
