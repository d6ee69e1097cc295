"""Stores the entries of a peer's dictionaries, for its next start."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from pathlib import Path

import attrs

from twisted_p2p.errors import DataDirError
from twisted_p2p.store import entryrows
from twisted_p2p.store.entryrows import STORE_CURSOR, STORE_ENTRY, seal, verify
from twisted_p2p.store.sidedatabase import KeptDatabase, transaction

Row = tuple[int, str, int, str, bytes]
"""The part of a key, the key, and of its entry the stamp, the writer and the value as JSON; b"": the key is deleted."""
BATCH = 2_000
"""How many entries are read in one step."""


@attrs.define(eq=False, repr=False)
class KeptEntries:
    """The entries of all dictionaries of one peer, in an SQLite database, which is made when the first one is opened.

    Attributes:
        path: the file of the database; None: it is in memory, as in simulations.
        is_over: the peer has stopped, and nothing is stored any more.
        synchronous: "FULL": each commit waits for fsync.
    """

    path: Path | None = None
    is_over: bool = False
    synchronous: str = attrs.field(default="NORMAL", kw_only=True)
    _database: KeptDatabase = attrs.field()

    @_database.default
    def _make_database(self) -> KeptDatabase:
        return KeptDatabase(
            self.path,
            entryrows.TABLES,
            entryrows.VERSION,
            synchronous=self.synchronous,
            migrate=entryrows.migrate,
            salvage=entryrows.salvage,
        )

    @property
    def losses(self) -> int:
        """How often the file was found damaged. Rows may be missing then, so all entries have to be stored again."""
        return self._database.losses

    def _running(self) -> KeptDatabase:
        if self.is_over:
            raise DataDirError(f"{self.path} can't be used (the peer has stopped).")
        return self._database

    def names(self) -> list[str]:
        """The stored dictionaries, including empty ones. This makes no database. Raises DataDirError."""
        if not self._database.exists:
            return []

        def query(database: sqlite3.Connection) -> list[str]:
            return [verify(row)[0] for row in database.execute("SELECT * FROM cursors ORDER BY name").fetchall()]

        return self._running().run(query)

    def cursor(self, name: str) -> int:
        """How far the peer's log was read for a dictionary: a cursor; 0: not at all. Raises DataDirError."""
        return self.log_position(name)[0]

    def log_position(self, name: str) -> tuple[int, int]:
        """Return the cursor and the fingerprint that were last stored, or zeros. Raises DataDirError."""

        def query(database: sqlite3.Connection) -> tuple[int, int]:
            row = database.execute("SELECT * FROM cursors WHERE name = ?", (name,)).fetchone()
            _, cursor, fingerprint = verify(row) if row else (name, 0, 0)
            return cursor, fingerprint

        return self._running().run(query)

    def read(self, name: str) -> Iterator[list[Row]]:
        """Read the verified entries of a dictionary, some at a time, in the order of parts and keys.

        Raises:
            DataDirError: if `losses` has grown, the file was damaged, and another call reads the salvaged entries.
        """
        with self._running().use() as database:
            # A damaged name can misdirect the search or end it early. It is then in the row just before or after the
            # result, so those two are verified as well.
            before = "SELECT * FROM entries WHERE name < ? ORDER BY name DESC, part DESC, key DESC LIMIT 1"
            for row in database.execute(before, (name,)).fetchall():
                verify(row)
            batch: list[Row] = []
            for row in database.execute("SELECT * FROM entries WHERE name >= ? ORDER BY name, part, key", (name,)):
                columns = verify(row)
                if columns[0] != name:
                    break
                batch.append(columns[1:])
                if len(batch) == BATCH:
                    yield batch
                    batch = []
        if batch:
            yield batch

    def store(
        self, name: str, rows: Sequence[Row], cursor: int, fingerprint: int = 0, removed: Sequence[tuple[int, str]] = ()
    ) -> None:
        """Store entries, and how far the log was read, together or not at all. Raises DataDirError.

        Args:
            fingerprint: identifies the log entry at `cursor`.
            removed: the part and key of each entry to remove without a tombstone.
        """
        with self._running().use() as database, transaction(database):
            database.executemany(STORE_ENTRY, sorted(seal((name, *row)) for row in rows))
            for part, key in removed:
                database.execute("DELETE FROM entries WHERE name = ? AND part = ? AND key = ?", (name, part, key))
            database.execute(STORE_CURSOR, seal((name, cursor, fingerprint)))

    def remove(self, name: str) -> None:
        """Delete a dictionary with all its entries. Raises DataDirError."""
        with self._running().use() as database, transaction(database):
            database.execute("DELETE FROM entries WHERE name = ?", (name,))
            database.execute("DELETE FROM cursors WHERE name = ?", (name,))

    def close(self) -> None:
        """Close the database, and store nothing any more."""
        self.is_over = True
        self._database.close()

    def handed_over(self) -> KeptEntries:
        """What is stored, for the next process of a simulated peer. The last one stores nothing any more."""
        self.is_over = True
        return KeptEntries(self.path, database=self._database)
