"""Tests of an archive's SQLite database: schema, queries, transactions and errors."""

import errno
import re
import sqlite3
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from unittest import mock, skipUnless

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only
from twisted_p2p import Gap, Message
from twisted_p2p.core.wire import bundle_line
from twisted_p2p.nodes.archive import database, drivers
from twisted_p2p.nodes.archive.bundle_ranges import BundleRange
from twisted_p2p.nodes.archive.database import (
    ArchiveDatabase,
    CursorMismatch,
    DatabaseUnavailable,
    WrongDatabase,
    open_database,
    open_sqlite,
)
from twisted_p2p.nodes.archive.drivers import sqlite_driver
from twisted_p2p.nodes.codec.messages import MessageEncoder

ANN, BOB, US = "a" * 64, "b" * 64, "c" * 64


def bundle(seq: int, *values: Any, origin: str = ANN, topic: str = "", time: float = 5.0) -> Message:
    """Return a bundle with these messages, in the form that `Node.lines` returns."""
    encoder = MessageEncoder(1_000_000, 1_000_000)
    groups = encoder.groups([encoder.prepare(value, time, topic) for value in values])
    line = bundle_line(origin, 7, seq, "0" * 128, b"[" + b",".join(groups) + b"]")
    return Message(line, 0.0, origin, 7, seq, "", cursor=seq << 20)


