"""Tests for the link of a new process to an established one."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.test_testing import received_by
from twisted_p2p import WORKERS, History, Node
from twisted_p2p.contrib import anchoring
from twisted_p2p.contrib.anchoring import ANCHOR_TIMEOUT, anchor_join, choose_anchors, link_to_anchor
from twisted_p2p.core.overlay.active_view import Overlay
from twisted_p2p.core.queries import neighbour_ids, synced_neighbours
from twisted_p2p.testing import MemoryNetwork


class AnchoringTests(SynchronousTestCase):
    def test_processes_that_are_much_younger_than_the_oldest_are_no_anchors_for_a_minute(self) -> None:
        for ages, expected in ([], []), ([0.1, 5, 10], [5, 10]), ([59, 60, 9_000], [60, 9_000]):
            self.assertEqual([port for _, port in choose_anchors({("a", age): age for age in ages})], expected)

    def test_next_anchor_is_dialled_after_a_pause(self) -> None:
        network = MemoryNetwork()
        stalled, web, job = (network.node(genesis=True) for _ in range(3))
        network.freeze(stalled)
        linked = Deferred.fromCoroutine(link_to_anchor(job.shell, [stalled.address, web.address]))
        network.advance(0.2)
        self.assertEqual(neighbour_ids(job.shell.core), [])
        network.advance(ANCHOR_TIMEOUT / 2)
        self.successResultOf(linked)
        self.assertIn(web.id, synced_neighbours(job.shell.core))

    def test_anchor_that_is_registered_with_its_loopback_address_is_recognised(self) -> None:
        network = MemoryNetwork()
        web, job = network.node(), network.node()
        network.settle()
        job.shell.address = web.address[0], 1
        self.successResultOf(link_to_anchor(job.shell, [("127.0.0.1", web.address[1])]))

    def test_wait_for_a_silent_anchor_times_out(self) -> None:
        network = MemoryNetwork()
        shell, anchor = network.node().shell, network.node(genesis=True)
        network.freeze(anchor)
        self.patch(anchoring._log, "disabled", True)
        self.successResultOf(link_to_anchor(shell, []))
        linked = Deferred.fromCoroutine(link_to_anchor(shell, [anchor.address]))
        network.advance(ANCHOR_TIMEOUT - 0.1)
        self.assertNoResult(linked)
        network.advance(0.2)
        self.successResultOf(linked)


class AnchoredJoinTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network, self.events = MemoryNetwork(config=WORKERS), []
        self.web, _ = self.network.node(), self.network.node()
        self.network.settle()
        self.warnings = []
        self.patch(anchoring._log, "warning", lambda text, *values: self.warnings.append(text % values))

    def start_pair(self, anchor: tuple[str, int]) -> list[Node]:
        """Start two workers that find each other first."""
        pair = [self.network.node(genesis=True, history=History(age=0, count=0)) for _ in range(2)]
        for node in pair:
            node.on_message(lambda message: self.events.append(message.value))
            node.on_gap(self.events.append)
        self.joins = [Deferred.fromCoroutine(anchor_join(node.shell, [anchor], lambda: False)) for node in pair]
        pair[0].shell.join([pair[1].address], genesis=True)
        return pair

    def test_workers_that_meet_each_other_first_get_no_old_message_and_no_gap(self) -> None:
        for value, seconds in ("expired", 150), ("old", 10):
            self.web.broadcast(value)
            self.network.advance(seconds)
        self.start_pair(self.web.address)
        self.network.advance(ANCHOR_TIMEOUT / 2)
        for join in self.joins:
            self.successResultOf(join)
        self.web.broadcast("new")
        for seconds in 1, 30:
            self.network.advance(seconds)
            self.assertEqual(self.events, ["new"] * 2)

    def test_anchor_with_a_full_view_gets_the_messages_of_workers_that_end_at_once(self) -> None:
        self.patch(Overlay, "capacity", 3)
        for _ in range(2):
            self.network.node()
        self.network.settle()
        self.assertEqual(len(neighbour_ids(self.web.shell.core)), 3)
        received = received_by(self.web)
        pair = self.start_pair(self.web.address)
        for node, join in zip(pair, self.joins, strict=True):
            self.network.result(join)
            node.broadcast("result")
            self.network.advance(0.05)
        for node in pair:
            self.network.kill(node)
        self.assertEqual((len(received), self.warnings), (2, []))

    def test_workers_of_a_large_pool_do_not_displace_each_other_from_the_anchor(self) -> None:
        self.successResultOf(anchor_join(self.web.shell, [], lambda: True))
        pool = [node for _ in range(5) for node in self.start_pair(self.web.address)]
        self.network.advance(ANCHOR_TIMEOUT / 2)
        self.assertEqual([self.web.id in synced_neighbours(node.shell.core) for node in pool], [True] * 10)

    def test_stalled_anchor_delays_the_workers_only_until_the_timeout(self) -> None:
        self.network.freeze(self.web)
        first, second = self.start_pair(self.web.address)
        self.network.advance(ANCHOR_TIMEOUT)
        self.assertEqual(synced_neighbours(first.shell.core), set())
        self.network.advance(0.5)
        self.assertEqual(synced_neighbours(first.shell.core), {second.id})
        self.assertEqual(len(self.warnings), 2)

    def test_anchor_that_has_ended_causes_no_wait_and_no_warning(self) -> None:
        self.network.kill(self.web)
        first, second = self.start_pair(self.web.address)
        for node in first, second:  # The simulator does not report refusals.
            node.shell.was_refused = lambda address: address == self.web.address
        self.network.advance(1)
        self.assertEqual((synced_neighbours(first.shell.core), self.warnings), ({second.id}, []))

    def test_join_that_has_found_no_peer_waits_no_further(self) -> None:
        self.successResultOf(anchor_join(self.network.node(genesis=True).shell, [self.web.address], lambda: True))
