"""Deletes the entries of forgotten streams incrementally, because a stream may have hundreds of thousands."""

from __future__ import annotations

import sqlite3

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.store.log import retentiongaptable
from twisted_p2p.store.log.compaction import DroppedEntry, drop_entries

MAX_DROPS_PER_TURN = 2_000
"""Maximum number of entries that one turn drops."""
MAX_DROP_BYTES_PER_TURN = 1_048_576
"""Maximum bytes that one turn drops. Large bundles take longer to drop."""


def forget(database: sqlite3.Connection, id: int) -> None:
    """Mark the stream with this id as forgotten in the index."""
    retentiongaptable.forget(database, id)
    database.execute("DELETE FROM streams WHERE id = ?", (id,))
    database.execute("INSERT OR IGNORE INTO forgotten VALUES (?)", (id,))


@attrs.define(eq=False, repr=False)
class ForgottenStreams:
    """The ids of forgotten streams that still have entries in the index. Readers never see those entries."""

    ids: set[int] = attrs.field(factory=set)
    has_changed: bool = False
    """Whether this turn has changed anything."""

    def load(self, database: sqlite3.Connection) -> None:
        """Read the ids from the index, when the log is opened or a turn is rolled back."""
        self.ids = {id for (id,) in database.execute("SELECT id FROM forgotten")}
        self.has_changed = False

    def add(self, database: sqlite3.Connection, id: int) -> None:
        """Mark a stream as forgotten."""
        forget(database, id)
        self.ids.add(id)
        self.has_changed = True

    def expire(self, database: sqlite3.Connection) -> bool:
        """Drop a bounded number of entries of forgotten streams, and return whether more remain."""
        self.has_changed = True
        dropped, size = list[DroppedEntry](), 0
        for id in sorted(self.ids):
            query = "SELECT number, place, length, length(line) FROM entries WHERE stream = ? LIMIT ?"
            for number, location, length, inline_length in database.execute(
                query, (id, MAX_DROPS_PER_TURN + 1 - len(dropped))
            ):
                if len(dropped) >= MAX_DROPS_PER_TURN or size >= MAX_DROP_BYTES_PER_TURN:
                    break
                dropped.append((number, location, length))
                size += inline_length or 0
            else:
                database.execute("DELETE FROM forgotten WHERE id = ?", (id,))
                self.ids.discard(id)
                continue
            break
        drop_entries(database, dropped)
        return bool(self.ids)
