"""Tests for the link of a new process to an established one."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.contrib.anchoring import ANCHOR_TIMEOUT, choose_anchors, link_to_anchor
from twisted_p2p.core.queries import synced_neighbours
from twisted_p2p.testing import MemoryNetwork


class AnchoringTests(SynchronousTestCase):
    def test_processes_that_are_much_younger_than_the_oldest_are_no_anchors_for_a_minute(self) -> None:
        for ages, expected in ([], []), ([0.1, 5, 10], [5, 10]), ([59, 60, 9_000], [60, 9_000]):
            self.assertEqual([port for _, port in choose_anchors({("a", age): age for age in ages})], expected)

    def test_wait_ends_with_a_link_to_any_anchor(self) -> None:
        network = MemoryNetwork()
        web, job = network.node(), network.node()
        linked = Deferred.fromCoroutine(link_to_anchor(job.shell, [("192.0.2.1", 1), web.address]))
        self.assertNoResult(linked)
        network.advance(ANCHOR_TIMEOUT / 2)
        self.successResultOf(linked)
        self.assertIn(web.id, synced_neighbours(job.shell.core))

    def test_anchor_that_is_registered_with_its_loopback_address_is_recognised(self) -> None:
        network = MemoryNetwork()
        web, job = network.node(), network.node()
        network.settle()
        job.shell.address = web.address[0], 1
        self.successResultOf(link_to_anchor(job.shell, [("127.0.0.1", web.address[1])]))

    def test_wait_for_a_missing_anchor_times_out(self) -> None:
        network = MemoryNetwork()
        shell = network.node().shell
        self.successResultOf(link_to_anchor(shell, []))
        linked = Deferred.fromCoroutine(link_to_anchor(shell, [("192.0.2.1", 1)]))
        network.advance(ANCHOR_TIMEOUT - 0.1)
        self.assertNoResult(linked)
        network.advance(0.2)
        self.successResultOf(linked)
