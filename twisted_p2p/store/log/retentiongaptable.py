"""Persists the ranges of entries that were dropped while older entries remain (see `store.log.retentiongaps`)."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable

from twisted_p2p.core.interfaces import Stream
from twisted_p2p.store.log.retentiongaps import NO_STREAM, DroppedRange

_NO_STREAM_ID = 0
"""The stream id of a range that belongs to no single stream."""


def add(
    database: sqlite3.Connection,
    dropped: Iterable[tuple[int, Stream, int]],
    id_of: Callable[[Stream], int],
    name_of: Callable[[int], Stream],
) -> None:
    """Record dropped entries, given as (number, stream, seq) in ascending order, and merge adjacent ranges."""
    runs = list[DroppedRange]()
    for number, stream, seq in dropped:
        run = DroppedRange(number, number, stream, seq)
        if runs and runs[-1].last == number - 1:
            run = runs.pop().merge(run)
        runs.append(run)
    for run in runs:
        query = "SELECT first, last, stream, seq FROM runs WHERE last >= ? ORDER BY last LIMIT 2"
        for first, last, name, seq in database.execute(query, (run.first - 1,)).fetchall():
            other = DroppedRange(first, last, name_of(name) if name != _NO_STREAM_ID else NO_STREAM, seq)
            if last == run.first - 1:
                run = other.merge(run)
            elif first == run.last + 1:
                run = run.merge(other)
            else:
                break
            database.execute("DELETE FROM runs WHERE last = ?", (last,))
        name = id_of(run.stream) if run.stream != NO_STREAM else _NO_STREAM_ID
        database.execute("INSERT INTO runs VALUES (?, ?, ?, ?)", (run.last, run.first, name, run.seq))


def trim_front(database: sqlite3.Connection, first: int) -> int:
    """Delete the ranges before entry `first`, and any range that starts at it. Return the new first entry number."""
    database.execute("DELETE FROM runs WHERE last < ?", (first,))
    found = database.execute("SELECT first, last FROM runs ORDER BY last LIMIT 1").fetchone()
    if found is None or found[0] > first:
        return first
    database.execute("DELETE FROM runs WHERE last = ?", (found[1],))
    passed: int = found[1] + 1
    return passed


def has_ranges(database: sqlite3.Connection) -> bool:
    """Return whether any dropped range is stored."""
    return database.execute("SELECT 1 FROM runs LIMIT 1").fetchone() is not None


def forget(database: sqlite3.Connection, stream: int) -> None:
    """Detach the ranges of a forgotten stream from its id."""
    database.execute("UPDATE runs SET stream = ?, seq = first WHERE stream = ?", (_NO_STREAM_ID, stream))
