"""Tests that a newcomer reads the whole history: from an archive, and then from its own log."""

import base64
import random
from types import SimpleNamespace
from typing import Any

import attrs
from twisted.internet.defer import Deferred, execute, fail
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import LAN, AskError, Gap, History, HistoryProgress, HistoryReader, Node, PeerAway
from twisted_p2p.nodes.archive import page_server
from twisted_p2p.nodes.archive.bundle_ranges import BundleRange
from twisted_p2p.nodes.archive.client import JOB, ArchiveClient
from twisted_p2p.nodes.archive.database import DatabaseUnavailable, open_sqlite
from twisted_p2p.nodes.archive.page_server import TOPIC, PageServer, pack, read_block, read_inventory, unpack
from twisted_p2p.nodes.archive.writer import ArchiveWriter
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.nodes.pull.jobs import BadReply
from twisted_p2p.testing import MemoryNetwork


class HistoryCollector:
    """Collects all items and errors of a reader."""

    def __init__(self, reader: HistoryReader) -> None:
        self.items: list[Any] = []
        self.reader = reader
        self.errors: list[Any] = []
        self.done = Deferred.fromCoroutine(self._take())
        self.done.addErrback(lambda failure: self.errors.append(failure.value))

    async def _take(self) -> None:
        async for item in self.reader:
            self.items.append((item.first, item.last) if isinstance(item, Gap) else item.message)


