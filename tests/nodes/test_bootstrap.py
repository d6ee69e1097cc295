"""Tests for finding the first peers: discovery, creating a network, seed addresses and pending joins."""

from typing import Any

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.logger import LogLevel, formatEvent, globalLogPublisher

from tests.nodes.test_node import NodeCase
from tests.test_testing import received_by
from twisted_p2p import Node
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.core.links.access import AccessRules, derive_key
from twisted_p2p.errors import BadAddress
from twisted_p2p.nodes.joining.bootstrap import DEFAULT_ADDRESS, DISCOVERY_INTERVAL, GRACE_PERIOD
from twisted_p2p.sim.peer import SimPeer


class SearchCase(NodeCase):
    """Simulated peers, for which each test controls what discovery finds."""

    def setUp(self) -> None:
        super().setUp()
        self.warnings: list[str] = []
        globalLogPublisher.addObserver(self.log)
        self.addCleanup(globalLogPublisher.removeObserver, self.log)

    def log(self, event: Any) -> None:
        """Collect the bootstrap warnings."""
        if event.get("log_level") is LogLevel.warn and "said" in event:
            self.warnings.append(event["said"])

    def discoverable_nodes(self, count: int) -> list[Node]:
        """Return started nodes that discovery reports to each other."""
        nodes = [self.node() for _ in range(count)]
        for node in nodes:
            self.peers[node].near = [other.address for other in nodes if other is not node]
            node.startService()
        return nodes

    def default_address_node(self, **options: Any) -> Node:
        """Return a node that listens at the default address."""
        node = self.node(**options)
        self.peers[node].address = DEFAULT_ADDRESS
        return node

    def assert_merged(self, nodes: list[Node], seconds: float) -> None:
        """Assert that the nodes form one network within `seconds`, and receive each other's early broadcasts."""
        received = [received_by(node) for node in nodes]
        for number, node in enumerate(nodes):
            node.broadcast(f"first word of {number}")
        self.assertTrue(
            self.world.run_until(lambda: all(len(each) == len(nodes) - 1 for each in received), seconds), received
        )
        self.assertEqual({len(node.nodes_in_network) for node in nodes}, {len(nodes)})


