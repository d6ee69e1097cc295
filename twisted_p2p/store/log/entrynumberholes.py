"""Distinguishes intentional holes in the entry numbers from rows that the index has lost.

The log leaves a hole when it withdraws bundles, forgets a stream, or skips numbers after a power failure. A lost write
leaves one too, and SQLite does not notice: the page is valid, only outdated. The totals are stored on another page, so
comparing them with the rows shows which kind it is.
"""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Iterator

from twisted_p2p import lazy_attrs as attrs

_LOOKAHEAD = 20_000
"""Rows whose holes one successful check covers, so that a reader does not cause a check for each hole."""
_MAX_VERIFIED = 50_000
"""Maximum number of verified holes that are remembered."""
_VISIBLE = "stream NOT IN (SELECT id FROM forgotten)"


def count_bundles(database: sqlite3.Connection) -> int:
    """Count the bundles in the table of entries. This reads the whole table."""
    query = f"SELECT count(*) FROM entries NOT INDEXED WHERE last = 0 AND {_VISIBLE}"
    count: int = database.execute(query).fetchone()[0]
    return count


def find_holes(database: sqlite3.Connection, first: int, last: int, limit: int = -1) -> Iterator[tuple[int, int]]:
    """Yield the ranges, as first and last number, that have neither entries nor a dropped range.

    Args:
        first, last: The numbers to search.
        limit: The maximum number of rows to read; -1 means no limit.
    """
    query = (
        f"SELECT number, number FROM entries WHERE number >= ?1 AND {_VISIBLE}"
        " UNION ALL SELECT last, first FROM runs WHERE last >= ?1 ORDER BY 1 LIMIT ?2"
    )
    count = 0
    with contextlib.closing(database.execute(query, (first, limit))) as rows:
        for end, begin in rows:
            if begin > first:
                yield first, begin - 1
            first, count = max(first, end + 1), count + 1
    if count != limit and first <= last:
        yield first, last


@attrs.define(eq=False, repr=False)
class HoleVerifier:
    """Checks each hole before a reader passes it."""

    _verified: dict[int, int] = attrs.field(factory=dict)
    """The first number of each harmless hole, by its last number."""

    def is_verified(self, first: int, last: int) -> bool:
        """Return whether these numbers are known to be unused."""
        return self._verified.get(last, last + 1) <= first

    def verify(self, database: sqlite3.Connection, hole: tuple[int, int], bundles: int) -> None:
        """Check a hole, and with it those that follow closely.

        Args:
            bundles: how many bundles the index must have.

        Raises:
            sqlite3.DatabaseError: the index has lost rows.
        """
        if count_bundles(database) != bundles:
            raise sqlite3.DatabaseError("malformed: entries are missing")
        if len(self._verified) > _MAX_VERIFIED:
            self._verified.clear()
        first, last = hole
        self._verified.update((end, begin) for begin, end in find_holes(database, last + 1, last, _LOOKAHEAD))
        self._verified[last] = first