class NewcomerTests(SynchronousTestCase):
    """Ann broadcasts, and Bob is an archive. The logs retain five bundles."""

    def setUp(self) -> None:
        self.network = MemoryNetwork(config=attrs.evolve(LAN, retention_count=5))
        self.ann = self.network.node()
        self.bob = self.network.node(about={"roles": "miner,archive"})
        self.network.settle()
        self.database = open_sqlite(self.mktemp(), "p2p")
        self.addCleanup(self.database.close)
        self.server = PageServer(self.database, lambda function: execute(function))
        self.bob.directs.set_internal_handler(TOPIC, self.server.answer)
        self.writer = ArchiveWriter(self.bob, self.database, self.network.world, lambda f: execute(f), self.fail)
        self.writer.start()
        self.addCleanup(self.writer.stop)
        self.patch(page_server, "PAGE_BYTES", 2_000)

    def send(self, first: int, last: int, node: Node | None = None) -> None:
        for number in range(first, last):
            (node or self.ann).broadcast(number)
            self.network.advance(0.05)

    def test_timeout_ends_the_iteration_after_the_history(self) -> None:
        self.send(0, 10)
        collector = HistoryCollector(self.network.node().all_messages(timeout=2))
        self.network.result(collector.done)
        self.assertEqual((collector.items, collector.errors), ([*range(10)], []))

    def test_reader_delivers_archived_and_live_messages_once_and_in_order(self) -> None:
        self.send(0, 50)
        newcomer = self.network.node()
        progress_reports: list[HistoryProgress] = []
        collector = HistoryCollector(newcomer.all_messages(progress=progress_reports.append))
        self.send(50, 70)
        self.network.advance(10)
        self.assertEqual((collector.items, collector.errors), ([*range(70)], []))
        self.send(70, 80)
        self.assertEqual(collector.items, [*range(80)])
        self.assertGreater(len(progress_reports), 5)
        self.assertEqual(progress_reports, sorted(progress_reports, key=lambda each: each.done))
        self.assertEqual(str(HistoryProgress(1500, 3000)), "1,500 of 3,000 (50%)")
        self.assertEqual([str(HistoryProgress(n, n)) for n in (0, 1)], ["0 of 0 (0%)", "1 of 1 (100%)"])
        cursor = collector.reader.cursor
        self.send(80, 83)
        again = newcomer.messages(after=cursor)
        self.assertEqual(
            [each.message for each in self.network.result(Deferred.fromCoroutine(again.next_batch()))], [80, 81, 82]
        )

    def test_archived_bytes_stay_distinct_from_strings(self) -> None:
        self.ann.broadcast_all([b"a", "YQ=="])
        self.send(0, 50)
        collector = HistoryCollector(self.network.node().all_messages())
        self.network.advance(10)
        self.assertEqual(collector.items, [b"a", "YQ==", *range(50)])

    def test_archived_dictionary_updates_are_not_delivered_as_messages(self) -> None:
        self.ann.dictionary("prices")["tea"] = 3
        self.network.advance(1)
        self.send(0, 8)
        collector = HistoryCollector(self.network.node().all_messages())
        self.network.advance(3)
        self.assertEqual((collector.items, self.database.page(0, 1).total), ([*range(8)], 9))

    def test_reader_waits_for_an_archive_that_lags(self) -> None:
        self.send(0, 20)
        self.writer.stop()
        self.send(20, 23)
        newcomer = self.network.node()
        collector = HistoryCollector(newcomer.all_messages())
        self.network.advance(2)
        self.assertEqual((collector.items, collector.reader.cursor), ([*range(20)], 0))
        self.writer.start()
        self.network.advance(5)
        self.assertEqual(collector.items, [*range(23)])

    def test_messages_that_no_archive_has_are_reported_as_a_gap(self) -> None:
        self.writer.stop()
        self.send(0, 20)
        newcomer = self.network.node()
        collector = HistoryCollector(newcomer.all_messages())
        self.network.advance(10)
        self.send(20, 22)
        self.assertEqual(collector.items, [(1, 20), 20, 21])

    def test_gap_within_the_archive_starts_after_the_last_delivered_bundle(self) -> None:
        self.send(0, 12)
        self.database._execute("DELETE FROM p2p_bundles WHERE seq IN (3, 4)")
        collector = HistoryCollector(self.network.node().all_messages())
        self.network.advance(3)
        self.assertEqual(collector.items, [0, 1, (3, 4), *range(4, 12)])

    def test_reader_filters_own_messages_and_topics(self) -> None:
        self.send(0, 3)
        newcomer = self.network.node()
        self.network.settle()
        newcomer.broadcast("mine", topic="news")
        self.ann.broadcast("hers", topic="news")
        self.network.advance(1)
        readers = [
            HistoryCollector(newcomer.all_messages(own=own, topic=topic))
            for own in (False, True)
            for topic in (None, "news")
        ]
        self.network.advance(10)
        self.assertEqual([len(each.items) for each in readers], [4, 1, 5, 2])

    def test_reader_matches_patterns_in_the_archive_and_in_new_messages(self) -> None:
        def publish(age: str) -> None:
            for topic in ("cam.1", "cam.1.raw", "news", "other"):
                self.ann.broadcast(f"{age} {topic}", topic=topic)
            self.network.advance(10)

        publish("old")
        newcomer = self.network.node()
        self.network.settle()
        collector = HistoryCollector(newcomer.all_messages(topic="news", pattern="cam.*"))
        self.network.advance(10)
        publish("new")
        self.assertEqual(collector.items, ["old cam.1", "old news", "new cam.1", "new news"])

    def test_reader_fails_with_advice_if_there_is_no_archive(self) -> None:
        network = MemoryNetwork()
        collector = HistoryCollector(network.node().all_messages())
        network.advance(60)
        self.assertIsInstance(collector.errors[0], PeerAway)
        self.assertIn("Start one with p2p archive", str(collector.errors[0]))

    def test_page_with_a_forged_message_is_rejected_entirely(self) -> None:
        self.send(0, 3)
        page = self.database.page(0, 10_000)
        forged = pack([line.replace(b'"values":[1]', b'"values":[9]') for line in page.lines])
        answer = {"last": 3, "total": 3, "size": len(forged), "data": base64.b64encode(forged).decode()}
        self.bob.directs.set_internal_handler(TOPIC, lambda _: answer)
        collector = HistoryCollector(self.network.node().all_messages())
        self.network.advance(60)
        self.assertEqual((collector.items, len(collector.errors)), ([], 1))

    def test_page_larger_than_a_response_arrives_in_blocks(self) -> None:
        self.patch(page_server, "BLOCK", 100)
        self.send(0, 3)
        collector = HistoryCollector(self.network.node().all_messages())
        self.network.advance(20)
        self.assertEqual(collector.items, [0, 1, 2])


