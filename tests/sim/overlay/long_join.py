"""Withdraws a join at every point in time."""

from tests.sim.overlay.test_join import HostNameCase, WithdrawnCase, ready
from twisted_p2p.core.broadcast.state_transfer import BaselinePhase
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.scenario_helpers import build
from twisted_p2p.sim.world import World


class WithdrawnTests(WithdrawnCase):
    """The application withdraws a seed address."""

    def test_withdrawal_at_any_time_leaves_peer_either_alone_or_a_member(self) -> None:
        stayed_in = 0
        for step in range(40):
            world = World(step)
            members = build(world, 3)
            peer = world.add()
            peer.start()
            peer.join([members[0].address])
            world.run(step * 0.002)
            peer.withdraw(members[0].address)
            is_in = peer.core.has_company
            stayed_in += is_in
            world.run(20)
            known = {other.peer for other in (peer, *members * is_in)}
            self.assertEqual({*peer.core.membership.entries}, known, step)
            self.assertEqual(peer.peer in members[0].core.membership.entries, is_in, step)
            self.assertEqual(peer.core.baseline.phase is BaselinePhase.ALONE, not is_in, step)
            peer.join([members[0].address])
            self.assertEqual(settles(world, 15), [], step)
        self.assertTrue(0 < stayed_in < 40)


class HostNameTests(HostNameCase):
    """A host name resolves to several addresses."""

    def test_peers_that_share_one_seed_name_form_one_network(self) -> None:
        for seed in range(10):
            self.world = World(seed)
            self.setUp()
            for peer in self.peers:
                peer.start()
                peer.join([self.name])
                self.world.run(seed * 0.1)
            self.assertEqual(settles(self.world, 30), [], seed)
            self.assertEqual([ready(peer) for peer in self.peers], [1] * 4, seed)
