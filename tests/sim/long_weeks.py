"""Fault plans that span weeks. `python -m tests.sim.weeks_fuzz` runs more of them."""

import attrs
import pytest
from twisted.trial.unittest import SynchronousTestCase

from tests.sim.weeks_fuzz import DAY, Fleet, generate_plan, play
from twisted_p2p.core.config import LAN
from twisted_p2p.sim.fault_plan import FaultPlan
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World

HALF_A_DAY = attrs.evolve(LAN, retention_age=DAY / 2)


class WeeksTests(SynchronousTestCase):
    def check(self, seed, outcome, config=LAN):
        result = play(attrs.evolve(generate_plan(seed), config=config))
        self.assertEqual(result.violations, [])
        self.assertGreater(result.happened[outcome], 0)

    def test_sender_that_reboots_over_100_times_is_not_muted(self):
        self.check(6, "over 100 reboots")

    def test_peers_with_unequal_retention_deliver_a_backlog_once(self):
        self.check(21, "unequal retention")

    def test_returning_peer_delivers_nothing_twice_although_its_baseline_is_older_than_its_log(self):
        self.check(26, "returns after being forgotten", HALF_A_DAY)

    @pytest.mark.nightly
    def test_checker_notices_a_sender_that_discards_its_backlog(self):
        plan = generate_plan(7)
        result = play(attrs.evolve(plan, config=attrs.evolve(HALF_A_DAY, keep_unsent=0)))
        self.assertIn("backlog: ", result.violations[0])


class OldStreamTests(SynchronousTestCase):
    """A sender starts 60 streams while a receiver is away. The other peers stop announcing the first ten."""

    def setUp(self, config=HALF_A_DAY):
        self.fleet = Fleet(World(1, config))
        self.world = self.fleet.world
        self.fleet.begin(FaultPlan(1, 3, config, (0.01, 0.1), 0.0, 0.0, ()))
        self.hub, self.sender, self.receiver = self.world.peers

    def reboot(self, times, then, bundles=(2,)):
        for number in range(times):
            self.sender.lose_power()
            self.sender.restart()
            for _ in range(bundles[number % len(bundles)]):  # The newest bundle of a stream never expires.
                broadcast_from([self.sender])
                self.world.run(1)
        self.world.run(70)
        for _ in range(round(then / DAY * 4)):
            self.fleet.suspend(DAY / 4)
            self.world.run(65)

    def epochs(self):
        return sorted({stream[1] for stream, _ in self.sender.places.values()})

    def check_absence(self, days):
        self.world.unplug(self.receiver)
        self.reboot(60, then=days * DAY)
        self.world.plug(self.receiver)
        self.world.run(180)
        self.assertEqual([gap.epoch for gap in self.receiver.gaps], self.epochs())
        self.assertEqual(len(self.hub.core.positions.unannounced(self.sender.peer)), 10)

    def test_receiver_gets_gaps_for_streams_that_are_no_longer_announced(self):
        self.check_absence(days=0.75)

    def test_receiver_gets_all_messages_with_the_default_retention(self):
        self.setUp(LAN)
        self.world.unplug(self.receiver)
        self.reboot(60, then=1.5 * DAY)
        self.world.plug(self.receiver)
        self.world.run(180)
        self.assertEqual((len(self.receiver.received), self.receiver.gaps), (len(self.hub.received), []))
        self.assertEqual([each.epoch for each in self.receiver.received[::2]], self.epochs())

    def test_receiver_gets_gaps_for_forgotten_streams(self):
        self.check_absence(days=1.5)

    def test_receiver_that_rejoins_gets_gaps_from_where_it_stopped(self):
        self.reboot(3, then=0)
        received = self.epochs()
        self.receiver.kill()
        self.reboot(60, then=2.25 * DAY)
        self.receiver.restart()
        self.world.run(120)
        self.assertEqual([gap.epoch for gap in self.receiver.gaps], self.epochs()[len(received) :])

    def test_streams_from_before_the_join_are_no_gaps(self):
        self.reboot(60, then=1.5 * DAY)
        newcomer, before = self.world.newcomer(), self.epochs()
        self.world.run(10)
        self.world.unplug(newcomer)
        self.reboot(1, then=0.75 * DAY)
        self.world.plug(newcomer)
        self.world.run(120)
        self.assertEqual([gap.epoch for gap in newcomer.gaps], self.epochs()[len(before) :])

    def test_slow_return_gives_a_later_joiner_no_gaps(self):
        """A stream without a gap makes the next one wait for a search of its own, so the return takes minutes."""
        self.receiver.kill()
        self.reboot(72, then=1.5 * DAY, bundles=(2, 1, 2, 2))
        newcomer = self.world.newcomer()
        self.world.run(10)
        self.receiver.restart()
        self.world.run(600)
        self.assertEqual([gap.epoch for gap in self.receiver.gaps[:22]], self.epochs()[:22])
        self.assertEqual(newcomer.gaps, [])


class ShutdownTests(SynchronousTestCase):
    """A receiver misses three messages, and then all peers are off for longer than the retention."""

    def setUp(self):
        self.world = World(1, LAN)
        self.hub, self.sender, self.receiver = self.world.genesis(), self.world.newcomer(), self.world.newcomer()
        self.world.run(30)
        self.receiver.kill()
        for _ in range(3):
            broadcast_from([self.sender])
            self.world.run(1)
        for peer in self.sender, self.hub:
            peer.leave()
            self.world.run(30)
        self.world.run(33 * DAY)

    def restart(self):
        for peer in self.hub, self.sender, self.receiver:
            peer.restart()
            self.world.run(90)

    def gaps(self):
        return [(gap.origin, gap.first, gap.last) for gap in self.receiver.gaps]

    def test_receiver_gets_a_gap_from_a_silent_sender_that_is_its_neighbour(self):
        self.restart()
        self.assertEqual(self.gaps(), [(self.sender.peer, 1, 3)])

    def test_receiver_gets_a_gap_once_a_distant_sender_has_started_a_new_stream(self):
        self.world.cut(self.sender, self.receiver)
        self.restart()
        broadcast_from([self.sender])
        self.world.run(90)
        self.assertEqual((self.gaps(), len(self.receiver.received)), ([(self.sender.peer, 1, 3)], 1))
