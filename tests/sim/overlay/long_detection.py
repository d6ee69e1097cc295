"""Tests that failure detection finds failed peers and does not accuse live ones."""

import json
from collections import Counter
from statistics import fmean, quantiles

import attrs
import pytest
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.config import LAN, TEST
from twisted_p2p.sim.core_checks import directories_equal
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.message_index import delivered
from twisted_p2p.sim.paper import failure_detection
from twisted_p2p.sim.paper.failure_detection import DetectionWorld, PauseSchedule
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World


def count_changes(peers: list[SimPeer], kind: Kind) -> Counter[str]:
    """Count the membership changes of `kind` that `peers` received, by subject, except those of a cut-off peer."""
    changes = (change for peer in peers for change in peer.changes)
    return Counter(change.peer for change in changes if change.kind is kind and change.reason != "cut-off")


class TruePositiveTests(SynchronousTestCase):
    """Failed peers are detected."""

    def test_killed_paused_or_unplugged_peer_is_suspected_within_two_periods(self) -> None:
        """It also leaves all directories. `first_detection` repeats this with up to a thousand peers."""
        peers = sized(32, 64)
        failures = [
            failure for seed in range(sized(1, 3)) for failure in failure_detection.measure_detection(seed, peers, 3)[0]
        ]
        suspected = [failure.suspected or 99.0 for failure in failures]
        self.assertLess(fmean(suspected), 2 * LAN.probe_interval)
        for failure in failures:
            self.assertEqual(len(failure.declared), peers - 9)
            self.assertLess(max(failure.declared), 30)
            if failure.kind == "killed":
                self.assertLess(failure.suspected or 99.0, 0.1)

    def test_silent_peer_is_declared_failed_within_30_s_in_network_of_two(self) -> None:
        """There is no third peer for indirect probes."""
        for seed in range(sized(10, 100)):
            world = World(seed)
            left, silent = build(world, 2)
            world.run(seed % 7)
            if seed % 2:
                world.unplug(silent)
            else:
                silent.freeze()
            world.run(28)
            self.assertTrue(left.core.membership.has_failed(silent.peer))

    def test_peer_that_fails_with_all_its_neighbours_is_detected_by_probes(self) -> None:
        """No other peer is accused."""
        world = World(1)
        members = build(world, sized(20, 30))
        victims = [members[7].peer, *members[7].core.overlay.active]
        dead = [peer for peer in members if peer.peer in victims]
        alive = [peer for peer in members if peer not in dead]
        for peer in dead:
            peer.freeze()
            world.unplug(peer)
        world.run(30)
        self.assertEqual(count_changes(alive, Kind.FAILED), dict.fromkeys(victims, len(alive)))


