"""What an archive has in its database. Its calls take time, so they are made in a thread of their own."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Any, NamedTuple

import attrs
import msgspec

from twisted_p2p.core.actions import Gap
from twisted_p2p.errors import P2PError
from twisted_p2p.nodes.archive.drivers import DatabaseAway, Driver, WrongDatabase, driver_of, sqlite_driver
from twisted_p2p.nodes.archive.ranges import HELD_BUNDLES, HELD_RANGES, Place, Range, subtract
from twisted_p2p.nodes.archive.rows import rows_of
from twisted_p2p.nodes.archive.schema import SQLITE
from twisted_p2p.nodes.messages import Message

__all__ = ["Database", "DatabaseAway", "OtherCopy", "Page", "WrongDatabase", "open_database", "open_sqlite"]

_SLICE = 2_000
"""Bundles of a page at most."""
_HOLES = """
SELECT before, seq FROM (
    SELECT seq, lag(seq, 1, CAST(%s AS BIGINT)) OVER (ORDER BY seq) AS before FROM (
        SELECT seq FROM p2p_bundles WHERE origin = %s AND epoch = %s AND seq >= %s AND seq <= %s
        UNION ALL SELECT CAST(%s AS BIGINT)
    ) AS there
) AS pairs WHERE seq > before + 1
"""
"""The bundles before and behind each hole in a part of a stream."""
_HELD = """
SELECT origin, epoch, min(seq), max(seq) FROM (
    SELECT origin, epoch, seq, seq - row_number() OVER (PARTITION BY origin, epoch ORDER BY seq) AS run FROM (
        SELECT origin, epoch, seq FROM p2p_bundles WHERE (origin, epoch, seq) > (%s, %s, %s)
        ORDER BY origin, epoch, seq LIMIT %s
    ) AS behind
) AS numbered GROUP BY origin, epoch, run ORDER BY origin, epoch, min(seq) LIMIT %s
"""
"""The runs of bundles without a hole behind a place: within a run, seq and number grow alike."""


class OtherCopy(P2PError):
    __doc__ = "The database is not as this archive has left it: a backup was put back, or a replica is behind."


class Page(NamedTuple):
    """Some bundles, in the order in which they were archived.

    Attributes:
        lines: what their origins have signed.
        last: the number of the last bundle of the page. If the page is empty, nothing is behind this number.
        total: the number of the last bundle in the archive.
    """

    lines: list[bytes]
    last: int
    total: int


@attrs.define(eq=False)
class Database:
    """What an archive has stored. It connects when it is needed, and again after each failure.

    All calls raise DatabaseAway where the database does not answer, and WrongDatabase where to wait is of no use. Only
    one thread may use it at a time.

    Args:
        network: of which it is the archive.
    """

    _driver: Driver
    network: str
    _connection: Any = None

    @property
    def name(self) -> str:
        """What users are told of its address, without a password."""
        return self._driver.name

    def cursor_of(self, peer: str) -> int:
        """The cursor in a peer's log up to which all is archived; 0: nothing is."""
        with self._reading():
            return self._cursor_of(peer)

    def _cursor_of(self, peer: str) -> int:
        found = self._ask("SELECT cursor FROM p2p_cursors WHERE peer = %s", peer)
        return int(found[0][0]) if found else 0

    def is_new(self) -> bool:
        """Whether no peer's log is archived here yet."""
        with self._reading():
            return not self._ask("SELECT count(*) FROM p2p_cursors WHERE cursor > 0")[0][0]

    def write(self, peer: str, items: Sequence[Message | Gap], cursor: int, since: int | None = None) -> int:
        """Add what follows in a peer's log, up to this cursor: all of it, or nothing. What is there already stays.

        Args:
            items: gaps, and bundles whose values are their lines (`Node.lines`). A gap whose `first` is 0 begins behind
                the last bundle of its stream that is here.
            since: the cursor behind which the items begin; None: that is not compared with the one that is stored.
        Returns:
            How many bundles were added to `p2p_gaps`: those of the gaps, and those missing before any of the bundles.
        Raises:
            OtherCopy: the stored cursor is another one, so that something would be missing.
        """
        bundles, gaps = _bundles_and_gaps(items)
        with self._writing():
            # It is `cursor` where these were written before, and only the answer to the commit was lost.
            if since is not None and self._cursor_of(peer) not in (since, cursor):
                raise OtherCopy()
            self._insert(bundles)
            lost = self._add_gaps(gaps) + self._add_gaps(self._holes_before(bundles))
            self._ask(
                "INSERT INTO p2p_cursors (peer, cursor) VALUES (%s, %s) "
                "ON CONFLICT (peer) DO UPDATE SET cursor = excluded.cursor",
                peer,
                cursor,
            )
        return lost

    def add(self, items: Sequence[Message | Gap]) -> int:
        """Add bundles and gaps as `write` does, but without moving a cursor. How many bundles were not here yet."""
        bundles, gaps = _bundles_and_gaps(items)
        with self._writing():
            first = self._insert(bundles)
            self._add_gaps([*gaps, *self._holes_before(bundles)])
            return int(self._ask("SELECT count(*) FROM p2p_bundles WHERE number >= %s", first)[0][0])

    def know(self, peers: Mapping[str, Mapping[str, str]]) -> None:
        """Keep what peers say about themselves, by their ids, in the place of what they have said before."""
        rows = [
            # No text of PostgreSQL can have the character NUL.
            (peer, about.get("nick", "").replace("\0", "") or None, msgspec.json.encode(about).decode())
            for peer, about in peers.items()
        ]
        with self._writing():
            self._add(self._driver.dialect.add_peer, rows)

    def _insert(self, bundles: Sequence[Message]) -> int:
        """Add bundles, but for those that are here already. The number of the first one."""
        self._ask("UPDATE p2p_archive SET last = last + %s", len(bundles))
        first = int(self._ask("SELECT last FROM p2p_archive")[0][0]) - len(bundles) + 1
        self._add(
            "INSERT INTO p2p_bundles (number, origin, epoch, seq, line) VALUES (%s, %s, %s, %s, %s) "
            "ON CONFLICT DO NOTHING",
            [
                (number, bundle.origin, bundle.epoch, bundle.seq, bundle.message)
                for number, bundle in enumerate(bundles, first)
            ],
        )
        rows = [(*row, number) for number, bundle in enumerate(bundles, first) for row in rows_of(bundle.message)]
        self._add(self._driver.dialect.add_message, rows)
        self._fill_gaps(bundles)
        return first

    def _fill_gaps(self, bundles: Sequence[Message]) -> None:
        """Take these bundles out of the table of gaps: some may come late, as from a second archive."""
        if not self._ask("SELECT EXISTS (SELECT 1 FROM p2p_gaps)")[0][0]:
            return
        extents = dict[tuple[str, int], tuple[int, int]]()
        for bundle in bundles:
            first, last = extents.get((bundle.origin, bundle.epoch), (bundle.seq, bundle.seq))
            extents[bundle.origin, bundle.epoch] = min(first, bundle.seq), max(last, bundle.seq)
        for stream, (first, last) in extents.items():
            meeting = "FROM p2p_gaps WHERE origin = %s AND epoch = %s AND first <= %s AND last >= %s"
            found = self._ask(f"SELECT first, last {meeting}", *stream, last, first)
            if found:
                self._ask(f"DELETE {meeting}", *stream, last, first)
                self._add_gaps([Range(*stream, *gap) for gap in found])

    def _holes_before(self, bundles: Sequence[Message]) -> list[Range]:
        """Return the missing bundles directly before each of these stored ones.

        The log reports no gap if the peer has rejoined as a newcomer, so the stored sequence numbers have to show it.
        """
        places = {(bundle.origin, bundle.epoch, bundle.seq) for bundle in bundles}
        ends = [(origin, epoch, seq - 1) for origin, epoch, seq in sorted(places) if seq > 1]
        holes = [self._behind_last(Range(end[0], end[1], 0, end[2])) for end in ends if end not in places]
        return [hole for hole in holes if hole.size > 0]

    def _add_gaps(self, gaps: Sequence[Range]) -> int:
        """List the bundles of these gaps that are neither stored nor listed yet, and return their number."""
        listed = (
            "SELECT first, last FROM p2p_gaps WHERE origin = %s AND epoch = %s AND last >= %s AND first <= %s "
            "ORDER BY first"
        )
        add = "INSERT INTO p2p_gaps (origin, epoch, first, last) VALUES (%s, %s, %s, %s)"
        ranges, count = [gap if gap.first else self._behind_last(gap) for gap in gaps], 0
        for hole in self._lacking([each for each in ranges if each.size > 0]):
            for new in subtract(hole, self._ask(listed, *hole)):
                self._ask(add, *new)
                count += new.size
        return count

    def _behind_last(self, gap: Range) -> Range:
        there = "SELECT max(seq) FROM p2p_bundles WHERE origin = %s AND epoch = %s AND seq <= %s"
        return gap._replace(first=(self._ask(there, gap.origin, gap.epoch, gap.last)[0][0] or 0) + 1)

    def page(self, after: int, room: int, until: int | None = None) -> Page:
        """The bundles behind a number, as many as have room in so many bytes, but one at least.

        Args:
            until: the number of the last one that is wanted.
        """
        with self._reading():
            total = int(self._ask("SELECT last FROM p2p_archive")[0][0])
            end = self._end_of(after, room)
            until = end if until is None else min(until, end)
            wanted = "SELECT line FROM p2p_bundles WHERE number > %s AND number <= %s ORDER BY number LIMIT %s"
            lines = [bytes(line) for (line,) in self._ask(wanted, after, until, _SLICE)]
        return Page(lines, until if lines else max(after, total), total)

    def _end_of(self, after: int, room: int) -> int:
        """The number of the last bundle that has room in a page.

        It asks for the lengths alone: a database would load and send all lines before the first one is counted.
        """
        wanted = "SELECT number, length(line) FROM p2p_bundles WHERE number > %s ORDER BY number LIMIT %s"
        found = self._ask(wanted, after, _SLICE)
        count = _fitting([length for _, length in found], room)
        return int(found[max(1, count) - 1][0]) if found else after

    def part(self, ranges: Sequence[Range], room: int) -> tuple[list[bytes], int]:
        """The bundles of some ranges, as many as have room in so many bytes, but one at least; and how many of the
        ranges that are wholly.
        """
        lines = list[bytes]()
        among = "FROM p2p_bundles WHERE origin = %s AND epoch = %s AND seq >= %s AND seq <= %s ORDER BY seq LIMIT %s"
        with self._reading():
            for number, wanted in enumerate(ranges):
                lengths = [length for (length,) in self._ask(f"SELECT length(line) {among}", *wanted, _SLICE)]
                count = _fitting(lengths, room)
                if lengths and not lines:
                    count = max(1, count)
                room -= sum(lengths[:count])
                lines += [bytes(line) for (line,) in self._ask(f"SELECT line {among}", *wanted, count)]
                if count < len(lengths) or count == _SLICE:
                    return lines, number
        return lines, len(ranges)

    def held(self, behind: Place) -> list[Range]:
        """The next ranges of bundles that are here, in the order of origins, epochs and seqs; none: that is the end."""
        with self._reading():
            return [Range(*found) for found in self._ask(_HELD, *behind, HELD_BUNDLES, HELD_RANGES)]

    def lacking(self, ranges: Sequence[Range]) -> list[Range]:
        """What of these ranges is not here."""
        with self._reading():
            return self._lacking(ranges)

    def _lacking(self, ranges: Sequence[Range]) -> list[Range]:
        return [
            Range(origin, epoch, int(before) + 1, int(seq) - 1)
            for origin, epoch, first, last in ranges
            for before, seq in self._ask(_HOLES, first - 1, origin, epoch, first, last, last + 1)
        ]

    def close(self) -> None:
        """Close the connection; the next call makes another one."""
        connection, self._connection = self._connection, None
        if connection is not None:
            with contextlib.suppress(*self._driver.errors):
                connection.close()

    # --- connections and transactions

    def _reading(self) -> contextlib.AbstractContextManager[None]:
        return self._transaction(self._driver.dialect.read)

    def _writing(self) -> contextlib.AbstractContextManager[None]:
        return self._transaction(self._driver.dialect.write)

    @contextlib.contextmanager
    def _transaction(self, begin: Sequence[str]) -> Iterator[None]:
        """What is asked within it is done as a whole, or not at all."""
        try:
            if self._connection is not None and not self._driver.is_there():
                raise WrongDatabase(
                    f"{self.name} was moved away or replaced while it was open. Start the archive again."
                )
            with contextlib.ExitStack() as transaction:
                if not self._reuse_connection(transaction, begin):
                    self._connection = self._driver.connect()
                    self._migrate()
                    transaction.enter_context(self._whole(begin))
                yield
        except (DatabaseAway, WrongDatabase):
            self.close()
            raise
        except self._driver.errors as error:
            self.close()
            raise self._driver.explain(error) from error

    def _reuse_connection(self, transaction: contextlib.ExitStack, begin: Sequence[str]) -> bool:
        """Begin a transaction on the open connection. Return False if there is none, or the server has closed it.

        Servers and firewalls close idle connections. That is no outage, and nothing has been written yet.
        """
        if self._connection is None:
            return False
        try:
            transaction.enter_context(self._whole(begin))
        except self._driver.errors:
            if not self._driver.is_closed(self._connection):
                raise
            self.close()
            return False
        return True

    @contextlib.contextmanager
    def _whole(self, begin: Sequence[str]) -> Iterator[None]:
        try:
            for statement in begin:
                self._ask(statement)
            yield
        except BaseException:
            with contextlib.suppress(*self._driver.errors):
                self._ask("ROLLBACK")
            raise
        self._ask("COMMIT")

    def _migrate(self) -> None:
        """Make the tables, or make them those of today. A database that has them need not be writable."""
        steps = self._driver.dialect.steps
        with self._whole(self._driver.dialect.read):
            if self._version() == len(steps):
                return
        with self._whole(self._driver.dialect.write):
            version = self._version()
            for step in steps[version:]:
                for statement in step:
                    self._ask(statement)
            if version == 0:
                self._ask("INSERT INTO p2p_archive VALUES (%s, %s, 0)", len(steps), self.network)
            else:
                self._ask("UPDATE p2p_archive SET version = %s", len(steps))

    def _version(self) -> int:
        """How many of the steps were done. Raises WrongDatabase."""
        if not self._ask(self._driver.dialect.has_tables)[0][0]:
            return 0
        ((version, network),) = self._ask("SELECT version, network FROM p2p_archive")
        if network != self.network:
            raise WrongDatabase(f"{self.name} has the archive of the network {network}: give another database.")
        if version > len(self._driver.dialect.steps):
            raise WrongDatabase(f"{self.name} was made by a newer version of this program: upgrade this one.")
        return int(version)

    def _ask(self, statement: str, *values: object) -> list[Any]:
        found = self._connection.execute(self._written(statement), values)
        return list(found.fetchall()) if found.description else []

    def _add(self, statement: str, rows: Sequence[tuple[object, ...]]) -> None:
        if rows:
            self._connection.cursor().executemany(self._written(statement), rows)

    def _written(self, statement: str) -> str:
        """A statement as the driver wants it: psycopg writes a parameter %s, and sqlite3 writes it ?."""
        return statement.replace("%s", "?") if self._driver.dialect is SQLITE else statement


def _bundles_and_gaps(items: Sequence[Message | Gap]) -> tuple[list[Message], list[Range]]:
    gaps = [Range(gap.origin, gap.epoch, gap.first, gap.last) for gap in items if isinstance(gap, Gap)]
    return [item for item in items if isinstance(item, Message)], gaps


def _fitting(lengths: Sequence[int], room: int) -> int:
    """How many lines of these lengths have room together, from the first one on."""
    return sum(1 for end in accumulate(lengths) if end <= room)


def open_sqlite(path: str, network: str) -> Database:
    """An archive in a file, which is made when it is needed."""
    return Database(sqlite_driver(path), network)


def open_database(address: str, network: str) -> Database:
    """The archive at sqlite:///FILE or postgresql://...; nothing is connected yet. Raises WrongDatabase."""
    return Database(driver_of(address), network)
