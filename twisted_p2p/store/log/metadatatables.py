"""Reads and writes the index's metadata tables: streams, peers, named values and totals."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated

import msgspec

from twisted_p2p.store.log.indexdatabase import read_state
from twisted_p2p.store.log.segmentformat import StoredPeer
from twisted_p2p.store.log.streamtotals import StreamRow

_RECENT_PEER_COUNT = 32


def read_totals(database: sqlite3.Connection) -> tuple[int, int, int, int]:
    """Return the fields of `LogTotals`. SQLite does not enforce column types, so this module validates all reads."""
    return msgspec.convert(read_state(database, "last, first, count, size"), tuple[int, int, int, int])


_Natural = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]


def read_progress(database: sqlite3.Connection) -> tuple[int, int, int]:
    """Return the last indexed turn, the segment location after it, and the first segment that may not be synced."""
    return msgspec.convert(read_state(database, "turn, taken, sound"), tuple[_Natural, _Natural, _Natural])


def read_streams(database: sqlite3.Connection) -> list[StreamRow]:
    query = "SELECT origin, epoch, id, position, floor, next, newest, count, size FROM streams"
    return msgspec.convert(database.execute(query).fetchall(), list[StreamRow])


def streams_match_totals(database: sqlite3.Connection) -> bool:
    """Return whether the streams add up to the totals. They do not if a write to one of their pages was lost."""
    query = "SELECT coalesce(sum(count), 0), coalesce(sum(size), 0) FROM streams"
    return bool(database.execute(query).fetchone() == read_state(database, "count, size"))


def read_values(database: sqlite3.Connection) -> dict[str, int]:
    """Return the named integer values."""
    return msgspec.convert(dict(database.execute("SELECT name, value FROM kept")), dict[str, int])


def read_recent_peers(database: sqlite3.Connection) -> dict[str, StoredPeer | None]:
    """Return the most recently updated peers. They are enough to rediscover the rest of the network."""
    query = "SELECT peer, record, claim, since FROM peers ORDER BY since DESC LIMIT ?"
    rows = msgspec.convert(
        database.execute(query, (_RECENT_PEER_COUNT,)).fetchall(), list[tuple[str, bytes, bytes | None, float]]
    )
    return {peer: (record, claim, since) for peer, record, claim, since in rows}


def write_streams(database: sqlite3.Connection, streams: Iterable[StreamRow]) -> None:
    """Insert or replace the rows of these streams."""
    database.executemany(
        "INSERT OR REPLACE INTO streams (origin, epoch, id, position, floor, next, newest, count, size)"
        " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
        streams,
    )


def write_peers(database: sqlite3.Connection, peers: Mapping[str, StoredPeer | None]) -> None:
    """Store peer records. None deletes a peer."""
    for peer, known in peers.items():
        if known is None:
            database.execute("DELETE FROM peers WHERE peer = ?", (peer,))
        else:
            database.execute("INSERT OR REPLACE INTO peers VALUES (?, ?, ?, ?)", (peer, *known))


def write_values(database: sqlite3.Connection, values: Mapping[str, int | None]) -> None:
    """Store named integer values. None deletes a value."""
    for name, value in values.items():
        if value is None:
            database.execute("DELETE FROM kept WHERE name = ?", (name,))
        else:
            database.execute("INSERT OR REPLACE INTO kept VALUES (?, ?)", (name, value))


def write_state(
    database: sqlite3.Connection,
    totals: Sequence[int],
    turn: int,
    indexed_end: int,
    first_unsynced: int,
    is_whole: bool = True,
) -> None:
    """Store the totals after a turn, the values that `read_progress` returns, and `SavedState.is_whole`."""
    database.execute(
        "UPDATE state SET last = ?, first = ?, count = ?, size = ?, turn = ?, taken = ?, sound = ?, whole = ?",
        (*totals, turn, indexed_end, first_unsynced, is_whole),
    )
