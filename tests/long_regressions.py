"""Regression tests that need long simulations."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import Kind
from twisted_p2p.core.config import LAN
from twisted_p2p.core.joining.restart_state import HOUSEKEEPING_INTERVAL
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World


class ForgottenStreamTests(SynchronousTestCase):
    """Forgotten streams are not revived."""

    def test_streams_of_long_departed_peer_are_forgotten_without_gaps(self) -> None:
        config = attrs.evolve(LAN, retention_age=5 * HOUSEKEEPING_INTERVAL, departed_keep=10 * HOUSEKEEPING_INTERVAL)
        world = World(1, config)
        world.genesis()
        for _ in range(4):
            world.run(13)
            world.newcomer()
        self.assertEqual(settles(world, 30), [])
        broadcast_from([world.peers[-1]], 5)
        world.run(1)
        world.peers[-1].leave()
        world.run(30 * HOUSEKEEPING_INTERVAL)
        self.assertEqual([gap for peer in world.running for gap in peer.gaps], [])
        self.assertEqual({len(peer.core.positions) for peer in world.running}, {0})


class SlowJoinTests(SynchronousTestCase):
    def test_join_succeeds_if_baseline_takes_longer_than_neighbour_timeout(self) -> None:
        world = World(5, config=attrs.evolve(LAN, page=2), latency=(0.2, 0.21))
        peers = build(world, 20)
        broadcast_from(peers)
        world.run(30)
        newcomer = world.newcomer()
        world.run(30)
        self.assertIn(Kind.READY, [changed.kind for changed in newcomer.changes])


class GroupingTests(SynchronousTestCase):
    """The result of membership updates does not depend on how they are grouped into frames."""

    def test_newcomer_gets_no_events_about_previously_failed_peers(self) -> None:
        for seed in range(6):
            world = World(seed)
            victims = build(world, 10)[3:5]
            for victim in victims:
                victim.kill()
            world.run(40)
            newcomer = world.newcomer()
            world.run(20)
            for victim in victims:
                self.assertEqual([c.kind for c in newcomer.changes if c.peer == victim.peer], [], seed)
