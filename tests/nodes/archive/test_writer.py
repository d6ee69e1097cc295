"""An archive follows a node: each message once, in order, whatever fails."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.defer import Deferred, execute, fail
from twisted.logger import LogEvent, formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import LAN
from twisted_p2p.nodes.archive.database import Database, DatabaseAway, open_sqlite
from twisted_p2p.nodes.archive.drivers import sqlite_driver
from twisted_p2p.nodes.archive.writer import Writer
from twisted_p2p.testing import MemoryNetwork


class WriterTests(SynchronousTestCase):
    """Ann talks, and the archive follows bob."""

    def setUp(self) -> None:
        self.network = MemoryNetwork(config=attrs.evolve(LAN, retention_age=400.0))
        self.ann, self.bob = self.network.node(), self.network.node()
        self.network.settle()
        self.path = self.mktemp()
        self.is_away = False
        self.ends: list[str] = []
        self.logged: list[str] = []
        globalLogPublisher.addObserver(self.note)
        self.addCleanup(globalLogPublisher.removeObserver, self.note)
        self.writer = self.begin()

    def note(self, event: LogEvent) -> None:
        self.logged.append(formatEvent(event))

    def call(self, function: Callable[[], Any]) -> Deferred[Any]:
        return fail(DatabaseAway("Nobody is there.")) if self.is_away else execute(function)

    def begin(self, network: str = "p2p") -> Writer:
        """Another life of the archive's process, on the same log."""
        database = open_sqlite(self.path, network)
        self.addCleanup(database.close)
        writer = Writer(self.bob, database, self.network.world, self.call, self.ends.append)
        writer.start()
        self.addCleanup(writer.stop)
        return writer

    def say(self, *values: str) -> None:
        for value in values:
            self.ann.broadcast(value)
            self.network.advance(0.1)

    def archived(self) -> list[str]:
        connection = sqlite3.connect(self.path)
        self.addCleanup(connection.close)
        found = connection.execute("SELECT value FROM p2p_messages ORDER BY bundle, place")
        return [value.strip('"') for (value,) in found]

    def test_all(self) -> None:
        """All that is broadcast is archived, what this peer itself says, too."""
        self.say("one", "two")
        self.bob.broadcast("three")
        self.network.advance(1)
        self.assertEqual(self.archived(), ["one", "two", "three"])

    def test_goes_on(self) -> None:
        """An archive that was stopped goes on behind the last message that is there."""
        self.say("one")
        self.writer.stop()
        self.say("two", "three")
        self.assertEqual(self.archived(), ["one"])
        self.begin()
        self.network.advance(1)
        self.assertEqual(self.archived(), ["one", "two", "three"])

    def test_away(self) -> None:
        """While the database is away the log keeps what comes; it is told once, and again when it is back."""
        self.say("one")
        self.is_away = True
        self.say("two", "three")
        self.network.advance(120)
        self.assertEqual(self.archived(), ["one"])
        told = [text for text in self.logged if "can't be used: Nobody is there. It" in text]
        self.assertEqual(len(told), 1, told)
        self.assertIn("(bundles so far: 1)", told[0])
        self.is_away = False
        self.network.advance(31)
        self.assertEqual(self.archived(), ["one", "two", "three"])
        self.assertIn("The archive's database can be used again.", self.logged)

    def test_peers(self) -> None:
        """The archive knows what everybody is called, also who has left, and follows changes."""

        def names() -> dict[str, str | None]:
            with contextlib.closing(sqlite3.connect(self.path)) as database:
                return dict(database.execute("SELECT peer, nick FROM p2p_peers"))

        self.ann.set_about({"nick": "Ann"})
        self.network.advance(20)
        self.assertEqual(names(), {self.ann.peer: "Ann", self.bob.peer: None})
        self.is_away = True
        self.ann.set_about({"nick": "Anna"})
        self.network.advance(20)
        self.is_away = False
        self.network.advance(11)
        self.assertEqual(names()[self.ann.peer], "Anna")
        self.network.result(self.ann.stopService())
        self.network.advance(20)
        self.assertEqual(names()[self.ann.peer], "Anna")

    def test_full(self) -> None:
        """A database without room is told. Once there is some again each message is there, once and in order."""
        self.say("one")
        driver = sqlite_driver(self.path)
        room = [0]

        def connect() -> sqlite3.Connection:
            connection: sqlite3.Connection = driver.connect()
            [(pages,)] = connection.execute("PRAGMA page_count")
            connection.execute(f"PRAGMA max_page_count = {pages + room[0]}")
            return connection

        self.writer.database.close()
        self.writer.database = Database(attrs.evolve(driver, connect=connect), "p2p")
        self.addCleanup(self.writer.database.close)
        self.say("x" * 50_000, "two")
        self.network.advance(60)
        self.assertEqual(self.archived(), ["one"])
        self.assertIn("full", self.writer.away)
        room[0] = 1_000
        self.network.advance(31)
        self.assertEqual(self.archived(), ["one", "x" * 50_000, "two"])

    def test_stands_still(self) -> None:
        """A database that takes a call, and neither does it nor refuses, is told as well, and goes on where it was."""
        self.say("one")
        frozen: list[tuple[Callable[[], Any], Deferred[Any]]] = []

        def call(function: Callable[[], Any]) -> Deferred[Any]:
            frozen.append((function, Deferred()))
            return frozen[-1][1]

        self.writer.call = call
        self.say("two", "three")
        self.network.advance(5)
        self.assertEqual(self.writer.away, "")
        self.network.advance(300)
        self.assertEqual(len([text for text in self.logged if "can't be used: it does not answer." in text]), 1)
        self.assertEqual((self.writer.away, self.writer.waiting), ("it does not answer", 2))
        self.writer.call = self.call
        [(function, called)] = frozen
        called.callback(function())
        self.network.advance(1)
        self.assertEqual(self.archived(), ["one", "two", "three"])
        self.assertEqual((self.writer.away, self.writer.waiting), ("", 0))

    def test_jump_of_the_log_does_not_count_as_backlog(self) -> None:
        """After a restore or an upgrade, millions of entry numbers are unused."""
        self.say("one")
        self.network.advance(1)
        log = self.bob.shell.core.log
        self.patch(log, "jumps", [(log.last, log.last + 17_000_000)])
        self.patch(log, "last", log.last + 17_000_002)
        self.assertEqual(self.writer.waiting, 2)

    def test_backup_put_back(self) -> None:
        """What came since a backup was made is added again when that is put back, once, while the archive runs, also if
        nobody says anything, and while it does not."""
        self.say("one")
        backup = sqlite3.connect(self.mktemp())
        self.addCleanup(backup.close)
        with contextlib.closing(sqlite3.connect(self.path)) as database:
            database.backup(backup)
        self.say("two", "three")
        for number in range(2):
            with contextlib.closing(sqlite3.connect(self.path)) as database:
                backup.backup(database)
            self.assertEqual(self.archived(), ["one"])
            self.say(f"later {number}")
            self.network.advance(2)
            self.assertEqual(self.archived(), ["one", "two", "three", *(f"later {n}" for n in range(number + 1))])
        with contextlib.closing(sqlite3.connect(self.path)) as database:
            backup.backup(database)
        self.network.advance(40)
        self.assertEqual(self.archived(), ["one", "two", "three", "later 0", "later 1"])
        self.assertEqual(len([text for text in self.logged if "is an older copy" in text]), 3)
        self.writer.stop()
        with contextlib.closing(sqlite3.connect(self.path)) as database:
            backup.backup(database)
        self.begin()
        self.network.advance(1)
        self.assertEqual(self.archived(), ["one", "two", "three", "later 0", "later 1"])

    def test_dropped(self) -> None:
        """When the log drops what is not archived yet, that is told at once, and is a gap in the archive."""
        self.say("one")
        self.is_away = True
        self.say("two", "three", "four")
        self.network.advance(500)
        self.say("five")
        self.network.advance(60)
        told = [text for text in self.logged if "drops messages that are not archived yet" in text]
        self.assertEqual(len(told), 1)
        self.is_away = False
        self.network.advance(31)
        self.assertEqual(self.archived(), ["one", "two", "five"])
        connection = sqlite3.connect(self.path)
        self.addCleanup(connection.close)
        gaps = connection.execute("SELECT origin, first, last FROM p2p_gaps").fetchall()
        self.assertEqual(gaps, [(self.ann.peer, 3, 4)])

    def test_away_at_first(self) -> None:
        """So it is where the database was away from the archive's first start on."""
        self.writer.stop()
        self.path, self.is_away = self.mktemp(), True
        self.begin()
        self.say("one", "two")
        self.network.advance(500)
        self.say("three")
        self.network.advance(60)
        self.assertEqual(len([text for text in self.logged if "drops messages that are not archived yet" in text]), 1)
        self.is_away = False
        self.network.advance(31)
        self.assertEqual(self.archived(), ["three"])
        connection = sqlite3.connect(self.path)
        self.addCleanup(connection.close)
        self.assertEqual(connection.execute("SELECT last - first + 1 FROM p2p_gaps").fetchall(), [(2,)])

    def test_wrong_database(self) -> None:
        """A database of another network ends the archive, with the reason."""
        self.network.advance(1)
        self.begin("shop")
        self.network.advance(1)
        self.assertEqual(len(self.ends), 1)
        self.assertIn("has the archive of the network p2p", self.ends[0])