class FalsePositiveTests(SynchronousTestCase):
    """Live peers are not declared failed."""

    def pause_peers(self, health: bool):
        """Pause a fifth of the peers repeatedly. `false_positives` repeats this with 128 members."""
        members = sized(25, 40)
        pauses = PauseSchedule("stopped", members, members // 5, 16.384, 0.001, lasting=60)
        seeds = range(4, 11)  # Even without local health, a third of the seeds have no false positive.
        return [failure_detection.pause(seed, pauses, health=health) for seed in seeds]

    def test_local_health_prevents_false_positives_while_peers_pause(self) -> None:
        self.assertEqual({run.false for run in self.pause_peers(health=True)}, {0})

    @pytest.mark.nightly
    def test_same_pauses_cause_false_positives_without_local_health(self) -> None:
        self.assertGreater(sum(run.peers for run in self.pause_peers(health=False)), 3)

    def test_ten_percent_packet_loss_causes_no_false_positives(self) -> None:
        """This runs for a minute or two; `losses` runs for ten, and with more loss."""
        world = failure_detection.lossy(1, 17, 0.1, sized(60, 120))
        self.assertEqual(world.notices, [])
        self.assertGreater(world.count("suspicions"), 0)

    def test_one_way_cuts_cause_no_false_positives(self) -> None:
        """One path to each peer and one from it are cut, so that at least one of any two witnesses reaches it."""
        world = World(1)
        members = build(world, sized(12, 20))
        ring = world.rng.sample(members, len(members))
        for source, target in zip(ring, [*ring[1:], ring[0]], strict=True):
            world.cut(source, target, both=False)
        world.run(180)
        self.assertEqual(count_changes(members, Kind.FAILED), {})
        self.assertGreater(sum(peer.core.turn.counts["cleared"] for peer in members), len(members))
        world.heal()
        self.assertEqual(settles(world, 30), [])

    def test_peer_that_receives_nothing_is_declared_failed_once_and_accuses_no_peer(self) -> None:
        world = World(1)
        members = build(world, sized(20, 40))
        deaf = members[10:12]
        for peer in deaf:
            for other in members:
                if other is not peer:
                    world.cut(other, peer, both=False)
        world.run(180)
        others = [peer for peer in members if peer not in deaf]
        self.assertEqual(count_changes(others, Kind.FAILED), {peer.peer: len(others) for peer in deaf})
        world.heal()
        self.assertEqual(settles(world, 30), [])
        self.assertEqual(set(count_changes(members, Kind.FAILED)), {peer.peer for peer in deaf})

    def test_peer_paused_for_a_minute_rejoins_and_catches_up(self) -> None:
        """It keeps its identity, and no other peer is accused."""
        world = World(1)
        members, seconds = build(world, sized(12, 20)), sized(60, 120)
        sleeper = members[5]
        sleeper.freeze()
        for _ in range(seconds):
            broadcast_from(members[:3])
            world.run(1)
        self.assertEqual(count_changes(members, Kind.FAILED), {sleeper.peer: len(members) - 1})
        sleeper.thaw()
        self.assertEqual(settles(world, 30), [])
        self.assertEqual(count_changes(members, Kind.FAILED), {sleeper.peer: len(members) - 1})
        self.assertEqual(len(delivered(sleeper)[members[0].stream]), seconds)

    def test_peer_unplugged_for_a_minute_rejoins_and_accuses_no_peer(self) -> None:
        world = World(1)
        members = build(world, 20)
        world.unplug(members[5])
        world.run(60)
        world.plug(members[5])
        self.assertEqual(settles(world, 30), [])
        self.assertEqual(set(count_changes(members, Kind.FAILED)), {members[5].peer})


class TableTests(SynchronousTestCase):
    """The experiments of the papers, at a small size."""

    def test_quick_tables_are_well_formed_and_meet_their_targets(self) -> None:
        """A tenth of 32 members are cut off repeatedly, which causes false positives only without local health."""
        progress: list[str] = []
        found = {table.name: table for table in failure_detection.tables(1, True, progress.append)}
        self.assertEqual(list(found), ["first_detection", "false_positives", "losses"])
        self.assertGreater(len(progress), 5)
        for table in found.values():
            self.assertEqual({len(row) for row in table.rows}, {len(table.columns)})
            self.assertIn(table.title, table.text())
        for row in found["first_detection"].rows:
            self.assertLess(dict(zip(found["first_detection"].columns, row, strict=True))["mean, periods"], 2)
        for row in found["false_positives"].rows[:-2]:
            accused = dict(zip(found["false_positives"].columns, row, strict=True))["healthy peers accused"]
            self.assertEqual(bool(accused), row[3] == "without", row)


class DirectoryTests(SynchronousTestCase):
    """The directory under restarts, departures and partitions."""

    def test_replayed_record_does_not_revive_failed_peer(self) -> None:
        world = World(1)
        members = build(world, 12)
        victim = members[4]
        old = victim.core.membership.own
        victim.kill()
        world.run(20)
        for peer in world.running:
            peer.changes.clear()
            peer.core.membership.merge([old])
        world.run(5)
        self.assertEqual(directories_equal(world, world.running), [])
        self.assertEqual(count_changes(world.running, Kind.JOINED)[victim.peer], 0)

    def test_directories_converge_after_all_peers_restart_with_new_keys(self) -> None:
        world = World(1)
        members = build(world, sized(20, 40))
        for peer in members:
            peer.kill()
        genesis = world.genesis(name="again 0", address=members[0].address)
        for peer in members[1:]:
            world.newcomer(genesis, name=f"again {peer.name}", address=peer.address)
        self.assertEqual(settles(world, 60), [])

    def test_rolling_restart_with_new_keys_leaves_no_stale_entries(self) -> None:
        world = World(1)
        members = build(world, 12)
        for peer in members[1:]:
            peer.kill()
            world.run(1)
            world.newcomer(name=f"again {peer.name}", address=peer.address)
            world.run(1)
        self.assertEqual(settles(world, 60), [])

    def test_directory_stays_bounded_while_many_peers_join_and_leave(self) -> None:
        visitors = sized(80, 150)
        world = World(1, config=attrs.evolve(LAN, departed_keep=120.0, retention_age=60.0))
        members = build(world, 8)
        for number in range(visitors):
            visitor = world.newcomer(name=f"guest {number}")
            world.run(3)
            visitor.leave()
            world.run(1)
        world.run(1)
        bound = len(members) + (120 + 60) / 4 + 2
        for peer in members:
            self.assertLess(len(peer.core.membership.entries), bound)
            self.assertLess(len(list(peer.core.positions.streams())), 2 * bound)
        self.assertEqual(count_changes(members, Kind.FAILED), {})
        self.assertEqual(sum(count_changes(members, Kind.LEFT).values()), visitors * len(members))
        self.assertEqual(sum(peer.core.turn.counts["suspicions"] for peer in members), 0)

    def test_graceful_leave_is_reported_as_left_and_raises_no_suspicion(self) -> None:
        world = World(1)
        members = build(world, 12)
        leaver = members[5]
        leaver.leave()
        world.run(1)
        self.assertEqual(count_changes(world.running, Kind.LEFT), {leaver.peer: 11})
        broadcast_from(world.running)
        world.run(30)
        self.assertEqual(count_changes(world.running, Kind.FAILED), {})
        self.assertEqual(sum(peer.core.turn.counts["suspicions"] for peer in world.running), 0)
        self.assertEqual(settles(world, 5), [])

    def test_leave_while_links_are_still_opening_raises_no_suspicion(self) -> None:
        for seed in range(sized(10, 40)):
            world = World(seed, config=TEST)
            genesis = world.genesis()
            members = [genesis, *[world.newcomer(genesis) for _ in range(9)]]
            self.assertTrue(world.run_until(lambda: all(p.core.membership.living == 9 for p in members), 10))  # noqa: B023
            leaver = members.pop()
            leaver.leave()
            world.run(TEST.leave_timeout)
            self.assertEqual(count_changes(members, Kind.LEFT), {leaver.peer: 9}, seed)
            self.assertEqual(sum(peer.core.turn.counts["suspicions"] for peer in members), 0, seed)

    def test_idle_halves_merge_within_30_s_after_long_partition(self) -> None:
        world = World(1)
        members = build(world, 12)
        world.partition(members[:6], members[6:])
        world.run(sized(150, 600))
        self.assertEqual(count_changes(members[:6], Kind.FAILED), {peer.peer: 6 for peer in members[6:]})
        world.heal()
        self.assertEqual(settles(world, 30), [])
        broadcast_from(members)
        self.assertEqual(settles(world, 5), [])

    def test_clock_errors_of_hours_cause_no_false_positives(self) -> None:
        """A peer whose clock is a year off is refused: see long_eclipse."""
        world = World(1)
        members = build(world, 12)
        early, late = world.add(), world.add()
        for peer, error in ((early, -43_000.0), (late, 43_000.0)):
            peer.clock_error = error
            peer.start()
            peer.join([members[0].address])
        world.run(10)
        for peer in members[2:4]:
            peer.clock_error += 3600.0
        for peer in members[4:6]:
            peer.clock_error -= 3600.0
        world.run(30)
        broadcast_from(world.peers)
        self.assertEqual(settles(world, 30), [])
        self.assertEqual(count_changes(world.peers, Kind.FAILED), {})
        early.kill()
        late.kill()
        self.assertEqual(settles(world, 30), [])


class LatencyTests(SynchronousTestCase):
    """Membership updates and broadcasts share the links."""

    def latency(self, churn: bool) -> float:
        """Return the 99th percentile of the delivery latency in seconds, with or without churn."""
        peers = sized(20, 40)
        world = DetectionWorld(1, peers)
        members = list(world.peers)
        took: list[float] = []
        for peer in members:
            peer.listeners = [lambda what: None if isinstance(what, Changed) else took.extend(_ages(world, what))]
        for number in range(6):
            for _ in range(10):
                broadcast_from(world.rng.sample(members, 10))
                world.run(0.1)
            if churn:
                for visitor in range(5):
                    world.newcomer(name=f"guest {number} {visitor}")
                for peer in world.running[peers : peers + 10]:
                    peer.kill() if number % 2 else peer.leave()
        self.assertGreater(len(took), 500 * peers)
        return quantiles(took, n=100)[-1]

    def test_churn_does_not_increase_delivery_latency(self) -> None:
        self.assertLess(self.latency(churn=True), 1.2 * self.latency(churn=False) + 0.005)


def _ages(world: World, what: object) -> list[float]:
    """Return the seconds since the broadcast of each message in a delivery."""
    bundles = getattr(what, "bundles", [])
    return [world.now - json.loads(bytes(bundle.messages))[0]["time"] for bundle in bundles]
