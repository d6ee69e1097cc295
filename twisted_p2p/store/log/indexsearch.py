"""Searches the index of a log without scanning all entries."""

from __future__ import annotations

import sqlite3


def first_since(database: sqlite3.Connection, oldest: float, first: int, last: int) -> int:
    """Binary-search `first` to `last` for the first entry that arrived at or after `oldest`; `last + 1` if none did."""
    low, high = first, last + 1
    while low < high:
        middle = (low + high) // 2
        query = "SELECT number, arrived FROM entries WHERE number >= ? ORDER BY number LIMIT 1"
        found = database.execute(query, (middle,)).fetchone()
        if found is None or found[1] >= oldest:
            high = middle
        else:
            low = found[0] + 1
    return low


def first_of_newest(database: sqlite3.Connection, count: int, total: int, first: int) -> int:
    """Return the entry number of the first of the newest `count` bundles, out of `total` bundles from `first` on.

    SQLite counts from the nearer end.
    """
    order, offset = ("DESC", count - 1) if 2 * count < total else ("ASC", max(0, total - count))
    query = (
        "SELECT number FROM entries WHERE last = 0 AND number >= ? AND stream NOT IN (SELECT id FROM forgotten)"
        f" ORDER BY number {order} LIMIT 1 OFFSET ?"
    )
    found: tuple[int] | None = database.execute(query, (first, offset)).fetchone()
    return first if found is None else found[0]


def first_seq(database: sqlite3.Connection, stream: int, seq: int) -> tuple[int, int] | None:
    """Return the seq and entry number of a stream's first stored bundle at or after `seq`."""
    query = "SELECT seq, number FROM entries WHERE stream = ? AND seq >= ? AND last = 0 ORDER BY seq LIMIT 1"
    found: tuple[int, int] | None = database.execute(query, (stream, seq)).fetchone()
    return found


def last_seq(database: sqlite3.Connection, stream: int) -> tuple[int, int] | None:
    """Return the seq and entry number of a stream's last stored bundle."""
    query = "SELECT seq, number FROM entries WHERE stream = ? AND last = 0 ORDER BY seq DESC LIMIT 1"
    found: tuple[int, int] | None = database.execute(query, (stream,)).fetchone()
    return found


def lowest_seq(database: sqlite3.Connection, stream: int, seqs: range, first: int) -> int:
    """Return the lowest of `seqs` whose entry number is at least `first`. The last of `seqs` must be stored and
    qualify.
    """
    low, high = seqs[0], seqs[-1]
    lowest = high
    while low < high:
        middle = (low + high) // 2
        found = first_seq(database, stream, middle)
        if found is None:
            raise sqlite3.DatabaseError("malformed: an entry is missing")
        seq, number = found
        if number < first:
            low = seq + 1
        else:
            lowest, high = min(lowest, seq), middle
    return lowest
