"""Tests for access control in a network: key rotation and deny lists."""

from ipaddress import ip_network

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import Kind
from twisted_p2p.core.directory.membership import CUT_OFF
from twisted_p2p.core.links.access import AccessRules, PeerList
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World


def failed(peers: list[SimPeer]) -> set[str]:
    """Return the ids that were reported as failed to any of `peers`, except by a peer that has no neighbour left."""
    changes = (change for peer in peers for change in peer.changes)
    return {change.peer for change in changes if change.kind is Kind.FAILED and change.reason != CUT_OFF}


class DeniedPeerTests(SynchronousTestCase):
    """Peers that are not admitted."""

    def test_connection_from_a_denied_address_is_closed_without_a_reason_as_on_real_sockets(self) -> None:
        world = World()
        server, client = world.genesis(), world.newcomer()
        server.admit(AccessRules(deny=PeerList.of(ranges=[ip_network(client.address[0])])))
        world.run(1)
        self.assertEqual({each.host for each in server.refused}, {client.address[0]})
        self.assertEqual((server.traffic.bytes_out, client.refused), (0, []))

    def test_messages_of_denied_peer_still_arrive_through_other_peers(self) -> None:
        """A deny list is not a message filter."""
        world = World(1)
        members = build(world, 8)
        denied, one = members[2], members[5]
        one.admit(AccessRules(deny=PeerList.of([denied.peer])))
        world.run(60)
        self.assertNotIn(denied.peer, one.core.overlay.active)
        broadcast_from([denied])
        self.assertEqual(settles(world, 10), [])
        self.assertEqual([bundle.origin for bundle in one.received], [denied.peer])
        self.assertEqual(failed(members), set())