class ArchiveClientTests(SynchronousTestCase):
    """An archive sends replies that do not match the request."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.ann, self.liar = self.network.node(), self.network.node(about={"roles": "archive"})
        self.network.settle()
        for number in range(4):
            self.ann.broadcast(number)
            self.network.advance(0.1)
        self.entries = self.ann.shell.core.log.entries(0, 10**6)
        (self.origin, self.epoch) = self.entries[0].stream
        self.source = self.ann.puller.source(JOB, self.liar.peer)

    def answer(self, *lines: bytes | None, last: int = 1, **more: Any) -> ArchiveClient:
        """Make the archive reply to every request with these lines, and return a client."""
        page = pack([line for line in lines if line is not None])
        answer = {"last": last, "total": 1, "size": len(page), "data": base64.b64encode(page).decode(), **more}
        self.liar.directs.set_internal_handler(TOPIC, lambda _: answer)
        return ArchiveClient(self.ann)

    def test_unrequested_duplicate_unordered_or_missing_bundles_are_rejected(self) -> None:
        one, two, three, _ = (entry.line for entry in self.entries)
        wanted = [BundleRange(self.origin, self.epoch, 2, 3)]
        asker = self.answer(two, three)
        self.assertEqual(len(self.network.result(asker.part(self.source, wanted))[0]), 2)
        asker = self.answer(two, last=0)
        self.assertEqual(self.network.result(asker.part(self.source, wanted))[1], [wanted[0]._replace(first=3)])
        for lines, last in (((one,), 1), ((two, two), 1), ((three, two), 1), ((), 0)):
            asker = self.answer(*lines, last=last)
            with self.assertRaises(BadReply):
                self.network.result(asker.part(self.source, wanted))

    def test_unordered_or_malformed_inventory_is_rejected(self) -> None:

        async def all_held(asker: ArchiveClient) -> list[BundleRange]:
            return [each async for held in asker.inventory(self.source) for each in held]

        peer = "a" * 64
        self.assertEqual(self.network.result(all_held(self.answer(held=[[peer, 1, 1, 5]]))), [(peer, 1, 1, 5)])
        for held in ([[peer, 1, 1, 2**40]], [[peer, 2, 9, 5]], [[peer, 3, 1, 2], [peer, 2, 1, 2]], [["a", 3, 1, 2]], 0):
            with self.assertRaises(BadReply):
                self.network.result(all_held(self.answer(held=held)))


class PageTests(SynchronousTestCase):
    """Validation of received pages and requests."""

    def test_oversized_truncated_or_malformed_page_is_rejected(self) -> None:
        self.assertEqual(unpack(pack([b"a", b"b"])), [b"a", b"b"])
        self.assertEqual(unpack(pack([])), [])
        for bad in (
            pack([bytes(page_server.PACKED_MAX + 1)]),
            pack([b""] * 200_000),
            pack([b"a" * 1000])[:-3],
            b"nothing",
        ):
            with self.assertRaises(BadReply):
                unpack(bad)
        good = {"last": 1, "total": 1, "size": 1, "data": "YQ=="}
        self.assertEqual(read_block(good)[1], b"a")
        for change in ({"size": 2**40}, {"data": "?"}, {"last": "x"}):
            with self.assertRaises(ValueError):
                read_block(good | change)

    def test_malformed_inventory_is_a_value_error(self) -> None:
        self.assertRaisesRegex(ValueError, "invalid inventory", read_inventory, {"held": 0}, ("", 0, 0))

    def test_long_line_is_compressed_once_per_transfer_and_then_released(self) -> None:
        line, packed = random.Random(1).randbytes(page_server.PAGE_BYTES + 1), list[bytes]()
        self.patch(page_server, "pack", lambda *args: (packed.append(pack(*args)), packed[-1])[1])
        server = PageServer(SimpleNamespace(page=lambda *_: ([line], 1, 1)), execute)
        for transfers in (1, 2):
            data = b""
            while not data or len(data) < len(packed[0]):
                request = Direct({"after": 0, "begin": len(data)}, "a" * 64, TOPIC, 0.0, True)
                data += read_block(self.successResultOf(server.answer(request)))[1]
            self.assertEqual((data == packed[0], len(packed)), (True, transfers))

    def test_server_discloses_neither_a_withheld_history_nor_the_error_of_its_database(self) -> None:
        request, database = Direct({"after": 0}, "a" * 64, TOPIC, 0.0, True), open_sqlite("nowhere", "p2p")
        error = self.assertRaises(AskError, PageServer(database, self.fail, lambda: True).answer, request)
        self.assertRegex(str(error), "still copying .* or has not confirmed that its database belongs to this network")
        server = PageServer(database, lambda function: fail(DatabaseUnavailable("password rejected")))
        self.assertNotIn("password", str(self.failureResultOf(server.answer(request), AskError).value))

    def test_empty_page_after_a_huge_number_is_a_valid_response(self) -> None:
        database = open_sqlite(self.mktemp(), "p2p")
        self.addCleanup(database.close)
        database.add([])
        for after, last in (7, 7), (2**53 - 1, 2**53 - 1), (2**53, 2**53 - 1), (2**63 - 1, 2**53 - 1):
            answered = PageServer(database, execute).answer(Direct({"after": after}, "a" * 64, TOPIC, 0.0, True))
            block, packed = read_block(self.successResultOf(answered))
            self.assertEqual((block.last, unpack(packed)), (last, []))

    def test_server_refuses_concurrent_and_malformed_requests(self) -> None:
        """A cancelled request counts until the database has finished with it."""
        asked: list[Deferred[Any]] = []

        def call(_: object) -> Deferred[Any]:
            asked.append(Deferred())
            return asked[-1]

        server = PageServer(open_sqlite("nowhere", "p2p"), call)
        request = Direct({"after": 0}, "a" * 64, TOPIC, 0.0, True)
        first = server.answer(request)
        first.addErrback(lambda _: None)
        first.cancel()
        with self.assertRaisesRegex(AskError, "busy"):
            server.answer(request)
        asked[0].callback({"last": 0})
        second = server.answer(request)
        asked[1].callback({"last": 1})
        self.assertEqual(self.successResultOf(second), {"last": 1})
        ranges = {"ranges": [["a" * 64, 1, 1, 1]] * 101}
        strange: list[Any] = [{"behind": ["A", 0, 0]}, {"behind": []}, ranges, {"ranges": [["\0", 1, 1, 1]]}]
        for wrong in (None, {}, {"after": -1}, {"after": 2**63}, {"after": "1"}, *strange):
            with self.assertRaisesRegex(AskError, "does not support this request"):
                server.answer(Direct(wrong, "b" * 64, TOPIC, 0.0, True))


class NoHistoryTests(SynchronousTestCase):
    def test_all_messages_has_the_earlier_messages_that_the_callbacks_omit(self) -> None:
        network = MemoryNetwork()
        ann = network.node()
        ann.broadcast("old")
        network.advance(5)
        hub = network.node(genesis=True, history=History(age=0, count=0))
        archive = network.node(join=[hub], about={"roles": "archive"})
        database = open_sqlite(self.mktemp(), "p2p")
        self.addCleanup(database.close)
        archive.directs.set_internal_handler(TOPIC, PageServer(database, execute).answer)
        received: list[Any] = []
        hub.on_message(received.append)
        network.advance(5)
        collector = HistoryCollector(hub.all_messages())
        network.advance(30)
        hub.join_network([ann.address])
        network.advance(30)
        self.assertEqual((collector.items, collector.errors, received), (["old"], [], []))