class NoPeerFoundTests(SearchCase):
    """No other peer is running yet."""

    def test_first_peer_creates_the_network_logs_once_and_later_peers_join(self) -> None:
        one, two = self.discoverable_nodes(1)[0], self.node()
        joined = one.join_network()
        self.world.run(1)
        self.successResultOf(joined)
        self.successResultOf(one.when_ready())
        two.startService()
        self.peers[two].near = [one.address]
        self.assertEqual(len(self.warnings), 1)
        self.assertIn("No other peer was found, so this peer creates the network sim", self.warnings[0])
        joined = two.join_network()
        self.world.run(2)
        self.successResultOf(joined)
        self.assert_merged([one, two], 5)
        self.assertEqual(len(self.warnings), 1)

    def test_every_discovered_address_is_dialled_before_the_peer_continues_alone(self) -> None:
        """The addresses are dialled in random order, so several peers try."""
        server = self.node(genesis=True)
        server.startService()
        closed = [("10.9.9.9", port) for port in range(1, 32)]
        for _ in range(3):
            client = self.node()
            self.peers[client].look_around = lambda: succeed([*closed, server.address])
            client.startService()
            joined = client.join_network()
            self.world.run(GRACE_PERIOD)
            self.successResultOf(joined)
            self.assertEqual((client.has_company, self.warnings), (True, []))
            client.stopService()

    def test_query_is_repeated_if_no_peer_that_has_replied_can_be_reached(self) -> None:
        server, client = self.node(genesis=True), self.node()
        server.startService()
        replies = iter([[("10.9.9.9", 1), ("10.9.9.9", 2)]])
        self.peers[client].look_around = lambda: succeed(next(replies, [server.address]))
        client.startService()
        joined = client.join_network()
        self.world.run(GRACE_PERIOD)
        self.successResultOf(joined)
        self.assertEqual((client.has_company, self.warnings), (True, []))

    def test_peer_of_another_network_at_the_default_address_does_not_prevent_bootstrap(self) -> None:
        foreign, (one, two) = self.default_address_node(genesis=True), self.discoverable_nodes(2)
        self.peers[foreign].core.links.network = "another"
        foreign.startService()
        self.peers[one].near = []
        joined = one.join_network()
        self.world.run(GRACE_PERIOD)
        self.successResultOf(joined)
        self.assertFalse(one.is_refused)
        self.assertEqual(len(self.warnings), 1)
        self.assertIn("creates the network sim", self.warnings[0])
        self.assertIn("127.0.0.1:5050 belongs to a different network", self.warnings[0])
        two.join_network()
        self.assert_merged([one, two], 2 * DISCOVERY_INTERVAL)
        self.assertEqual(len(foreign.nodes_in_network), 1)

    def test_late_genesis_at_the_default_address_merges_with_the_network(self) -> None:
        one, genesis = self.discoverable_nodes(1)[0], self.default_address_node(genesis=True)
        one.join_network()
        self.world.run(20)
        genesis.startService()
        self.assert_merged([one, genesis], 2 * DISCOVERY_INTERVAL)

    def test_cancelled_search_leaves_a_peer_that_can_be_joined(self) -> None:
        one, two = self.discoverable_nodes(2)
        self.peers[one].near = []
        joined = one.join_network()
        joined.cancel()
        self.failureResultOf(joined, CancelledError)
        self.world.run(2 * GRACE_PERIOD)
        self.assertNoResult(one.when_ready())
        joined = two.join_network(*one.address)
        self.world.run(3)
        self.successResultOf(joined)

    def test_second_call_of_a_lone_peer_runs_discovery_immediately(self) -> None:
        one, two = self.discoverable_nodes(2)
        self.peers[one].near = self.peers[two].near = []
        for node in (one, two):
            node.join_network()
        self.world.run(1)
        self.peers[one].near = [two.address]
        self.successResultOf(one.join_network())
        self.assert_merged([one, two], 2)


class PeerFoundTests(SearchCase):
    """Another peer is running."""

    def test_default_address_takes_precedence_over_discovered_peers(self) -> None:
        genesis, (one, other) = self.default_address_node(genesis=True), self.discoverable_nodes(2)
        genesis.startService()
        other.join_network("10.9.9.9")
        joined = one.join_network()
        self.world.run(2)
        self.successResultOf(joined)
        self.assertEqual({len(genesis.nodes_in_network), len(one.nodes_in_network)}, {2})
        self.assertEqual(self.warnings, [])

    def test_slow_peer_at_the_default_address_is_awaited(self) -> None:
        genesis, one = self.default_address_node(genesis=True), self.discoverable_nodes(1)[0]
        genesis.startService()
        self.peers[genesis].freeze()
        joined = one.join_network()
        self.world.run(GRACE_PERIOD + 1)
        self.peers[genesis].thaw()
        self.assertNoResult(joined)
        self.world.run(2)
        self.successResultOf(joined)
        self.assertTrue(one.has_company)
        self.assertEqual(self.warnings, [])

    def test_peers_that_start_together_merge_without_losing_messages(self) -> None:
        for count in (2, 3, 5):
            nodes = self.discoverable_nodes(count)
            for node in nodes:
                node.join_network()
            self.assert_merged(nodes, 15)

    def test_peer_dialled_during_discovery_receives_the_first_messages(self) -> None:
        for seconds in (0.5, 1.5, 2.5):
            one, two = self.discoverable_nodes(2)
            found: Deferred[list[Any]] = Deferred()
            self.peers[two].look_around = lambda found=found: found  # type: ignore[method-assign]
            self.world.at(self.world.now + seconds, lambda one=one, found=found: found.callback([one.address]))
            for node in (one, two):
                node.join_network()
            self.assert_merged([one, two], 5)

    def test_two_separately_formed_pairs_merge(self) -> None:
        nodes = self.discoverable_nodes(4)
        pairs = nodes[:2], nodes[2:]
        for one, other in pairs:
            self.peers[one].near, self.peers[other].near = [other.address], [one.address]
        for node in nodes:
            node.join_network()
        self.world.run(2)
        self.assertEqual({len(node.nodes_in_network) for node in nodes}, {2})
        for node in nodes:
            self.peers[node].near = [other.address for other in nodes if other is not node]
        self.assert_merged(nodes, 2 * DISCOVERY_INTERVAL)
        for node in nodes:
            self.assertEqual(self.peers[node].core.detection.genesis, [DEFAULT_ADDRESS])

    def test_discovered_peer_that_waits_for_an_absent_genesis_is_joined(self) -> None:
        waits, one = self.discoverable_nodes(2)
        waits.join_network("10.9.9.9")
        joined = one.join_network()
        self.world.run(GRACE_PERIOD + 1)
        self.successResultOf(joined)
        self.assert_merged([waits, one], 2)

    def test_rejected_peer_creates_no_network_and_joins_once_admitted(self) -> None:
        genesis, one = self.default_address_node(genesis=True), self.discoverable_nodes(1)[0]
        self.peers[genesis].admit(AccessRules(keys=(derive_key(b"secret", "sim"),)))
        genesis.startService()
        joined = one.join_network()
        self.world.run(20)
        self.assertNoResult(joined)
        self.assertTrue(one.is_refused)
        self.assertEqual(self.warnings, [])
        self.peers[one].admit(AccessRules(keys=(derive_key(b"secret", "sim"),)))
        self.world.run(10)
        self.successResultOf(joined)


