"""Readers beside a feed that never pauses, and beside a replica that is broken or slow."""

import attrs
from twisted.internet.defer import Deferred, succeed

from tests.nodes.archive.indexer import Feed, Indexer
from tests.nodes.archive.long_offsets import FORGETFUL, IndexerCase
from tests.nodes.archive.stage import CONFIG
from twisted_p2p import LAN, Message
from twisted_p2p.nodes.archive.client import ArchiveClient
from twisted_p2p.nodes.archive.history_reader import ABSENCE
from twisted_p2p.nodes.archive.probes import RECOVERY_INTERVAL
from twisted_p2p.nodes.archive.selection import TIMEOUT

STALL_MAX = 5.0


class SteadyFeedTests(IndexerCase):
    """A round trip takes longer than the pause between two messages, so no page is empty."""

    def setUp(self) -> None:
        self.begin(config=LAN, latency=(0.08, 0.09))
        self.first = self.real_archive()
        self.network.advance(3)
        self.send(5)
        Feed(self.network, self.sender, 10)

    def test_timeout_ends_a_loop_over_a_quiet_topic(self) -> None:
        async def read(after: dict[str, int] | None) -> list[object]:
            items = self.network.node().all_messages(topic="", timeout=1, after=after)
            return [each.value async for each in items if isinstance(each, Message)]

        for after in None, {}:
            self.assertEqual(self.network.result(read(after), 10), [*range(5)])

    def test_indexer_needs_no_archive_once_it_has_caught_up(self) -> None:
        indexer = self.indexer()
        self.network.advance(5)
        self.first.kill()
        count = len(indexer.items)
        self.network.advance(3)
        self.assertApproximates(len(indexer.items) - count, 30, 2)

    def test_new_archive_finishes_filling(self) -> None:
        second = self.real_archive()
        self.network.advance(5)
        self.assertFalse(second.writer.is_filling)

    def test_application_that_is_slower_than_the_retention_stays_with_the_archive_and_gets_no_gap(self) -> None:
        self.begin(config=attrs.evolve(CONFIG, retention_count=10))
        self.real_archive()
        self.send(3)
        reader, values = self.network.node().all_messages(), []
        for _ in range(8):
            values += [getattr(each, "value", "gap") for each in self.network.result(reader.next_batch())]
            self.assertFalse(reader.is_live)
            self.send(15)
        self.assertEqual(values, [*range(len(values))])


