"""Reading ranges of bundles beside an archive that misbehaves only in its replies to such requests."""

import base64
from collections.abc import Callable
from itertools import count
from typing import Any

from twisted.internet.defer import Deferred

from tests.nodes.archive.stage import ArchiveCase, dialect_of
from twisted_p2p import NoAnswer
from twisted_p2p.nodes.archive.bundle_ranges import BundleRange
from twisted_p2p.nodes.archive.client import JOB, ArchiveClient, position_of
from twisted_p2p.nodes.archive.missing_bundles import ArchiveMerger
from twisted_p2p.nodes.archive.page_server import BLOCK
from twisted_p2p.nodes.archive.selection import TIMEOUT, ArchiveSelection
from twisted_p2p.nodes.pull.jobs import BadReply
from twisted_p2p.nodes.waiters import pause

COUNT = 40


class RangeTests(ArchiveCase):
    """The faulty archive is the current one, and a healthy one has all bundles."""

    def setUp(self) -> None:
        self.begin()
        self.send(COUNT)
        self.honest = dialect_of(self.history).honest
        [self.whole] = self.history.inventory(("", 0, 0))

    def fetch(self, reply: Callable[[Any], Any], ranges: list[BundleRange], limit: float) -> list[int]:
        """Return the seqs that the merger delivers."""
        faulty, _, node = self.mock(reply), self.mock(), self.network.node()
        self.network.advance(2)
        archives = ArchiveSelection(ArchiveClient(node))
        archives.choose(faulty.peer)

        async def collect() -> list[int]:
            return [position_of(each)[2] async for part in ArchiveMerger(archives).fetch(ranges) for each in part]

        seqs: list[int] = self.network.result(collect(), limit)
        return seqs

    def test_ranges_are_requested_in_small_steps_from_a_slow_archive_unless_it_lacks_them(self) -> None:
        source, client = self.sender.puller.source(JOB, self.mock().peer), ArchiveClient(self.sender)
        self.patch(ArchiveClient, "_page_count", lambda client, source: 2)
        found, left = self.network.result(client.part(source, [self.whole]))
        self.assertEqual(([bundle.seq for _, bundle in found], left), ([1, 2], [self.whole._replace(first=3)]))
        self.assertEqual(self.network.result(client.part(source, [BundleRange("0" * 64, 1, 1, 2**40)])), ([], []))

    def test_bundle_beyond_the_unfinished_range_is_rejected(self) -> None:
        """The position of such a bundle must not move the start of the unfinished range."""

        def skipping(request: Any) -> Any:
            return self.honest({"ranges": request["ranges"][-1:]}).addCallback(lambda page: page | {"last": 0})

        ranges = [self.whole._replace(first=1, last=2), self.whole._replace(first=5, last=6)]
        source = self.sender.puller.source(JOB, self.mock(skipping).peer)
        with self.assertRaises(BadReply):
            self.network.result(ArchiveClient(self.sender).part(source, ranges))

    def test_trickle_of_single_bundles_is_abandoned(self) -> None:
        """Each reply is too quick to trigger hedging."""

        def trickle(request: Any) -> Deferred[Any]:
            origin, epoch, first, _ = request["ranges"][0]
            page = self.honest({"ranges": [[origin, epoch, first, first]]})
            return pause(self.network.world, 3).addCallback(lambda _: page).addCallback(lambda it: it | {"last": 0})

        self.assertEqual(self.fetch(trickle, [self.whole], 15), [*range(1, COUNT + 1)])


class ChangingPageCase(ArchiveCase):
    """The fixture of `ChangingPageTests`, which the long tests share."""

    def setUp(self) -> None:
        self.begin()
        self.send(10)
        honest, sizes, block = dialect_of(self.history).honest, count(2 * BLOCK), base64.b64encode(bytes(BLOCK))

        def changing(request: Any) -> Any:
            if "behind" in request:
                return honest(request)
            return {"last": 1, "total": 1, "size": next(sizes), "data": block.decode()}

        self.changing = changing


class ChangingPageTests(ChangingPageCase):
    """An archive announces another page size in every block, so none of its pages ever ends."""

    def test_reader_times_out_and_names_the_archive(self) -> None:
        """Its blocks do not postpone the timeout for ever."""
        faulty = self.mock(self.changing)
        reading = self.read()
        self.wait_for(lambda: reading.errors, TIMEOUT + 10)
        self.assertIsInstance(reading.errors[0], NoAnswer)
        self.assertIn(faulty.peer, str(reading.errors[0]))