class InvitationTests(SearchCase):
    """`Node.invite`."""

    def test_valid_invitation_joins_and_damaged_or_expired_ones_are_rejected(self) -> None:
        one, two = self.discoverable_nodes(1)[0], self.discoverable_nodes(1)[0]
        one.join_network()
        self.world.run(1)
        line = one.invite(1)
        self.assertRaises(BadAddress, two.join_network, line[:-2])
        self.assertRaises(ValueError, one.invite, -1)
        joined = two.join_network(line)
        self.world.run(5)
        self.successResultOf(joined)
        self.assertTrue(one.has_company)
        old = Invitation([one.address], last_day=1).line()
        self.assertIn("has expired", str(self.assertRaises(BadAddress, two.join_network, old)))


class RestartedPeerTests(SearchCase):
    """A peer that has been a member of a network before."""

    def test_peer_waits_briefly_for_known_peers_then_continues_alone_and_reconnects(self) -> None:
        one, two = self.discoverable_nodes(2)
        for node in (one, two):
            self.peers[node].near = []
        two.join_network()
        self.world.run(1)
        one.join_network(*two.address)
        self.world.run(3)
        for node in (one, two):
            self.peers[node].kill()
        self.warnings.clear()
        self.peers[one].load()
        again = Node(self.world, shell=lambda reactor, settings: self.peers[one], config=self.world.config)
        again.startService()
        joined = again.join_network()
        self.world.run(GRACE_PERIOD - 1)
        self.assertNoResult(joined)
        self.world.run(2)
        self.successResultOf(joined)
        self.assertIn("The only known peer is unreachable", self.warnings[0])
        self.peers[two].restart()
        self.world.run(40)
        self.assertTrue(again.has_company)

    def test_peer_whose_only_known_peer_departed_does_not_report_a_new_network(self) -> None:
        for departs in (SimPeer.kill, SimPeer.leave):
            one, two = self.discoverable_nodes(2)
            two.join_network()
            one.join_network()
            self.assert_merged([one, two], 15)
            for node in (one, two):
                self.peers[node].near = []
            departs(self.peers[two])
            self.assertTrue(self.world.run_until(lambda one=one: not self.peers[one].core.membership.living, 60))
            self.peers[one].kill()
            self.warnings.clear()
            self.peers[one].load()
            again = Node(self.world, shell=lambda reactor, settings, one=one: self.peers[one], config=self.world.config)
            again.startService()
            again.join_network()
            self.world.run(GRACE_PERIOD + 1)
            self.assertEqual(
                {*self.warnings},
                {"The only known peer is unreachable. This peer continues alone until it can reconnect."},
            )
            self.peers[one].kill()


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
