"""Tests that a new archive copies the history of an existing archive."""

import sqlite3

import attrs
from twisted.internet.defer import execute
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from tests.nodes.archive.stage import ArchiveCase, gaps_of
from tests.nodes.archive.test_several import Archive as RestartableArchive
from twisted_p2p import LAN, Node
from twisted_p2p.nodes.archive import page_server
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.archive.page_server import TOPIC, PageServer
from twisted_p2p.nodes.archive.writer import ArchiveWriter
from twisted_p2p.testing import MemoryNetwork


@attrs.define
class Archive:
    """An archive in a `MemoryNetwork`."""

    node: Node
    path: str
    writer: ArchiveWriter

    def texts(self) -> list[str]:
        """Return all messages in archive order."""
        connection = sqlite3.connect(self.path)
        found = connection.execute("SELECT value FROM p2p_messages ORDER BY bundle, place").fetchall()
        connection.close()
        return [value for (value,) in found]

    def gaps(self) -> list[tuple[int, int]]:
        """Return the first and last seq of each gap."""
        connection = sqlite3.connect(self.path)
        found = connection.execute("SELECT first, last FROM p2p_gaps ORDER BY first").fetchall()
        connection.close()
        return found


class FillingCase(SynchronousTestCase):
    """The fixture of `FillingTests`, which the long tests share."""

    def setUp(self) -> None:
        self.patch(page_server, "PAGE_BYTES", 2_000)
        self.network = MemoryNetwork(config=attrs.evolve(LAN, retention_count=5))
        self.ann = self.network.node()
        self.first = self.archive()
        self.network.settle()
        self.send(0, 50)

    def send(self, first: int, last: int) -> None:
        for number in range(first, last):
            self.ann.broadcast(number)
            self.network.advance(0.05)

    def archive(self, path: str = "") -> Archive:
        """Add an archive peer, with a new database unless `path` is given."""
        path = path or self.mktemp()
        node = self.network.node(about={"roles": "archive"})
        database = open_sqlite(path, "p2p")
        self.addCleanup(database.close)
        writer = ArchiveWriter(node, database, self.network.world, lambda f: execute(f), self.fail)
        server = PageServer(database, lambda f: execute(f), lambda: writer.is_filling)
        node.directs.set_internal_handler(TOPIC, server.answer)
        writer.start()
        self.addCleanup(writer.stop)
        return Archive(node, path, writer)


class FillingTests(FillingCase):
    """Ann has broadcast fifty numbers. The logs retain five, and the first archive has all of them."""

    def test_new_archive_copies_the_history_in_order_and_logs_its_progress_sparingly(self) -> None:
        events, second = logged(self), self.archive()
        self.network.advance(3)
        self.assertEqual((second.texts(), second.writer.is_filling), (self.first.texts(), False))
        self.assertEqual(sum("Copying the history" in text for text in texts(events)), 1)

    def test_two_new_archives_do_not_wait_for_each_other(self) -> None:
        self.network.kill(self.first.node)
        self.network.advance(60)
        both = [self.archive(), self.archive()]
        self.network.advance(10)
        self.assertEqual([each.writer.is_filling for each in both], [False, False])
        self.send(50, 51)
        self.assertEqual([each.texts()[-1] for each in both], ["50", "50"])


class GapTests(ArchiveCase):
    """No later bundle of the sender reveals what the archive has missed."""

    def test_single_bundle_from_before_the_join_is_listed_as_a_gap(self) -> None:
        self.begin()
        self.send(1)
        archive = RestartableArchive(self.network, self.network.node(), self.mktemp(), self.addCleanup)
        self.network.advance(3)
        self.assertEqual((archive.numbers(), gaps_of(archive)), ([], [0]))
