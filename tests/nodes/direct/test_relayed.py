"""Tests for direct messages and requests that are relayed to peers behind NAT."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import Node, PeerAway, PeerLost
from twisted_p2p.core.actions import Reason
from twisted_p2p.settings import Settings
from twisted_p2p.sim.nat_routers import NatPortPolicy
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.testing import MemoryNetwork


class RelayedRequestTests(SynchronousTestCase):
    """Two public peers, and three peers that are each behind their own NAT."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        # Any positive share of NATed peers gives the public peers Internet addresses.
        self.network.world.at_home = 1e-9
        # Symmetric NATs prevent direct links, so that messages must be relayed.
        self.network.world.routers.usual = NatPortPolicy.DRAWS
        self.public = [self.network.node() for _ in range(2)]
        self.nat_peers = [self.behind_nat(f"20.1.{n}.1") for n in range(3)]
        self.network.settle()
        self.network.advance(20)
        for node in (*self.public, *self.nat_peers):
            node.on_direct(lambda request, node=node: [request.message, node.peer])

    def behind_nat(self, router: str) -> Node:
        """Return a started node behind the NAT with the public address `router`."""
        made: list[SimPeer] = []

        def shell(world: Any, settings: Settings) -> SimPeer:
            made.append(self.network.world.add(home=router))
            return made[0]

        node = Node(self.network.world, join=[self.public[0].address], config=self.network.world.config, shell=shell)
        self.network._peers[node] = made[0]
        node.startService()
        return node

    def ask(self, one: Node, other: Node, value: Any = 1) -> Any:
        return self.network.result(one.ask(other.peer, value))

    def test_every_peer_can_ask_every_other_peer_through_a_relay_if_necessary(self) -> None:
        for one in (*self.public, *self.nat_peers):
            for other in (*self.public, *self.nat_peers):
                if one is not other:
                    self.assertEqual(self.ask(one, other, "hello"), ["hello", other.peer])
        relayed = sum(node.shell.core.relayed_messages._routes != {} for node in self.nat_peers)
        self.assertEqual(relayed, 3)

    def test_killed_nat_peer_fails_pending_requests_as_lost_and_new_ones_as_away(self) -> None:
        one, other, _ = self.nat_peers
        other.on_direct(lambda request: Deferred())
        waiting = one.ask(other.peer, 1, timeout=None)
        self.network.advance(1)
        self.network.kill(other)
        self.assertRaises(PeerLost, self.network.result, waiting)
        self.assertRaises(PeerAway, self.ask, one, other)

    def test_message_to_a_peer_that_restarts_immediately_fails_with_peer_lost(self) -> None:
        """The sender cannot know whether the message arrived."""
        one, other, _ = self.nat_peers
        other.on_direct(lambda message: Deferred())
        self.network.result(one.send(other.peer, 1))
        waiting = one.send(other.peer, 2)
        self.network.advance(1)
        self.network.kill(other)
        self.network._peers[other].restart()
        self.assertRaises(PeerLost, self.network.result, waiting)

    def test_response_arrives_after_the_relay_has_dropped_the_responder(self) -> None:

        def displace(node: Node) -> None:
            door = self.network._peers[node]
            link = door.core.overlay.active[self.nat_peers[1].peer]
            door.do(lambda now: door.core.link_fault(link.id, Reason.DISPLACED, now))

        self.answer_after(displace, 10)

    def test_request_fails_over_to_another_relay_and_is_handled_once(self) -> None:
        self.answer_after(self.network.kill, 3)

    def answer_after(self, strike: Callable[[Node], object], seconds: float) -> None:
        """Apply `strike` to the relay of a pending request, and assert that it is handled and answered once."""
        one, other, _ = self.nat_peers
        received: list[Deferred[str]] = []
        other.on_direct(lambda request: received.append(Deferred()) or received[-1])
        waiting = one.ask(other.peer, 1, timeout=None)
        self.network.advance(1)
        [way] = [way for way in one.shell.core.relayed_messages._routes.values() if way.link.pending_requests]
        strike(next(node for node in self.public if node.peer == way.relay_link.peer))
        self.network.advance(seconds)
        received[0].callback("still there")
        self.assertEqual(self.network.result(waiting), "still there")
        self.assertEqual(len(received), 1)

    def test_request_without_any_relay_fails_with_peer_away(self) -> None:
        one, other, _ = self.nat_peers
        for node in self.public:
            self.network.kill(node)
        self.network.advance(1)
        error = self.assertRaises(PeerAway, self.ask, one, other)
        self.assertIn("behind NAT", str(error))

    def test_largest_request_fits_and_100_concurrent_requests_keep_their_order(self) -> None:
        one, other, _ = self.nat_peers
        self.assertEqual(self.ask(one, other, "x" * 261_900)[0], "x" * 261_900)
        received: list[int] = []
        other.on_direct(lambda request: received.append(request.message))
        asked = [one.ask(other.peer, n) for n in range(100)]
        for each in asked:
            self.network.result(each)
        self.assertEqual(received, [*range(100)])
