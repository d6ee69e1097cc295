"""Tests for peers that may each create the network, and broadcast before they have met."""

from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from twisted_p2p.core.config import LAN
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.message_index import delivered
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World

SEEDS = sized(10, 200)


def begin(world: World, peers: Sequence[SimPeer], pause: float) -> None:
    """Start the peers as geneses, `pause` seconds apart, and broadcast one message from each."""
    addresses = [peer.address for peer in peers]
    for peer in peers:
        peer.start()
        peer.join(addresses, genesis=True)
        broadcast_from([peer])
        world.run(pause)


def missing(peers: Sequence[SimPeer]) -> list[tuple[SimPeer, SimPeer, bytes]]:
    """Return the receiver, origin and message of each missing delivery."""
    return [
        (peer, other, message)
        for peer in peers
        for other in peers
        for _, message in other.sent
        if peer is not other and message not in delivered(peer).get(other.places[message][0], ())
    ]


class FirstMessageTests(SynchronousTestCase):
    """Several geneses start together."""

    def test_geneses_partitioned_for_ten_minutes_exchange_all_messages(self) -> None:
        world = World(1)
        peers = [world.add() for _ in range(2)]
        world.cut(*peers)
        begin(world, peers, 100)
        for _ in range(5):
            broadcast_from(peers)
            world.run(100)
        world.heal()
        self.assertEqual((settles(world, 60), missing(peers)), ([], []))


class UnreachableAddressTests(SynchronousTestCase):
    """Only one of a peer's genesis addresses can be reached."""

    DEAD = tuple((f"40.0.{number}.1", 5050) for number in range(3))

    def test_genesis_finds_a_late_peer_within_one_probe_of_each_address(self) -> None:
        for seed in range(20):
            world = World(seed)
            seeker, late = world.add(), world.add()
            seeker.start()
            seeker.join([*self.DEAD, late.address], genesis=True)
            world.run(25)
            late.start()
            late.join([], genesis=True)
            world.run((len(self.DEAD) + 2) * LAN.departed_probe_interval)
            self.assertTrue(seeker.core.has_company, f"seed {seed}")
