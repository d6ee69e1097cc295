"""Tests that the archive writer stores each message once and in order, despite failures."""

import contextlib
import itertools
import sqlite3
from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.defer import Deferred, execute, fail
from twisted.logger import LogEvent, formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import LAN, LogError
from twisted_p2p.core import wire
from twisted_p2p.nodes.archive.database import ArchiveDatabase, DatabaseUnavailable, open_sqlite
from twisted_p2p.nodes.archive.drivers import sqlite_driver
from twisted_p2p.nodes.archive.writer import MAX_RETRY_DELAY, ArchiveWriter
from twisted_p2p.testing import MemoryNetwork


class WriterTests(SynchronousTestCase):
    """Ann broadcasts, and the archive follows Bob's log."""

    def setUp(self) -> None:
        self.network = MemoryNetwork(config=attrs.evolve(LAN, retention_age=400.0))
        self.ann, self.bob = self.network.node(), self.network.node()
        self.network.settle()
        self.path = self.mktemp()
        self.is_unavailable = False
        self.ends: list[str] = []
        self.logged: list[str] = []
        globalLogPublisher.addObserver(self.note)
        self.addCleanup(globalLogPublisher.removeObserver, self.note)
        self.writer = self.begin()

    def note(self, event: LogEvent) -> None:
        self.logged.append(formatEvent(event))

    def call(self, function: Callable[[], Any]) -> Deferred[Any]:
        return fail(DatabaseUnavailable("Connection refused.")) if self.is_unavailable else execute(function)

    def begin(self, network: str = "p2p") -> ArchiveWriter:
        """Start a new writer on the same log, as after a restart of the process."""
        database = open_sqlite(self.path, network)
        self.addCleanup(database.close)
        writer = ArchiveWriter(self.bob, database, self.network.world, self.call, self.ends.append)
        writer.start()
        self.addCleanup(writer.stop)
        return writer

    def send(self, *values: str) -> None:
        for value in values:
            self.ann.broadcast(value)
            self.network.advance(0.1)

    def archived(self) -> list[str]:
        connection = sqlite3.connect(self.path)
        self.addCleanup(connection.close)
        found = connection.execute("SELECT value FROM p2p_messages ORDER BY bundle, place")
        return [value.strip('"') for (value,) in found]

    def test_remote_and_own_broadcasts_are_archived(self) -> None:
        self.send("one", "two")
        self.bob.broadcast("three")
        self.network.advance(1)
        self.assertEqual(self.archived(), ["one", "two", "three"])

    def test_stream_is_pending_while_the_peer_waits_for_announced_bundles(self) -> None:
        self.send("one")
        self.network.advance(1)
        core, stream = self.bob.shell.core, self.ann.shell.core.eager_push.own
        self.assertEqual(self.writer.progress_of(stream)[:2], (1, False))
        self.network.freeze(self.ann)
        link, announcement = core.overlay.active[self.ann.peer], wire.encode(wire.Frontier([(*stream, 3)]))
        self.network._peers[self.bob].do(lambda now: core.lines_received(link.id, [announcement], now))
        self.assertEqual(self.writer.progress_of(stream)[:2], (1, True))

    def test_backlog_that_is_older_than_the_age_limit_is_archived(self) -> None:
        self.network.partition([self.ann], [self.bob])
        self.send("one", "two", "three")
        self.network.advance(600)
        self.network.heal()
        self.network.advance(60)
        self.assertEqual(self.archived(), ["one", "two", "three"])

    def test_restarted_writer_resumes_after_the_last_archived_message(self) -> None:
        self.send("one")
        self.writer.stop()
        self.send("two", "three")
        self.assertEqual(self.archived(), ["one"])
        self.begin()
        self.network.advance(1)
        self.assertEqual(self.archived(), ["one", "two", "three"])

    def test_writer_that_starts_before_its_node_waits_for_the_log(self) -> None:
        self.send("one")
        self.writer.stop()
        self.network.kill(self.bob)
        self.bob = self.network.restart(self.bob, start=False)
        writer = self.begin()
        self.network.advance(1)
        self.assertTrue(writer.is_withheld())
        self.bob.startService()
        self.network.advance(3)
        self.send("two")
        self.assertEqual((self.archived(), self.ends), (["one", "two"], []))

    def test_restarted_writer_reports_only_the_unarchived_bundles_as_waiting(self) -> None:
        self.send("one", "two")
        self.writer.stop()
        writer = self.begin()
        self.network.advance(1)
        self.assertEqual(writer.waiting, 0)

    def test_log_buffers_messages_during_a_database_outage(self) -> None:
        """The outage and the recovery are each logged once."""
        self.send("one")
        self.is_unavailable = True
        self.send("two", "three")
        self.network.advance(120)
        self.assertEqual(self.archived(), ["one"])
        lines = [text for text in self.logged if "is unavailable: Connection refused. Retrying" in text]
        self.assertEqual(len(lines), 1, lines)
        self.assertIn("(bundles so far: 1)", lines[0])
        self.assertNotIn("dropping messages", " ".join(self.logged))
        self.is_unavailable = False
        self.network.advance(31)
        self.assertEqual(self.archived(), ["one", "two", "three"])
        self.assertIn("The archive's database is available again.", self.logged)

    def test_unavailable_database_is_retried_with_a_bounded_exponential_backoff(self) -> None:
        self.network.advance(1)
        times = list[float]()
        self.writer.call = lambda function: (times.append(self.network.world.seconds()), self.call(function))[1]
        self.is_unavailable = True
        self.send("one")
        self.network.advance(62)
        delays = [round(later - earlier) for earlier, later in itertools.pairwise(times)]
        self.assertEqual(delays, [1, 2, 4, 8, 16, MAX_RETRY_DELAY])

    def test_unexpected_error_stops_the_archive_instead_of_leaving_it_idle(self) -> None:
        self.network.advance(1)
        self.writer.call = lambda function: fail(ZeroDivisionError())
        self.send("one")
        self.assertEqual((len(self.flushLoggedErrors(ZeroDivisionError)), len(self.ends)), (1, 1))

    def test_writer_waits_while_a_full_disk_keeps_the_log_from_being_indexed(self) -> None:
        def history(*_: object) -> None:
            raise LogError("The disk is full.")

        self.writer.stop()
        full_disk = self.patch(type(self.bob.shell.core.log), "history", history)
        self.begin()
        self.send("one")
        self.network.advance(10)
        full_disk.restore()
        self.network.advance(2)
        self.assertEqual((self.archived(), self.ends), (["one"], []))

    def test_peer_table_follows_nicknames_and_retains_departed_peers(self) -> None:

        def names() -> dict[str, str | None]:
            with contextlib.closing(sqlite3.connect(self.path)) as database:
                return dict(database.execute("SELECT peer, nick FROM p2p_peers"))

        self.ann.set_about({"nick": "Ann"})
        self.network.advance(20)
        self.assertEqual(names(), {self.ann.peer: "Ann", self.bob.peer: None})
        self.is_unavailable = True
        self.ann.set_about({"nick": "Anna"})
        self.network.advance(20)
        self.is_unavailable = False
        self.network.advance(11)
        self.assertEqual(names()[self.ann.peer], "Anna")
        self.network.result(self.ann.stopService())
        self.network.advance(20)
        self.assertEqual(names()[self.ann.peer], "Anna")

    def test_full_database_is_reported_and_catches_up_once_there_is_space(self) -> None:
        self.send("one")
        driver = sqlite_driver(self.path)
        room = [0]

        def connect() -> sqlite3.Connection:
            connection: sqlite3.Connection = driver.connect()
            [(pages,)] = connection.execute("PRAGMA page_count")
            connection.execute(f"PRAGMA max_page_count = {pages + room[0]}")
            return connection

        self.writer.database.close()
        self.writer.database = ArchiveDatabase(attrs.evolve(driver, connect=connect), "p2p")
        self.addCleanup(self.writer.database.close)
        self.send("x" * 50_000, "two")
        self.network.advance(60)
        self.assertEqual(self.archived(), ["one"])
        self.assertIn("full", self.writer.outage_reason)
        room[0] = 1_000
        self.network.advance(31)
        self.assertEqual(self.archived(), ["one", "x" * 50_000, "two"])

    def test_hanging_database_is_reported_and_resumes_without_loss(self) -> None:
        self.send("one")
        frozen: list[tuple[Callable[[], Any], Deferred[Any]]] = []

        def call(function: Callable[[], Any]) -> Deferred[Any]:
            frozen.append((function, Deferred()))
            return frozen[-1][1]

        self.writer.call = call
        self.send("two", "three")
        self.network.advance(5)
        self.assertEqual(self.writer.outage_reason, "")
        self.network.advance(300)
        self.assertEqual(len([text for text in self.logged if "is unavailable: it does not respond." in text]), 1)
        self.assertEqual((self.writer.outage_reason, self.writer.waiting), ("it does not respond", 2))
        self.writer.call = self.call
        [(function, called)] = frozen
        called.callback(function())
        self.network.advance(1)
        self.assertEqual(self.archived(), ["one", "two", "three"])
        self.assertEqual((self.writer.outage_reason, self.writer.waiting), ("", 0))

    def test_jump_of_the_log_does_not_count_as_backlog(self) -> None:
        """After a restore or an upgrade, millions of entry numbers are unused."""
        self.send("one")
        self.network.advance(1)
        log = self.bob.shell.core.log
        self.patch(log, "jumps", [(log.last, log.last + 17_000_000)])
        self.patch(log, "last", log.last + 17_000_002)
        self.assertEqual(self.writer.waiting, 2)

    def test_messages_are_archived_again_after_a_backup_is_restored(self) -> None:
        """This holds whether the writer is busy, idle or stopped during the restore."""
        self.send("one")
        backup = sqlite3.connect(self.mktemp())
        self.addCleanup(backup.close)
        with contextlib.closing(sqlite3.connect(self.path)) as database:
            database.backup(backup)
        self.send("two", "three")
        for number in range(2):
            with contextlib.closing(sqlite3.connect(self.path)) as database:
                backup.backup(database)
            self.assertEqual(self.archived(), ["one"])
            self.send(f"later {number}")
            self.network.advance(2)
            self.assertEqual(self.archived(), ["one", "two", "three", *(f"later {n}" for n in range(number + 1))])
        with contextlib.closing(sqlite3.connect(self.path)) as database:
            backup.backup(database)
        self.network.advance(40)
        self.assertEqual(self.archived(), ["one", "two", "three", "later 0", "later 1"])
        self.assertEqual(len([text for text in self.logged if "has reverted to an older state" in text]), 3)
        self.writer.stop()
        with contextlib.closing(sqlite3.connect(self.path)) as database:
            backup.backup(database)
        self.begin()
        self.network.advance(1)
        self.assertEqual(self.archived(), ["one", "two", "three", "later 0", "later 1"])

    def test_messages_dropped_during_an_outage_are_logged_and_listed_as_a_gap(self) -> None:
        self.send("one")
        self.is_unavailable = True
        self.send("two", "three", "four")
        self.network.advance(500)
        self.send("five")
        self.network.advance(60)
        lines = [text for text in self.logged if "dropping messages that are not archived yet" in text]
        self.assertEqual(len(lines), 1)
        self.is_unavailable = False
        self.network.advance(31)
        self.assertEqual(self.archived(), ["one", "two", "five"])
        connection = sqlite3.connect(self.path)
        self.addCleanup(connection.close)
        gaps = connection.execute("SELECT origin, first, last FROM p2p_gaps").fetchall()
        self.assertEqual(gaps, [(self.ann.peer, 3, 4)])
        self.assertIn("2 bundles are no longer available", " ".join(self.logged))

    def test_messages_dropped_before_the_first_connection_are_listed_as_a_gap(self) -> None:
        self.writer.stop()
        self.path, self.is_unavailable = self.mktemp(), True
        self.begin()
        self.send("one", "two")
        self.network.advance(500)
        self.send("three")
        self.network.advance(60)
        self.assertEqual(
            len([text for text in self.logged if "dropping messages that are not archived yet" in text]), 1
        )
        self.is_unavailable = False
        self.network.advance(31)
        self.assertEqual(self.archived(), ["three"])
        connection = sqlite3.connect(self.path)
        self.addCleanup(connection.close)
        self.assertEqual(connection.execute("SELECT last - first + 1 FROM p2p_gaps").fetchall(), [(2,)])

    def test_database_of_another_network_stops_the_writer_with_the_reason(self) -> None:
        self.network.advance(1)
        self.begin("shop")
        self.network.advance(1)
        self.assertEqual(len(self.ends), 1)
        self.assertIn("contains the archive of the network p2p", self.ends[0])
