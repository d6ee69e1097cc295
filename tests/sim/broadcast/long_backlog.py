"""A sender keeps what no other peer has, and delivers it however late."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.released import PREVIOUS
from tests.released.peers import add_released
from tests.scale import sized
from twisted_p2p.core.actions import BacklogDropped
from twisted_p2p.core.broadcast import backlog
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.wire import History
from twisted_p2p.sim.delivery_checks import validity
from twisted_p2p.sim.message_index import messages_of
from twisted_p2p.sim.peer import CommitOutcome, SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World

HOUR = 3_600.0
DAY = 24 * HOUR
HALF_A_DAY = attrs.evolve(LAN, retention_age=DAY / 2)


class BacklogCase(SynchronousTestCase):
    """A hub, a sensor and a third peer, with the default settings. Idle time passes as a suspension of all peers."""

    def begin(self, peers: int = 3, config: Config = LAN) -> None:
        self.world = World(1, config)
        self.hub, self.sensor, *self.rest = build(self.world, peers)
        broadcast_from([self.hub, self.sensor])
        self.world.run(15)

    def wait(self, seconds: float) -> None:
        while seconds > 0:
            running = self.world.running
            for peer in running:
                peer.freeze()
            self.world.run(min(seconds, 6 * HOUR))
            for peer in running:
                peer.thaw()
            self.world.run(1)
            seconds -= 6 * HOUR

    def measure(self, readings: int, interval: float) -> None:
        for _ in range(readings):
            broadcast_from([self.sensor])
            self.wait(interval)

    def unplug(self) -> None:
        self.world.unplug(self.sensor)
        broadcast_from([self.sensor])  # into links that still seem to work
        self.world.run(45)

    def received(self, peer: SimPeer) -> list[bytes]:
        bundles = [bundle for bundle in peer.received if bundle.origin == self.sensor.peer]
        return [message for bundle in bundles for message in messages_of(bundle.messages)]

    def assert_complete(self, *peers: SimPeer) -> None:
        """Assert that the peers receive every reading once and in order, without a gap."""
        sent = [message for _, message in self.sensor.sent]
        self.world.run_until(lambda: all(len(self.received(peer)) >= len(sent) for peer in peers), 300)
        self.world.run(15)
        for peer in peers:
            self.assertEqual(self.received(peer), sent)
            self.assertEqual([gap for gap in peer.gaps if gap.origin == self.sensor.peer], [])


class OutageTests(BacklogCase):
    def test_sender_that_is_offline_for_weeks_and_loses_power_hourly_delivers_every_reading(self) -> None:
        """A peer that syncs each commit loses nothing, so a power failure is a kill and a new boot."""
        self.begin()
        self.unplug()
        for _ in range(24 * sized(3, 30)):
            self.measure(sized(1, 6), sized(3_540, 590))
            self.sensor.kill()
            self.wait(54)
            self.sensor.restart()
        self.world.plug(self.sensor)
        self.assert_complete(self.hub, *self.rest)

    def test_backlog_in_hundreds_of_streams_arrives_in_order(self) -> None:
        """Without a sync for each commit, every power failure starts a stream."""
        self.begin()
        self.unplug()
        for _ in range(sized(110, 720)):
            self.measure(1, HOUR)
            self.sensor.lose_power()
            self.sensor.restart()
        self.world.plug(self.sensor)
        self.assert_complete(self.hub, *self.rest)

    def test_sender_that_wakes_briefly_for_days_delivers_every_reading(self) -> None:
        """No link confirms its clock, so its downtimes add up, and each later start looks like a rejoin."""
        self.begin()
        self.unplug()
        for _ in range(16):
            self.sensor.kill()
            self.wait(6 * HOUR)
            self.sensor.restart()
            self.measure(1, 10)
        self.world.plug(self.sensor)
        self.assert_complete(self.hub, *self.rest)

    def test_whole_network_that_rejoins_as_new_delivers_the_backlog_once(self) -> None:
        self.begin(2)
        self.hub.kill()
        self.measure(3, HOUR)
        self.sensor.kill()
        self.wait(5 * DAY)
        self.hub.restart()
        self.sensor.restart()
        self.world.run(60)
        delivered = [bundle.seq for bundle in self.hub.received]
        self.assertEqual((delivered[-3:], delivered.count(1) <= 1, self.hub.gaps), ([2, 3, 4], True, []))

    def test_sender_that_rejoins_as_new_delivers_its_backlog_once(self) -> None:
        self.begin()
        self.unplug()
        self.measure(3, HOUR)
        self.sensor.kill()
        self.wait(5 * DAY)
        self.world.plug(self.sensor)
        self.sensor.restart()
        broadcast_from([self.sensor])
        self.assert_complete(self.hub, *self.rest)

    def test_only_receiver_that_rejoins_as_new_gets_the_backlog(self) -> None:
        for is_founder in (True, False):
            self.begin(2)
            if not is_founder:
                self.hub, self.sensor = self.sensor, self.hub
            self.hub.kill()
            self.measure(6, 6 * HOUR)
            self.sensor.lose_power()
            self.sensor.restart()
            self.measure(6, 6 * HOUR)
            self.hub.restart()
            self.world.run(120)
            readings = [message for _, message in self.sensor.sent[1:]]
            self.assertEqual((self.received(self.hub)[-12:], self.hub.gaps), (readings, []))
            self.assertEqual(len(set(self.received(self.hub))), len(self.received(self.hub)))

    def test_receiver_that_rejoins_gets_each_missed_reading_or_a_gap(self) -> None:
        """The third peer has confirmed the readings, so they expire. The sensor starts a stream meanwhile."""
        for is_founder in (True, False):
            self.begin(config=HALF_A_DAY)
            away = self.hub if is_founder else self.rest[0]
            away.kill()
            self.world.run(60)
            self.measure(6, 6 * HOUR)
            self.sensor.lose_power()
            self.sensor.restart()
            for _ in range(6):
                self.measure(1, 6 * HOUR)
                self.world.run(70)
            away.restart()
            self.world.run(120)
            received, missed = self.received(away), [message for _, message in self.sensor.sent[1:]]
            self.assertEqual(len(set(received)), len(received))
            self.assertEqual((received[-1], missed[0] in received), (missed[-1], False))
            self.assertEqual(validity(self.world, self.world.running), [])
            self.assertEqual(len({gap.epoch for gap in away.gaps}), 2)

    def test_new_peer_whose_baseline_covers_the_backlog_does_not_confirm_it(self) -> None:
        self.begin(2)
        self.hub.kill()
        self.measure(3, HOUR)
        newcomer = self.world.newcomer(self.sensor)
        self.world.run(30)
        self.sensor.kill()
        self.sensor.restart()
        for _ in range(4):
            self.wait(6 * HOUR)
            self.world.run(70)
        self.assertEqual(self.received(newcomer), [])
        self.hub.restart()
        self.assert_complete(self.hub)

    def test_power_failure_just_after_a_baseline_does_not_let_the_new_peer_confirm_the_backlog(self) -> None:
        self.begin(2)
        self.hub.kill()
        self.measure(3, HOUR)
        self.sensor.write_back()
        self.world.newcomer(self.sensor)
        self.world.run(5)
        self.sensor.lose_power()
        self.sensor.restart()
        for _ in range(4):
            self.world.run(70)
            self.wait(6 * HOUR)
        self.hub.restart()
        self.assert_complete(self.hub)

    def test_backlog_outlives_the_only_neighbour_that_has_confirmed_it(self) -> None:
        self.begin()
        self.unplug()
        self.measure(3, 6 * HOUR)
        self.world.partition([self.hub], [self.sensor, *self.rest])
        self.world.plug(self.sensor)
        self.assert_complete(*self.rest)
        self.rest[0].kill()
        self.world.run(45)
        self.wait(DAY)
        self.world.heal()
        self.assert_complete(self.hub)

    def test_old_streams_outlive_the_only_neighbour_that_has_confirmed_them(self) -> None:
        self.begin(3, attrs.evolve(LAN, max_epochs=12))
        self.unplug()
        for _ in range(8):
            self.measure(1, 100)
            self.sensor.lose_power()
            self.sensor.restart()
        self.world.partition([self.hub], [self.sensor, *self.rest])
        self.world.plug(self.sensor)
        self.assert_complete(*self.rest)
        self.rest[0].kill()
        for _ in range(5):
            self.world.run(70)
            self.wait(6 * HOUR)
        self.world.heal()
        self.assert_complete(self.hub)

    def test_short_visits_of_new_peers_do_not_grow_the_tracked_ranges_without_bound(self) -> None:
        self.patch(backlog, "_MAX_RANGES", 3)
        self.begin(2)
        self.hub.kill()
        for _ in range(6):
            self.measure(1, 10)
            visitor = self.world.newcomer(self.sensor)
            self.world.run(5)
            broadcast_from([self.sensor])
            self.world.run(10)
            visitor.kill()
        self.assertLessEqual(len(self.sensor.log.protected.ranges[self.sensor.stream]), 4)
        self.wait(DAY)
        self.hub.restart()
        self.world.run(120)
        self.assertLessEqual({message for _, message in self.sensor.sent[1::2]}, {*self.received(self.hub)})

    def downgrade_log(self) -> None:
        """Stop the sensor, and remove from its log what an earlier release would not have stored."""
        self.sensor.kill()
        values = self.sensor.log.saved.values
        for name in [name for name in values if "backlog" in name]:
            del values[name]

    def test_log_of_an_earlier_release_is_not_sent_again_after_a_rejoin(self) -> None:
        self.world = World(1, LAN)
        self.hub = add_released(self.world, PREVIOUS)
        self.hub.start()
        self.hub.join([], genesis=True)
        self.sensor = self.world.newcomer(self.hub)
        self.world.run(10)
        self.measure(3, 10)
        self.downgrade_log()
        self.hub.kill()
        self.wait(5 * DAY)
        self.hub.restart()
        self.sensor.restart()
        self.world.run(60)
        broadcast_from([self.sensor])
        self.assert_complete(self.hub)

    def test_backlog_in_the_log_of_an_earlier_release_is_kept(self) -> None:
        self.begin(2)
        self.unplug()
        self.measure(3, HOUR)
        self.downgrade_log()
        self.sensor.restart()
        self.wait(DAY)
        self.world.plug(self.sensor)
        self.assert_complete(self.hub)

    def test_delivered_backlog_expires_after_the_age_limit(self) -> None:
        self.begin(2, HALF_A_DAY)
        self.unplug()
        self.measure(4, 6 * HOUR)
        self.world.plug(self.sensor)
        self.assert_complete(self.hub)
        self.wait(11 * HOUR)
        self.world.run(130)
        self.assertEqual(self.sensor.log.floor(self.sensor.stream), 2)
        self.wait(2 * HOUR)
        self.world.run(130)
        self.assertEqual(self.sensor.log.floor(self.sensor.stream), len(self.sensor.sent))
        self.assertEqual([name for name in self.sensor.log.saved.values if name.startswith("backlog")], [])

    def test_full_log_drops_other_peers_bundles_first_and_reports_the_loss_of_its_own(self) -> None:
        self.begin(2, attrs.evolve(LAN, retention_count=20))
        broadcast_from([self.hub], 8)
        self.world.run(15)
        events: list[object] = []
        self.sensor.listeners.append(events.append)
        self.unplug()
        self.measure(18, 100)
        self.assertEqual([event for event in events if isinstance(event, BacklogDropped)], [])
        self.measure(5, 100)
        self.assertEqual(max(event.total for event in events if isinstance(event, BacklogDropped)), 5)
        self.world.plug(self.sensor)
        self.world.run(120)
        self.assertEqual([(gap.first, gap.last) for gap in self.hub.gaps], [(2, 6)])

    def test_age_limit_applies_silently_without_keep_unsent(self) -> None:
        self.begin(2, attrs.evolve(HALF_A_DAY, keep_unsent=0))
        events: list[object] = []
        self.sensor.listeners.append(events.append)
        self.unplug()
        self.measure(2, DAY)
        self.assertEqual(self.sensor.log.floor(self.sensor.stream), len(self.sensor.sent))
        self.assertEqual([event for event in events if isinstance(event, BacklogDropped)], [])


class RejoinTests(BacklogCase):
    """The third peer misses a reading that expires and one that is retained, and then rejoins."""

    def miss_readings(self, has_received: bool) -> SimPeer:
        self.world = World(1, attrs.evolve(LAN, retention_age=100.0, departed_keep=100.0, clock_ahead=30.0))
        self.hub, self.sensor, away = build(self.world, 3)
        broadcast_from([self.sensor] * has_received)
        self.world.run(15)
        away.kill()
        for pause in (30, 330):
            self.world.run(pause)
            broadcast_from([self.sensor])
        self.world.run(2)
        return away

    def outcome(self, peer: SimPeer) -> tuple[list[int], list[tuple[int, int]]]:
        self.world.run(60)
        return [bundle.seq for bundle in peer.received], [(gap.first, gap.last) for gap in peer.gaps]

    def test_second_source_of_history_does_not_move_a_resumed_stream_back(self) -> None:
        away = self.miss_readings(has_received=True)
        away.history = History(count=1)
        away.restart()
        self.assertEqual(self.outcome(away), ([1, 3], [(2, 2)]))

    def test_peer_without_tombstones_that_crashes_while_it_rejoins_still_gets_its_gap(self) -> None:
        away = self.miss_readings(has_received=False)
        away.on_commit = lambda: (
            CommitOutcome.DIES_AFTER if away.core.restart_state.downtime.has_linked else CommitOutcome.WORKS
        )
        away.restart()
        self.world.run(6)
        self.assertFalse(away.running)
        away.on_commit = lambda: CommitOutcome.WORKS
        away.restart()
        self.assertEqual(self.outcome(away), ([2], [(1, 1)]))
