"""Peers that share a public address, as behind a carrier-grade NAT, and cannot connect to each other."""

from collections.abc import Sequence
from itertools import permutations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import HandOver, Kind, RequestReceived
from twisted_p2p.core.config import LAN
from twisted_p2p.sim.nat_routers import NatRouters
from twisted_p2p.sim.peer import Address, SimPeer
from twisted_p2p.sim.world import World

PUBLIC = "20.0.0.1"


class CarrierGradeNat(NatRouters):
    """Each subscriber has a second NAT, so no connection reaches it, not even from another subscriber."""

    def lets_in(self, dialler: SimPeer, target: SimPeer, dialled: Sequence[Address]) -> bool:
        return target not in self.public_ips


class SharedNatTests(SynchronousTestCase):
    """A public server, and Ann and Bob behind one public address."""

    def build(self, routers: NatRouters) -> None:
        """Start the three peers."""
        self.world = World(1)
        self.world.routers = routers
        self.server = self.world.genesis(address=("30.0.0.1", 5050))
        self.ann, self.bob = (self.world.newcomer(home=PUBLIC) for _ in range(2))
        self.world.run(15)

    def carry(self, give: bool) -> list[HandOver]:
        """Ann requests a piece link to Bob. Return what her shell is handed."""
        before = len(self.ann.handed)
        self.ann.run(lambda core, now: core.carry(self.bob.peer, give, now))
        self.world.run(8)
        return self.ann.handed[before:]

    def test_piece_link_uses_the_relay_if_the_direct_dial_fails(self) -> None:
        """Files use a rate-limited relay connection, whether or not an earlier dial has already failed."""
        self.build(CarrierGradeNat())
        for count, give in enumerate((False, True, False, True), 1):
            if count > 2:
                self.ann.core.links.dials.clear_backoffs()
            [handed] = self.carry(give)
            self.assertEqual((bool(handed.link), handed.give), (True, give))
            self.assertEqual(self.server.core.relay_server.circuit_count, count)
        self.assertNotIn(Kind.FAILED, {change.kind for peer in self.world.peers for change in peer.changes})

    def test_piece_link_is_direct_within_one_lan(self) -> None:
        """Two laptops on one LAN do not send files through the server."""
        self.build(NatRouters())
        [handed] = self.carry(give=False)
        self.assertEqual((bool(handed.link), self.server.core.relay_server.circuit_count), (True, 0))

    def test_failure_is_reported_once_if_the_relay_fails_too(self) -> None:
        """The fetch learns that there is no link, and the peer does not retry without end."""
        self.build(CarrierGradeNat())
        self.server.core.relay_server.is_supported = False
        self.assertEqual(self.carry(give=False), [HandOver(0, self.bob.peer, give=False, is_ours=True)])

    def test_message_uses_the_recipients_relay_if_the_direct_dial_fails(self) -> None:
        """A direct message arrives although the sender has no link to the recipient's relay."""
        world = World(1, attrs.evolve(LAN, doors_target=1))
        world.routers = CarrierGradeNat()
        servers = [world.genesis(address=("30.0.0.1", 5050))]
        servers += [world.newcomer(address=(f"30.{number}.0.1", 5050)) for number in range(1, 4)]
        world.run(5)
        nat_peers = [world.newcomer(server, home=PUBLIC) for server in servers]
        world.run(60)
        ann, bob = next(
            (ann, bob)
            for ann, bob in permutations(nat_peers, 2)
            if not any(map(ann.core.requester.link_with, bob.core.overlay.active))
        )
        received: list[RequestReceived] = []
        bob.on_asked = received.append
        ann.ask(bob.peer, 30)
        world.run(10)
        self.assertEqual([asked.peer for asked in received], [ann.peer])
