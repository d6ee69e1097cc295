"""Tests for seed addresses and pending joins."""

from __future__ import annotations

from twisted.internet.defer import CancelledError
from twisted.logger import formatEvent, globalLogPublisher

from tests.nodes.test_node import NodeCase
from twisted_p2p.core.links.access import AccessRules


class RetryLogTests(NodeCase):
    """A node logs why it cannot join."""

    def setUp(self):
        super().setUp()
        self.lines = []
        globalLogPublisher.addObserver(self.observe)
        self.addCleanup(globalLogPublisher.removeObserver, self.observe)

    def observe(self, event):
        if "why" in event:
            self.lines.append(formatEvent(event))

    def test_each_failed_attempt_is_logged_with_reason_and_delay(self):
        self.node(join=["[::1]:5", "[::1]:6"]).startService()
        self.world.run_until(lambda: len(self.lines) == 2, 20)
        start = r"^No peer is reachable at \[::1\]:[56]; is the genesis running\? Trying again "
        self.assertRegex(self.lines[0], start + r"with the next address\.$")
        self.assertRegex(self.lines[1], start + r"in \d\.\d s\.$")

    def test_search_without_an_address_logs_only_a_refusal(self):
        alone, refused, genesis = self.node(), self.node(), self.node(genesis=True)
        alone.startService()
        alone.join_network()
        self.world.run(10)
        alone.stopService()
        self.assertEqual(self.lines, [])
        self.peers[genesis].address = "127.0.0.1", 5050
        self.peers[genesis].admit(AccessRules(keys=(b"k" * 32,)))
        genesis.startService()
        refused.startService()
        refused.join_network()
        self.world.run(10)
        self.assertIn("127.0.0.1:5050 does not admit this peer", self.lines[0])


class CancelledJoinTests(NodeCase):
    """The application cancels a join."""

    def test_cancelled_join_leaves_a_lone_peer_that_can_be_joined(self) -> None:
        one, two = self.node(), self.node()
        for node in (one, two):
            node.startService()
        joined = one.join_network("10.9.9.9", 5050)
        self.world.run(5)
        joined.cancel()
        self.failureResultOf(joined, CancelledError)
        self.assertFalse(one.has_company)
        self.assertNoResult(one.when_ready())
        later = two.join_network(*one.address)
        self.world.run(5)
        self.successResultOf(later)
        self.successResultOf(one.when_ready())
        self.assertTrue(one.has_company and two.has_company)

    def test_cancelling_one_join_keeps_other_joins_even_to_the_same_address(self) -> None:
        one, two = self.node(genesis=True), self.node()
        two.startService()
        nowhere = two.join_network("10.9.9.9", 5050)
        first, second = (two.join_network(*one.address) for _ in range(2))
        for joined in (nowhere, first):
            joined.cancel()
            self.failureResultOf(joined, CancelledError)
        one.startService()
        self.world.run(10)
        self.successResultOf(second)
        self.assertEqual(len(two.nodes_in_network), 2)

    def test_genesis_is_ready_again_after_cancelling_a_join(self) -> None:
        node = self.node(genesis=True)
        node.startService()
        joined = node.join_network("10.9.9.9", 5050)
        self.world.run(5)
        self.assertNoResult(node.when_ready())
        joined.cancel()
        self.failureResultOf(joined, CancelledError)
        self.successResultOf(node.when_ready())

    def test_genesis_keeps_waiting_after_cancelling_one_of_two_joins(self) -> None:
        one, two = self.node(genesis=True), self.node(genesis=True)
        one.startService()
        nowhere, joined = one.join_network("10.9.9.9", 5050), one.join_network(*two.address)
        self.world.run(5)
        nowhere.cancel()
        self.failureResultOf(nowhere, CancelledError)
        self.world.run(5)
        self.assertNoResult(joined)
        two.startService()
        self.world.run(10)
        self.successResultOf(joined)
        self.assertEqual(len(two.nodes_in_network), 2)

    def test_callback_of_a_successful_join_can_cancel_another_join(self) -> None:
        one, two = self.node(genesis=True), self.node()
        one.startService()
        two.startService()
        joined, other = two.join_network(*one.address), two.join_network("10.9.9.9", 5050)
        joined.addCallback(lambda _: other.cancel())
        self.world.run(5)
        self.successResultOf(joined)
        self.failureResultOf(other, CancelledError)
        self.assertEqual(len(two.nodes_in_network), 2)
        self.successResultOf(two.when_ready())
