"""Tests that forgotten streams are not delivered again after restarts or long absences."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.config import LAN
from twisted_p2p.sim.delivery_checks import integrity
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World

CONFIG = attrs.evolve(LAN, departed_keep=60.0, retention_age=240.0, gap_patience=5.0)
FORGET_TIME = CONFIG.departed_keep + 2 * CONFIG.retention_age
"""Seconds after which all peers have forgotten the streams of a departed peer."""


class ForgettingCase(SynchronousTestCase):
    """The set-up and helpers of the quick and the long `ForgettingTests`."""

    def setUp(self) -> None:
        self.world = World(1, CONFIG)
        _, _, self.speaker, self.other = build(self.world, 4)
        broadcast_from([self.speaker], 5)
        self.world.run(5)

    def assert_once(self) -> None:
        """Assert that all peers exchange messages, without duplicates or gaps."""
        self.world.run(FORGET_TIME)
        broadcast_from(self.world.running)
        self.assertEqual(settles(self.world, 60), [])
        self.assertEqual(integrity(self.world, self.world.running), [])
        self.assertEqual([peer.gaps for peer in self.world.running if peer.gaps], [])


class ForgettingTests(ForgettingCase):
    """Four peers, one of which has broadcast and then departs permanently or for a long time."""

    def test_restart_shortly_before_stream_is_forgotten_causes_no_duplicates(self) -> None:
        self.speaker.leave()
        self.world.run(FORGET_TIME - 120)
        self.other.kill()
        self.world.run(2)
        self.other.restart()
        self.assert_once()

    def test_messages_that_outlive_the_age_limit_while_waiting_to_join_are_delivered(self) -> None:
        lonely, away = self.world.add(), ("10.9.9.9", 5050)
        lonely.start()
        lonely.join([away])
        broadcast_from([lonely], 3)
        self.world.run(FORGET_TIME + 120)
        broadcast_from([lonely])
        lonely.join([away, self.speaker.address])
        self.assertEqual(settles(self.world, 60), [])
        for peer in self.world.running:
            if peer is not lonely:
                self.assertEqual(peer.gaps, [])
                self.assertEqual([bundle.seq for bundle in peer.received if bundle.origin == lonely.peer], [1, 2, 3, 4])

    def test_messages_broadcast_with_wrong_clock_are_sent_once_it_is_corrected(self) -> None:
        """The restarted newcomer seems to have been down for years, but no peer knew it before."""
        new = self.world.add()
        new.clock_error = -3e8
        new.start()
        new.join([self.speaker.address])
        self.world.run(1)
        broadcast_from([new], 3)
        new.kill()
        new.restart()
        self.world.run(20)
        self.assertIsNone(new.member_since)
        new.clock_error = 0.0
        self.assertEqual(settles(self.world, 60), [])
        for peer in self.world.running:
            if peer is not new:
                self.assertEqual([bundle.seq for bundle in peer.received if bundle.origin == new.peer], [1, 2, 3])