class DatabaseTests(SynchronousTestCase):
    """An archive of the network p2p."""

    def setUp(self) -> None:
        self.path = self.mktemp()
        self.database = self.opened()

    def opened(self, network: str = "p2p") -> ArchiveDatabase:
        """Open the archive with a new connection, as another process would."""
        database = open_sqlite(self.path, network)
        self.addCleanup(database.close)
        return database

    def query(self, text: str, *values: object) -> list[Any]:
        """Run a query as an external SQLite client."""
        connection = sqlite3.connect(self.path)
        self.addCleanup(connection.close)
        return connection.execute(text, values).fetchall()

    def test_each_message_is_stored_as_one_row(self) -> None:
        self.database.write(US, [bundle(1, "one", {"two": [2, None]}, topic="news"), bundle(2, 3.5, time=6.0)], 9)
        wanted = "SELECT topic, origin, epoch, seq, place, time, value FROM p2p_messages ORDER BY bundle, place"
        self.assertEqual(
            self.query(wanted),
            [
                ("news", ANN, 7, 1, 0, 5.0, '"one"'),
                ("news", ANN, 7, 1, 1, 5.0, '{"two":[2,null]}'),
                ("", ANN, 7, 2, 0, 6.0, "3.5"),
            ],
        )
        self.assertEqual(self.query("SELECT place FROM p2p_messages WHERE json_extract(value, '$.two[0]') = 2"), [(1,)])

    def test_queries_by_topic_origin_and_time_use_an_index(self) -> None:
        self.database.write(US, [bundle(1, "one")], 9)
        for where in ("topic = ? AND time > 3", "origin = ? AND time > 3", "time > ?"):
            plan = self.query(f"EXPLAIN QUERY PLAN SELECT value FROM p2p_messages WHERE {where}", "x")
            self.assertIn("USING INDEX p2p_messages_", str(plan))

    def test_cursor_is_stored_per_peer_and_defaults_to_zero(self) -> None:
        self.assertEqual(self.database.cursor_of(US), 0)
        self.database.write(US, [bundle(1, "one")], 77)
        self.assertEqual((self.opened().cursor_of(US), self.opened().cursor_of(BOB)), (77, 0))

    def test_write_with_a_mismatched_cursor_is_refused(self) -> None:
        """Repeating the latest write is allowed."""
        self.database.write(US, [bundle(1, "one")], 10, since=0)
        self.database.write(US, [bundle(2, "two")], 20, since=10)
        self.database.write(US, [bundle(2, "two")], 20, since=10)
        for since in (0, 10, 30):
            with self.assertRaises(CursorMismatch):
                self.database.write(US, [bundle(4, "four")], 40, since=since)
        self.assertEqual(self.query("SELECT value FROM p2p_messages"), [('"one"',), ('"two"',)])

    def test_locked_database_reports_the_lock_and_stays_readable(self) -> None:
        self.patch(drivers, "DATABASE_TIMEOUT", 0.01)
        self.database.write(US, [bundle(1, "one")], 1)
        other = sqlite3.connect(self.path, isolation_level=None)
        self.addCleanup(other.close)
        other.execute("BEGIN IMMEDIATE")
        waiting = self.opened()
        self.assertEqual(waiting.page(0, 1).total, 1)
        with self.assertRaisesRegex(DatabaseUnavailable, "another program is writing to it"):
            waiting.write(US, [bundle(2, "two")], 2)
        other.execute("COMMIT")
        waiting.write(US, [bundle(2, "two")], 2)

    def test_read_only_database_still_serves_pages(self) -> None:
        """A database can become read-only after a failover."""
        self.database.write(US, [bundle(1, "one")], 1)
        driver = sqlite_driver(self.path)

        def connect() -> sqlite3.Connection:
            connection: sqlite3.Connection = driver.connect()
            connection.execute("PRAGMA query_only = ON")
            return connection

        standby = ArchiveDatabase(attrs.evolve(driver, connect=connect), "p2p")
        self.addCleanup(standby.close)
        self.assertEqual(standby.page(0, 1).total, 1)
        with self.assertRaisesRegex(DatabaseUnavailable, "readonly"):
            standby.write(US, [bundle(2, "two")], 2)

    def test_failed_write_stores_neither_messages_nor_cursor(self) -> None:
        self.database.write(US, [bundle(1, "one")], 1)
        self.query("DROP TABLE p2p_gaps")
        with self.assertRaises(DatabaseUnavailable):
            self.database.write(US, [bundle(2, "two"), Gap(BOB, 7, 3, 4, 5)], 2)
        self.assertEqual(self.query("SELECT value FROM p2p_messages"), [('"one"',)])
        self.assertEqual((self.database.cursor_of(US), self.database.page(0, 1000).total), (1, 1))

    def test_duplicate_bundles_are_stored_once(self) -> None:
        first = [bundle(1, "one"), bundle(2, "two", "three")]
        self.database.write(US, first, 1)
        self.database.write(BOB, [*first, bundle(3, "four")], 1)
        values = self.query("SELECT value FROM p2p_messages ORDER BY bundle, place")
        self.assertEqual(values, [('"one"',), ('"two"',), ('"three"',), ('"four"',)])

    def test_pages_are_bounded_and_return_the_exact_signed_lines(self) -> None:
        """Unused bundle numbers are skipped."""
        bundles = [bundle(seq, "x" * 100, "\0", 10**40) for seq in range(1, 6)]
        self.database.write(US, bundles[:3], 1)
        self.database.write(US, bundles[:3], 1)
        self.database.write(US, bundles[3:], 1)
        size, after, lines = len(bundles[0].message), 0, list[bytes]()
        while (page := self.database.page(after, 2 * size)).lines:
            self.assertLessEqual(len(page.lines), 2)
            self.assertEqual(self.database.page(after, 2 * size, until=page.last), page)
            after, lines = page.last, lines + page.lines
        self.assertEqual(lines, [each.message for each in bundles])
        self.assertEqual((page.last, page.total), (8, 8))
        for until in (None, 8, 2**62):
            self.assertEqual(len(self.database.page(0, 1, until).lines), 1)

    def test_sheet_view_shows_names_and_times_and_escapes_formulas(self) -> None:
        self.database.store_metadata({ANN: {"nick": "Ann"}, BOB: {"nick": "=HYPERLINK(1)", "roles": "miner"}, US: {}})
        self.database.store_metadata({ANN: {"nick": "Ann \0Lee"}})
        self.database.write(US, [bundle(1, 'He said "hi"', -3, {"a": "=1"}, topic="news", time=1.5)], 9)
        self.database.write(US, [bundle(1, "=1+1", None, origin=BOB, topic="@x"), bundle(1, "", origin=US)], 10)
        self.assertEqual(
            self.query("SELECT time, name, topic, message FROM p2p_sheet ORDER BY bundle, place"),
            [
                ("1970-01-01 00:00:01.500", "Ann Lee", "news", 'He said "hi"'),
                ("1970-01-01 00:00:01.500", "Ann Lee", "news", "-3"),
                ("1970-01-01 00:00:01.500", "Ann Lee", "news", '{"a":"=1"}'),
                ("1970-01-01 00:00:05.000", "'=HYPERLINK(1)", "'@x", "'=1+1"),
                ("1970-01-01 00:00:05.000", "'=HYPERLINK(1)", "'@x", "null"),
                ("1970-01-01 00:00:05.000", "cccccccc", "", ""),
            ],
        )
        self.assertEqual(
            self.query("SELECT nick, json_extract(about, '$.roles') FROM p2p_peers WHERE peer = ?", BOB),
            [("=HYPERLINK(1)", "miner")],
        )

    def test_bytes_are_marked_and_shown_by_their_length(self) -> None:
        self.database.write(US, [bundle(1, b"\xfb", "+w==", b"")], 9)
        rows = self.query("SELECT value, is_binary FROM p2p_messages ORDER BY place")
        self.assertEqual(rows, [('"+w=="', 1), ('"+w=="', 0), ('""', 1)])
        shown = self.query("SELECT message FROM p2p_sheet ORDER BY place")
        self.assertEqual(shown, [("<binary, 1 bytes>",), ("'+w==",), ("<binary, 0 bytes>",)])

    def test_sqlite_queries_in_the_manual_return_the_expected_rows(self) -> None:
        self.database.store_metadata({ANN: {"nick": "Ann"}})
        self.database.write(US, [bundle(1, {"price": 99}, {"price": 101}, topic="orders")], 9)
        manual = (Path(__file__).parents[3] / "docs" / "guides/archive.md").read_text(encoding="utf-8")
        [query] = re.findall(r"-- SQLite\n(.*?)```", manual, re.DOTALL)
        self.assertEqual(self.query(query), [("Ann", 101)])
        [sheet] = re.findall(r'query="(.*)"', manual)
        rows = [("1970-01-01 00:00:05.000", "Ann", f'{{"price":{price}}}') for price in (99, 101)]
        self.assertEqual(self.query(sheet), rows)

    def test_stored_and_missing_ranges_are_listed_and_fetched_by_stream(self) -> None:
        self.patch(database, "MAX_INVENTORY_RANGES", 2)
        self.patch(database, "MAX_INVENTORY_BUNDLES", 3)
        stored = [bundle(seq, seq, origin=origin) for origin in (BOB, ANN) for seq in (1, 2, 4, 7, 8, 9, 10)]
        self.database.add(stored)
        held, behind = list[BundleRange](), ("", 0, 0)
        while found := self.database.inventory(behind):
            held += found
            behind = found[-1].origin, found[-1].epoch, found[-1].last
        places = [(each.origin, each.epoch, seq) for each in held for seq in range(each.first, each.last + 1)]
        self.assertEqual(places, sorted((each.origin, each.epoch, each.seq) for each in stored))
        wanted = [BundleRange(ANN, 7, 2, 8), BundleRange(ANN, 8, 1, 1), BundleRange(BOB, 7, 9, 12)]
        lacking = [
            BundleRange(ANN, 7, 3, 3),
            BundleRange(ANN, 7, 5, 6),
            BundleRange(ANN, 8, 1, 1),
            BundleRange(BOB, 7, 11, 12),
        ]
        self.assertEqual(self.database.lacking(wanted), lacking)
        lines = [each.message for each in sorted(stored[7:], key=lambda each: each.seq) if 2 <= each.seq <= 8]
        lines += [each.message for each in stored[5:7]]
        self.assertEqual(self.database.part(wanted, 10**6), (lines, 3))
        for max_bytes, count, done in ((1, 1, 0), (len(lines[0]) * 3, 3, 0), (len(lines[0]) * 5 + 9, 5, 2)):
            self.assertEqual(self.database.part(wanted, max_bytes), (lines[:count], done))

    def test_gap_written_twice_is_listed_once(self) -> None:
        """A write is repeated if the acknowledgement of its commit was lost."""
        self.database.write(US, [Gap(ANN, 7, 3, 4, 5)], 1)
        self.database.write(US, [Gap(ANN, 7, 3, 4, 5)], 1)
        self.assertEqual(self.query("SELECT origin, epoch, first, last FROM p2p_gaps"), [(ANN, 7, 3, 4)])

    def test_shared_database_lists_only_bundles_that_both_archives_lack(self) -> None:
        self.assertEqual(self.database.write(US, [bundle(1, "one"), Gap(ANN, 7, 2, 9, 1), Gap(BOB, 7, 2, 9, 1)], 1), 16)
        found = "SELECT first, last FROM p2p_gaps WHERE origin = ? ORDER BY first"
        self.assertEqual(self.database.write(BOB, [bundle(seq, seq) for seq in (1, 2, 4, 5, 12)], 1), 2)
        self.assertEqual(self.query(found, ANN), [(3, 3), (6, 9), (10, 11)])
        self.assertEqual(self.database.write(US, [Gap(ANN, 7, 4, 5, 2), Gap(ANN, 7, 11, 13, 3)], 2), 1)
        self.assertEqual(self.query(found, ANN), [(3, 3), (6, 9), (10, 11), (13, 13)])
        self.assertEqual(self.query(found, BOB), [(2, 9)])

    def test_database_of_another_network_is_refused(self) -> None:
        self.database.cursor_of(US)
        with self.assertRaisesRegex(WrongDatabase, "contains the archive of the network p2p"):
            self.opened("shop").cursor_of(US)

    def test_database_of_a_newer_version_is_refused(self) -> None:
        self.database.cursor_of(US)
        connection = sqlite3.connect(self.path)
        connection.execute("UPDATE p2p_archive SET version = 1000")
        connection.commit()
        connection.close()
        with self.assertRaisesRegex(WrongDatabase, "newer version"):
            self.opened().cursor_of(US)

    @posix_only("Windows does not rename what SQLite has open")
    def test_connection_that_the_server_closed_while_idle_is_replaced_without_an_outage(self) -> None:
        driver = attrs.evolve(sqlite_driver(self.path), is_closed=lambda connection: True)
        reconnecting = ArchiveDatabase(driver, "p2p")
        self.addCleanup(reconnecting.close)
        for each in (reconnecting, self.database):
            each.is_new()
            each._connection.close()
        self.assertEqual(reconnecting.add([bundle(1, "one")]), 1)
        self.assertRaises(DatabaseUnavailable, self.database.is_new)

    def test_file_system_without_shared_memory_is_named_but_lack_of_memory_is_not(self) -> None:
        with mock.patch("mmap.mmap", side_effect=OSError(errno.ENODEV, "No such device")):
            self.assertRaisesRegex(WrongDatabase, "without shared memory", sqlite_driver(self.path).connect)
        with mock.patch("mmap.mmap", side_effect=OSError(errno.ENOMEM, "Out of memory")):
            sqlite_driver(self.path).connect().close()

    def test_unavailable_database_is_retried_at_the_next_call(self) -> None:
        folder = Path(self.mktemp())
        database = open_sqlite(str(folder / "archive"), "p2p")
        self.addCleanup(database.close)
        with self.assertRaisesRegex(DatabaseUnavailable, re.escape(f"folder {folder} does not exist")):
            database.cursor_of(US)
        folder.mkdir()
        self.assertEqual(database.cursor_of(US), 0)

    def test_foreign_or_damaged_file_is_refused_and_left_unchanged(self) -> None:
        self.database.write(US, [bundle(seq, "x" * 3_000) for seq in range(1, 30)], 1)
        self.database.close()
        whole = Path(self.path).read_bytes()
        for text, data in (("not an SQLite database", b"my diary" * 100), ("damaged", whole[:8_192] + bytes(80_000))):
            Path(self.path).write_bytes(data)
            with self.assertRaisesRegex(WrongDatabase, text):
                self.opened().write(US, [bundle(30, "y")], 2)
            self.assertEqual(Path(self.path).read_bytes(), data)

    @posix_only("Windows does not rename what SQLite has open")
    def test_write_fails_after_the_file_is_moved_or_replaced(self) -> None:
        for is_replaced in (False, True):
            self.path = self.mktemp()
            database = self.opened()
            database.write(US, [bundle(1, "one")], 1)
            old = Path(self.path).rename(f"{self.path}.old")
            if is_replaced:
                Path(self.path).write_bytes(old.read_bytes())
            with self.assertRaisesRegex(WrongDatabase, "was moved away or replaced"):
                database.write(US, [bundle(2, "two")], 2)

    @skipUnless(find_spec("psycopg"), "psycopg is not installed; it is part of the dev extra.")
    def test_invalid_postgresql_url_is_refused_without_showing_the_password(self) -> None:
        """No connection is attempted."""
        for address in (
            "postgresql://ann:se cret@db/shop",
            "postgresql://ann:se@cret@db/shop",
            "postgresql://ann:secret@db/shop?hots=x",
            "postgresql://ann:secret@db:port/shop",
        ):
            error = self.assertRaises(WrongDatabase, open_database, address, "p2p")
            self.assertRegex(str(error), "^The PostgreSQL URL is invalid: ")
            self.assertNotIn("cret", str(error))
        for address in ("postgres://ann:x@db:5433/shop", "PostgreSQL://db:5433/shop"):
            self.assertEqual(open_database(address, "p2p").name, "postgresql://db:5433/shop")

    def test_invalid_url_is_refused_with_the_expected_form(self) -> None:
        for address in ("mysql://x/y", "sqlite://", "sqlite:///", "archive.db"):
            with self.assertRaisesRegex(WrongDatabase, "sqlite:///FILE"):
                open_database(address, "p2p")
        folder = Path(self.mktemp()).absolute()
        folder.mkdir()
        with self.assertRaisesRegex(WrongDatabase, f"{folder.name} is a folder"):
            open_database(f"sqlite:///{folder.as_posix()}", "p2p")
        self.assertEqual(Path(open_database(f"sqlite:///{folder.as_posix()}/a%20b", "p2p").name), folder / "a b")
