"""The invariant `named_first` finds a reply that precedes its question."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.broadcast import log_order
from twisted_p2p.core.broadcast.dependencies import Dependencies
from twisted_p2p.sim.delivery_checks import named_first
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World


class NamedFirstTests(SynchronousTestCase):
    def violations_after_an_absence(self):
        world = World(1)
        world.reply_share = 1.0
        *speakers, absent = build(world, 4)
        absent.kill()
        for speaker in speakers * 4:
            broadcast_from([speaker])
            world.run(0.5)
        absent.restart()
        world.run(20)
        self.assertGreaterEqual(len(absent.received), 12)
        return named_first(world, world.honest)

    def test_peers_that_wait_pass(self):
        self.assertEqual(self.violations_after_an_absence(), [])

    def test_peer_that_does_not_wait_is_found(self):
        self.patch(Dependencies, "must_wait", lambda *_: False)
        self.patch(log_order, "ORDERED_BUNDLES", 0)
        self.assertIn("did not mark it", self.violations_after_an_absence()[0])
