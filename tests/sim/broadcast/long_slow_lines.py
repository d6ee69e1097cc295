"""Broadcast on lines that all of a host's connections share: slow is not dead, and a backlog drains."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.sim.invariants import settles, violations
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World

KBIT = 125
"""Bytes per second."""


def eager_links(peer: SimPeer) -> int:
    return sum(flow.eager for flow in peer.core.sender.flows.values())


class LineCase(SynchronousTestCase):
    def start(self, peers: int, seed: int = 0) -> None:
        """Build a network whose tree has formed."""
        self.world = World(seed, latency=(0.02, 0.022))
        self.peers = build(self.world, peers)
        for _ in range(4):
            broadcast_from(self.peers)
            self.world.run(1)

    def deliveries(self) -> int:
        return sum(bundle.origin != peer.peer for peer in self.peers for bundle in peer.received)

    def backlog(self) -> int:
        return sum(len(peer.sent) for peer in self.peers) * (len(self.peers) - 1) - self.deliveries()

    def send(self, peer: SimPeer, size: int, count: int, pause: float) -> None:
        for number in range(count):
            self.world.callLater((number + self.world.rng.random()) * pause, broadcast_from, [peer], 1, "x" * size)

    def lost_links(self) -> int:
        counts = [peer.core.turn.counts for peer in self.peers]
        return sum(each["link_end_ping-timeout"] + each["link_end_stuck"] for each in counts)


class SlowHostTests(LineCase):
    def assert_crosses_once(self, sender: SimPeer, slow: SimPeer, size: int, count: int = 1) -> None:
        self.world.shape(slow, 64 * KBIT)
        broadcast_from([sender], count, "x" * size)
        self.assertEqual(settles(self.world, 60, step=1), [])
        line = self.world.lines[slow]
        self.assertLess(line.up.carried + line.down.carried, 1.5 * count * size)
        self.assertEqual(self.lost_links(), 0)

    def test_large_message_reaches_a_slow_host_with_many_neighbours_once(self) -> None:
        for seed in range(10):  # In some networks, a neighbour's probe arrives just before the message.
            self.start(6, seed)
            self.assert_crosses_once(self.peers[0], self.peers[-1], 150_000)

    def test_large_message_leaves_a_slow_leaf_of_the_tree_once(self) -> None:
        self.start(6)
        leaf = next(peer for peer in self.peers if eager_links(peer) == 1)
        self.world.shape(leaf, 64 * KBIT)
        broadcast_from([leaf], 1, "x" * 150_000)
        self.assertTrue(self.world.run_until(lambda: not self.backlog(), 30))

    def test_photos_leave_the_centre_of_the_tree_about_once(self) -> None:
        self.start(6, seed=2)
        centre = next(peer for peer in self.peers if eager_links(peer) == 5)
        self.world.shape(centre, 2_000 * KBIT)
        self.send(centre, 200_000, 20, pause=0.001)
        self.world.run(1)
        self.assertEqual(settles(self.world, 40, step=1), [])
        self.assertLess(self.world.lines[centre].up.carried, 1.5 * 20 * 200_000)

    def test_message_that_outlasts_the_ping_timeout_leaves_a_slow_host(self) -> None:
        self.start(2)
        self.assert_crosses_once(self.peers[1], self.peers[1], 60_000)

    def test_pong_behind_many_small_messages_does_not_close_the_link(self) -> None:
        self.start(2)
        self.assert_crosses_once(self.peers[0], self.peers[1], 2_000, count=100)


class DrainCheckTests(LineCase):
    def test_network_is_not_at_rest_while_a_line_has_a_queue(self) -> None:
        self.start(2)
        self.world.shape(self.peers[0], 64 * KBIT)
        self.world.lines[self.peers[0]].down.carry(8_000, self.world.now)
        self.assertEqual([found.partition(":")[0] for found in violations(self.world)], ["lines"])
        self.assertEqual(settles(self.world, 5), [])


class ReturningSenderTests(LineCase):
    """A sender broadcasts while it is offline, and then finds seven neighbours."""

    def come_back(self, count: int, size: int, rate: float) -> SimPeer:
        """Return the sender's first neighbour."""
        self.start(8)
        *self.others, self.sender = self.peers
        self.sender.leave()
        self.world.run(5)
        self.sender.kill()
        self.world.unplug(self.sender)
        self.sender.restart()
        self.world.shape(self.sender, rate)
        broadcast_from([self.sender], count, "x" * size)
        self.world.plug(self.sender)
        flows = self.sender.core.sender.flows
        self.assertTrue(self.world.run_until(lambda: flows, 60))
        return next(peer for peer in self.others for flow in flows.values() if flow.link.peer == peer.peer)

    def assert_received(self, peers: list[SimPeer], within: float) -> None:
        stream, end = self.sender.stream, self.sender.core.positions.of(self.sender.stream)
        self.world.run_until(lambda: all(peer.core.positions.of(stream) == end for peer in peers), within)
        self.assertEqual({peer.core.positions.of(stream) for peer in peers}, {end})

    def assert_uploaded_once(self, count: int, size: int) -> None:
        self.come_back(count, size, 1_000 * KBIT)
        self.assert_received(self.others, within=12)
        self.assertEqual(settles(self.world, 30, step=1), [])
        self.assertLess(self.world.lines[self.sender].up.carried, 1.3 * count * (size + 450))

    def test_photos_cross_the_uplink_once(self) -> None:
        self.assert_uploaded_once(3, 200_000)

    def test_small_readings_cross_the_uplink_once(self) -> None:
        self.assert_uploaded_once(500, 500)

    def test_slow_first_neighbour_does_not_delay_the_others(self) -> None:
        first = self.come_back(6, 100_000, 0)
        self.world.shape(first, 64 * KBIT)
        self.assert_received([peer for peer in self.others if peer is not first], within=5)

    def test_next_neighbour_takes_over_at_once_if_the_first_crashes(self) -> None:
        first = self.come_back(3, 200_000, 1_000 * KBIT)
        self.world.run(2)
        first.kill()
        self.assert_received([peer for peer in self.others if peer is not first], within=10)

    def test_newcomer_joins_through_the_sender_during_the_upload(self) -> None:
        self.come_back(3, 200_000, 256 * KBIT)
        self.world.run(2)
        newcomer = self.world.newcomer(self.sender)
        self.assertTrue(self.world.run_until(lambda: newcomer.member_since is not None, 5))


