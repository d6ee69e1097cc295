"""Tests that readers and archives obtain the union of several incomplete, restarting or dishonest archives."""

import base64
import contextlib
import sqlite3
from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.defer import execute
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.archive.test_history_reader import HistoryCollector
from twisted_p2p import LAN, AskError, Node
from twisted_p2p.nodes.archive import page_server
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.archive.page_server import TOPIC, PageServer, pack
from twisted_p2p.nodes.archive.writer import ArchiveWriter
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.testing import MemoryNetwork

NOTHING = pack([])


def empty(_: Direct) -> dict[str, Any]:
    """Reply as an archive that has nothing."""
    return {"last": 0, "total": 0, "size": len(NOTHING), "data": base64.b64encode(NOTHING).decode(), "held": []}


def endless(direct: Direct) -> dict[str, Any]:
    """Reply as an archive that always promises more and never delivers."""
    after = direct.message.get("after", 0)
    return empty(direct) | {"last": after + 1, "total": after + 9, "held": [["f" * 64, 1, after + 1, 2**40]]}


def boastful(direct: Direct) -> dict[str, Any]:
    """Reply as an archive with an endless inventory and no bundles."""
    (peer, epoch, _) = direct.message.get("behind", [0, 0, 0])
    return empty(direct) | {
        "last": 0 if "after" in direct.message else 1,
        "held": [[peer or "0" * 64, epoch + 1, 1, 2**20]],
    }


@attrs.define
class Archive:
    """An archive that can be killed and restarted with the same database and data directory."""

    network: MemoryNetwork
    node: Node
    path: str
    cleanup: Callable[..., object]
    writer: ArchiveWriter = attrs.field(init=False)
    is_old: bool = False
    """Whether it supports only the requests of the first protocol version."""

    def __attrs_post_init__(self) -> None:
        self.begin()

    def begin(self) -> None:
        database = open_sqlite(self.path, "p2p")
        self.cleanup(database.close)
        self.writer = ArchiveWriter(self.node, database, self.network.world, lambda f: execute(f), print)
        server = PageServer(
            database, lambda f: execute(f), lambda: self.writer.is_filling, progress_of=self.writer.progress_of
        )

        def answer(direct: Direct) -> Any:
            if self.is_old and "after" not in direct.message:
                raise AskError(page_server.ARCHIVE_BAD_REQUEST)
            return server.answer(direct)

        self.node.directs.set_internal_handler(TOPIC, answer)
        self.writer.start()
        self.cleanup(self.writer.stop)

    def kill(self) -> None:
        self.writer.stop()
        self.network.kill(self.node)

    def restart(self) -> None:
        self.node = self.network.restart(self.node)
        self.begin()

    def numbers(self) -> list[int]:
        """Return the archived numbers in the sender's order."""
        with contextlib.closing(sqlite3.connect(self.path)) as database:
            return [int(value) for (value,) in database.execute("SELECT value FROM p2p_messages ORDER BY epoch, seq")]


class MultipleArchiveCase(SynchronousTestCase):
    """The set-up and helpers of the quick and the long `MultipleArchiveTests`."""

    def setUp(self) -> None:
        self.patch(page_server, "PAGE_BYTES", 2_000)
        self.sent = 0

    def begin(self, seed: int = 0) -> None:
        self.network = MemoryNetwork(seed, config=attrs.evolve(LAN, retention_count=5))
        self.ann, self.sent = self.network.node(), 0

    def archive(self) -> Archive:
        node = self.network.node(about={"roles": "archive"})
        self.network.settle()
        return Archive(self.network, node, self.mktemp(), self.addCleanup)

    def send(self, count: int) -> None:
        for _ in range(count):
            self.ann.broadcast(self.sent)
            self.sent += 1
            self.network.advance(0.05)

    def read(self, seconds: float = 120.0) -> list[Any]:
        """Return the history that a newcomer reads."""
        collector = HistoryCollector(self.network.node().all_messages())
        self.network.advance(seconds)
        self.assertEqual(collector.errors, [])
        return collector.items

    def two_halves(self) -> tuple[Archive, Archive]:
        """Return two archives that were down at different times. Neither has the numbers 30 to 39."""
        self.begin()
        first, second = self.archive(), self.archive()
        second.kill()
        self.send(30)
        first.kill()
        self.network.advance(60)
        self.send(20)
        second.restart()
        self.network.advance(60)
        self.send(10)
        return first, second


class MultipleArchiveTests(MultipleArchiveCase):
    """Ann broadcasts numbers, of which the logs retain the last five."""

    def test_reader_merges_two_archives_and_reports_what_both_lack_as_a_gap(self) -> None:
        first, second = self.two_halves()
        lost = [number for number in range(60) if number not in {*first.numbers(), *second.numbers()}]
        self.assertGreater(len(lost), 5)
        second.writer._backfill.stop()
        first.restart()
        first.writer._backfill.stop()
        self.network.settle()
        expected = [*range(lost[0]), (lost[0] + 1, lost[-1] + 1), *range(lost[-1] + 1, 60)]
        self.assertEqual(self.read(), expected)
        # The reader also copes with an archive of the first protocol version.
        first.is_old = True
        self.assertEqual(self.read()[-10:], [*range(50, 60)])

    def test_two_archives_backfill_each_other(self) -> None:
        """Either archive can then serve the whole history."""
        first, second = self.two_halves()
        both = sorted({*first.numbers(), *second.numbers()})
        first.restart()
        self.network.advance(150)
        self.assertEqual((first.numbers(), second.numbers()), (both, both))
        for each in (first, second):
            with contextlib.closing(sqlite3.connect(each.path)) as database:
                [(gaps,)] = database.execute("SELECT sum(last - first + 1) FROM p2p_gaps")
            self.assertEqual(gaps, 60 - len(both))
        second.kill()
        self.network.advance(60)
        self.assertEqual([number for number in self.read() if isinstance(number, int)], both)

    def test_archive_stops_asking_a_peer_with_an_invented_inventory(self) -> None:
        self.begin()
        node, asked = self.network.node(about={"roles": "archive"}), list[Direct]()

        def answer(direct: Direct) -> dict[str, Any]:
            asked.append(direct)
            return boastful(direct)

        node.directs.set_internal_handler(TOPIC, answer)
        self.archive()
        self.network.advance(500)
        self.assertLess(len(asked), 10)
