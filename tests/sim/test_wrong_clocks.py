"""Tests for a peer that restarts while the wall clock of another peer is far ahead."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World

YEAR = 365 * 86_400.0


class WrongClockTests(SynchronousTestCase):
    """Three peers have exchanged messages, and then the clock of one has jumped ahead by eight years."""

    def setUp(self) -> None:
        self.world = World(1)
        self.genesis, self.stepped, self.other = build(self.world, 3)
        broadcast_from(self.world.running)
        self.world.run(2)
        self.stepped.clock_error = 8 * YEAR

    def restart_with_fast_clock_and_correct_it(self, peer: SimPeer) -> None:
        """Restart a peer with a clock that is five years ahead, and assert the contract once all clocks are correct."""
        peer.kill()
        broadcast_from(self.world.running)
        self.world.run(2)
        peer.clock_error = 5 * YEAR
        peer.restart()
        self.world.run(20)
        peer.clock_error = self.stepped.clock_error = 0.0
        self.world.run(1)
        broadcast_from(self.world.running)
        self.assertEqual(settles(self.world, 60), [])
        self.assertEqual(peer.gaps, [])

    def test_member_restarted_with_a_different_fast_clock_loses_no_messages(self) -> None:
        self.restart_with_fast_clock_and_correct_it(self.other)

    def test_genesis_restarted_with_a_different_fast_clock_loses_no_messages(self) -> None:
        self.restart_with_fast_clock_and_correct_it(self.genesis)

    def test_peer_reconnects_to_a_fast_clock_after_a_short_downtime(self) -> None:
        self.genesis.kill()
        self.other.kill()
        broadcast_from([self.stepped])
        self.world.run(2)
        self.other.restart()
        self.world.run(10)
        self.assertEqual([bundle.seq for bundle in self.other.received if bundle.origin == self.stepped.peer], [1, 2])


class LateClockTests(SynchronousTestCase):
    def test_device_that_boots_with_an_old_clock_reports_no_fork(self) -> None:
        for boots in 1, 2:
            world = World(1)
            _, device = build(world, 2)
            device.boot = 1  # Without a known boot, setting the clock would restart the core from its log.
            device.kill()
            device.restart()
            world.run(5)
            device.leave()
            world.run(5)
            device.clock_error = -YEAR / 8
            for _ in range(boots):
                device.kill()
                device.restart()
                broadcast_from([device])
                world.run(2)
            device.clock_error = 0.0
            self.assertEqual(settles(world, 60), [])
            self.assertEqual(device.forks, [])


class LoneGenesisTests(SynchronousTestCase):
    """The clock of a genesis jumps ahead by an hour before it meets its first neighbour, which has no history."""

    def received_by_genesis(self, delay: float, initial_error: float) -> int:
        """Count what a late genesis delivers of a bundle from `delay` seconds before its start, and two later ones."""
        world = World(1)
        sender = world.genesis()
        holder = world.newcomer()
        world.run(1)
        broadcast_from([sender])
        world.run(delay)
        genesis = world.add()
        genesis.clock_error = initial_error
        genesis.start()
        genesis.join([], genesis=True)
        world.run(1)
        broadcast_from([sender], 2)
        world.run(1)
        newcomer = world.newcomer()
        world.run(2)
        self.assertEqual((len(holder.received), newcomer.received), (3, []))
        world.partition([genesis], [sender, holder])
        genesis.clock_error += 3_600.0
        genesis.describe("new")  # Its record then no longer shows when it started.
        genesis.join([newcomer.address], genesis=True)
        world.run(2)
        world.heal([genesis], [sender, holder])
        world.run(60)
        self.assertTrue(genesis.core.has_company)
        return len(genesis.received)

    def test_wrong_step_loses_no_messages_of_peers_that_started_together(self) -> None:
        self.assertEqual(self.received_by_genesis(delay=2.0, initial_error=0.0), 3)

    def test_correction_of_a_slow_clock_does_not_replay_older_streams(self) -> None:
        self.assertEqual(self.received_by_genesis(delay=100.0, initial_error=-3_600.0), 2)