class BurstTests(LineCase):
    """Six peers on lines of 1 Mbit/s carry a load of 40 %, and each sends a burst of 320 kB on top."""

    def assert_drains(self, size: int) -> None:
        self.start(6)
        for peer in self.peers:
            self.world.shape(peer, 1_000 * KBIT)
            self.send(peer, size, 540_000 // size, size / 9_000)
            self.send(peer, size, 320_000 // size, size / 40_000)
        self.world.run(20)
        backlog, deliveries = self.backlog(), self.deliveries()
        carried = sum(self.world.lines[peer].down.carried for peer in self.peers)
        self.world.run(40)
        carried = sum(self.world.lines[peer].down.carried for peer in self.peers) - carried
        copies = carried / (self.deliveries() - deliveries) / (1.06 * size + 450)  # with headers and signature
        self.assertLess(copies, 1.5)
        self.assertLess(self.backlog(), 0.7 * backlog)
        self.assertEqual(settles(self.world, 60, step=2), [])
        self.assertEqual(self.lost_links(), 0)

    def test_backlog_of_routed_messages_drains_with_few_copies(self) -> None:
        self.assert_drains(4_000)

    def test_backlog_on_the_shared_tree_drains_with_few_copies(self) -> None:
        self.assert_drains(20_000)


class OverloadTests(LineCase):
    def test_peers_that_all_send_at_twice_the_capacity_keep_their_lines_full_of_new_messages(self) -> None:
        self.start(6)
        capacity = 1_000 * KBIT / (1.06 * 4_000 + 450)  # deliveries per second and peer
        for peer in self.peers:
            self.world.shape(peer, 1_000 * KBIT)
            self.send(peer, 4_000, round(20 * 2 * capacity / 5), pause=5 / (2 * capacity))
        self.world.run(10)
        before = self.deliveries()
        self.world.run(10)
        self.assertGreater(self.deliveries() - before, 0.85 * 10 * 6 * capacity)