class BrokenReplicaTests(IndexerCase):
    def start(self, fault: str, history: int = 3) -> Indexer:
        """Restart an indexer beside a healthy archive and a replica with this fault."""
        self.begin(config=LAN)
        self.healthy, self.replica = self.real_archive(), self.real_archive()
        self.send(history)
        indexer = self.indexer()
        self.network.advance(5)
        self.network.kill(indexer.node)
        self.replica.fault, indexer.longest_delay = fault, 0.0
        return indexer.start(self.network.restart(indexer.node))

    def test_no_message_waits_for_more_than_five_seconds_and_later_ones_not_at_all(self) -> None:
        for fault, history in ("refused", 3), ("hanging", 3), ("refused", 0):
            indexer = self.start(fault, history)
            self.send(12, 1.0)
            self.assertLess(indexer.longest_delay, STALL_MAX)
            indexer.longest_delay, requests = 0.0, self.healthy.requests
            self.send(20, 20.0 if fault == "hanging" else 1.0)
            self.assertEqual((indexer.values, indexer.errors), ([*range(self.sent)], []))
            self.assertLess(indexer.longest_delay, 0.1)
            self.assertEqual([*indexer.reader.skipped], [self.replica.node.peer])
            self.assertLess(self.healthy.requests - requests, 5)  # only those of the replica's repair

    def test_replica_is_compared_soon_after_it_has_recovered(self) -> None:
        indexer = self.start("refused")
        self.network.advance(20)
        self.replica.recover()
        self.network.advance(21)
        self.assertEqual((indexer.reader.skipped, indexer.reader.is_live), ({}, True))

    def test_replica_that_responds_only_to_probes_costs_one_wait_per_interval(self) -> None:
        probes = []
        self.patch(ArchiveClient, "probe", lambda *_: succeed(probes.append(self.network.world.now)))
        self.start("refused")
        self.network.advance(RECOVERY_INTERVAL + TIMEOUT)
        self.assertEqual(len(probes), 2)

    def test_closed_reader_stops_probing_a_busy_replica(self) -> None:
        probes = []
        self.patch(ArchiveClient, "probe", lambda *_: probes.append(Deferred()) or probes[-1])
        indexer = self.start("hanging")
        self.network.advance(2 * STALL_MAX)
        self.assertEqual([each.called for each in probes], [False])
        indexer.reader.close()
        self.assertTrue(probes[0].called)

    def test_lost_end_of_one_stream_does_not_delay_another(self) -> None:
        self.begin(config=LAN)
        job = self.network.node()
        self.network.settle()
        job.broadcast("lost")
        self.network.advance(1)
        self.real_archive(history=None)
        replica = self.real_archive(history=None)
        self.network.advance(10)
        replica.fault = "refused"
        indexer = self.indexer()
        self.network.advance(TIMEOUT + 10)
        self.send(40, 1.0)
        self.assertEqual(indexer.values, [*range(40)])
        self.assertLess(indexer.longest_delay, 0.1)
        replica.recover()
        self.network.advance(12)
        self.assertEqual(indexer.values[40:], [(1, 1, "lost")])

    def send_and_forget(self, lacking) -> None:
        """Send a message that the peers forget and that these archives lack, and then three others."""
        job = self.network.node()
        self.network.settle()
        job.broadcast("forgotten")
        self.network.advance(1)
        self.network.result(job.stopService())
        self.send(3)
        self.network.advance(150)
        for archive in lacking:
            archive.writer.stop()  # Its repair would restore the row.
            archive.sql("DELETE FROM p2p_bundles WHERE origin = %s", job.peer)

    def test_loop_with_a_timeout_gets_what_only_a_slow_replica_has(self) -> None:
        self.begin(config=FORGETFUL)
        healthy, replica = self.real_archive(), self.real_archive()
        self.send_and_forget(lacking=[healthy])
        replica.delay = 6.0
        indexer = self.indexer(timeout=1)
        self.network.result(indexer.done, 60)
        self.assertEqual((indexer.values, indexer.reader.skipped), ([0, 1, 2, "forgotten"], {}))

    def test_loop_with_a_timeout_gets_what_only_the_slower_of_two_replicas_has(self) -> None:
        for delays in (5.0, 9.0), (6.0, 14.0):
            self.begin(config=FORGETFUL)
            healthy, slow, slower = self.real_archive(), self.real_archive(), self.real_archive()
            self.send_and_forget(lacking=[healthy, slow])
            slow.delay, slower.delay = delays
            indexer = self.indexer(timeout=1)
            self.network.result(indexer.done, 400)
            self.assertCountEqual(indexer.values, [0, 1, 2, "forgotten"], delays)
            self.assertEqual(indexer.reader.skipped, {})

    def test_loop_with_a_timeout_ends_beside_a_slow_and_a_broken_replica(self) -> None:
        for fault in "refused", "hanging":
            self.begin(config=FORGETFUL)
            healthy, broken, slow = self.real_archive(), self.real_archive(), self.real_archive()
            self.send_and_forget(lacking=[healthy])
            broken.fault, slow.delay = fault, 6.0
            indexer = self.indexer(timeout=1)
            self.network.result(indexer.done, 3 * TIMEOUT)
            self.assertCountEqual(indexer.values, [0, 1, 2, "forgotten"])
            self.assertEqual([*indexer.reader.skipped], [broken.node.peer])

    def test_slow_replica_confirms_the_lost_end_of_a_stream(self) -> None:
        """The search for the end needs two requests, which together exceed the time for a further archive."""
        self.begin(config=LAN)
        job = self.network.node()
        self.network.settle()
        job.broadcast("lost")
        self.network.advance(1)
        _, slow = self.real_archive(history=None), self.real_archive(history=None)
        self.network.advance(10)
        self.send(3)
        slow.delay = 3.0
        indexer = self.indexer(timeout=2)
        self.network.result(indexer.done, 4 * TIMEOUT)
        self.assertEqual((indexer.values, indexer.errors), ([0, 1, 2, (1, 1, "lost")], []))

    def test_slow_replica_that_has_failed_despite_the_full_timeout_does_not_stall_the_next_comparison(self) -> None:
        self.begin(config=LAN)
        _, replica = self.real_archive(), self.real_archive()
        self.send(3)
        replica.delay = 5.0
        indexer = self.indexer()
        self.network.advance(12)  # It has responded to the probe, and is being compared.
        replica.fault = "hanging"
        self.network.advance(RECOVERY_INTERVAL + 2 * TIMEOUT)
        indexer.longest_delay = 0.0
        self.real_archive()
        self.send(60, 1.0)
        self.assertEqual((indexer.values, [*indexer.reader.skipped]), ([*range(self.sent)], [replica.node.peer]))
        self.assertLess(indexer.longest_delay, STALL_MAX)

    def test_loop_with_a_timeout_awaits_only_the_first_probe_of_a_hanging_replica(self) -> None:
        self.begin(config=LAN)
        _, replica = self.real_archive(), self.real_archive()
        self.send(3)
        replica.fault = "hanging"
        indexer = self.indexer(timeout=1.5 * TIMEOUT)
        self.network.result(indexer.done, 1.5 * TIMEOUT + 2 * STALL_MAX)
        self.assertEqual(indexer.values, [0, 1, 2])

    def test_replica_that_breaks_again_does_not_stall_the_comparison_with_a_new_archive(self) -> None:
        indexer = self.start("refused")
        self.network.advance(20)
        self.replica.recover()
        self.network.advance(ABSENCE + TIMEOUT)
        self.replica.fault = "refused"
        self.real_archive()
        self.send(90, 1.0)
        self.assertEqual((indexer.values, [*indexer.reader.skipped]), ([*range(self.sent)], [self.replica.node.peer]))
        self.assertLess(indexer.longest_delay, STALL_MAX)
