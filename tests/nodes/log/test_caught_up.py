"""Tests for `Node.when_caught_up`."""

from typing import Any

import attrs
from twisted.internet.defer import CancelledError

from tests.nodes.test_node import NodeCase
from tests.test_testing import received_by
from twisted_p2p import LAN, History, LogError, Node, NotCaughtUp, NotRunning
from twisted_p2p.nodes.joining.bootstrap import GRACE_PERIOD
from twisted_p2p.nodes.joining.caught_up import FIRST_LINK_TIMEOUT
from twisted_p2p.sim.peer import SimPeer

MANY = 3_000
SLOW = attrs.evolve(LAN, burst=10_000)
"""A turn carries about 30 bundles, so that catching up takes a while."""


class CatchingUpCase(NodeCase):
    """The set-up and helpers of the quick and the long `CatchingUpTests`."""

    def broadcast_many(self, node: Node, count: int = MANY) -> None:
        """Broadcast `count` messages, each in its own bundle."""
        for number in range(count):
            node.broadcast(number)
            self.world.run(0.001)

    def newcomer(self, *through: Node) -> tuple[Node, list[Any]]:
        """Return a node that requests all history, and the list of the values that it receives."""
        node = self.node(join=[each.address for each in through])
        self.peers[node].history = History()
        return node, received_by(node)

    def restarted(self, host: str, *, friend_runs: bool, has_failed: bool) -> tuple[Node, SimPeer]:
        """Return a node that was killed and restarted, and its only known peer, which was at `host`.

        Args:
            friend_runs: if True, the known peer has broadcast a message, is frozen, and is found by discovery.
                Otherwise it was killed.
            has_failed: whether the node had detected that failure before it was killed itself.
        """
        one, two = self.world.add(address=("127.0.0.1", 4001)), self.world.add(address=(host, 4002))
        Node(self.world, shell=lambda reactor, settings: two, config=self.world.config)  # it responds to requests
        two.start()
        two.join([], genesis=True)
        one.start()
        one.join([two.address])
        self.world.run(5)
        if friend_runs:
            one.kill()
            two.broadcast([b'"missed"'])
            self.world.run(1)
            two.freeze()
            one.near = [two.address]
        else:
            two.kill()
            self.world.run(60 * has_failed)
            one.kill()
        self.assertEqual(one.core.membership.has_failed(two.peer), has_failed)
        one.load()
        node = Node(self.world, shell=lambda reactor, settings: one, config=self.world.config)
        node.startService()
        node.join_network()
        return node, two


class CatchingUpTests(CatchingUpCase):
    """A new or returning peer that needs earlier messages."""

    def test_messages_not_yet_announced_by_a_neighbour_are_awaited(self) -> None:
        self.world.latency = (0.02, 0.05)
        one = self.node(genesis=True)
        one.startService()
        others = [self.node(join=[one.address]) for _ in range(11)]
        received = [received_by(other) for other in others]
        for other in others:
            other.startService()
        self.world.run(10)
        for _ in range(10):
            for number in range(5):
                one.broadcast(number)
            self.world.run_until(lambda: any(received), 5)
            late = next(other for other, its in zip(reversed(others), reversed(received), strict=True) if not its)
            done = late.when_caught_up()
            self.assertTrue(self.world.run_until(lambda done=done: done.called, 5))
            self.assertEqual(received[others.index(late)], [*range(5)])
            self.world.run(1)
            for its in received:
                its.clear()

    def test_timeout_before_the_join_reports_that_the_peer_has_not_joined(self) -> None:
        node = self.node(join=[("127.0.0.9", 1)])
        node.startService()
        waiting = node.when_caught_up("5")  # type: ignore[arg-type]  # a string, as from a configuration file
        self.world.run(4.9)
        self.assertNoResult(waiting)
        self.world.run(0.2)
        error = self.failureResultOf(waiting, NotCaughtUp).value
        self.assertEqual(str(error), "Not caught up within 5 s: this peer has not joined a network yet.")
        self.assertIsInstance(error, TimeoutError)

    def test_timeout_reports_the_number_of_missing_bundles(self) -> None:
        one = self.node(config=SLOW, genesis=True)
        one.startService()
        self.broadcast_many(one)
        node, received = self.newcomer(one)
        node.startService()
        self.assertTrue(self.world.run_until(lambda: received, 60))
        waiting = node.when_caught_up(0)
        self.world.run(0.001)
        error = str(self.failureResultOf(waiting, NotCaughtUp).value)
        self.assertRegex(error, r"^Not caught up within 0 s: [0-9]{3,4} bundles of messages that other peers have ")

    def test_lone_peer_is_caught_up_as_soon_as_it_starts(self) -> None:
        for node in (self.node(genesis=True), self.node()):
            waiting = node.when_caught_up()
            self.world.run(1)
            self.assertNoResult(waiting)
            node.startService()
            self.world.run(0.1)
            self.successResultOf(waiting)

    def test_partitioned_peer_catches_up_after_healing_or_gives_up_waiting_for_a_link(self) -> None:
        one, two = self.pair()
        self.world.partition([self.peers[one]], [self.peers[two]])
        self.world.run(60)
        self.broadcast_many(one, 100)
        received = received_by(two)
        waiting = two.when_caught_up(None)
        # A dial that started earlier may have to time out, and the next dial follows after a delay.
        self.world.run(FIRST_LINK_TIMEOUT - LAN.dial_timeout - 1.2 * LAN.alone_interval)
        self.world.heal()
        self.assertTrue(self.world.run_until(lambda: waiting.called, 60))
        self.assertEqual(received, [*range(100)])
        self.world.partition([self.peers[one]], [self.peers[two]])
        self.world.run(60)
        waiting = two.when_caught_up()
        self.world.run(FIRST_LINK_TIMEOUT - 1)
        self.assertNoResult(waiting)
        self.world.run(2)
        self.successResultOf(waiting)

    def test_dead_peer_on_the_same_machine_is_not_awaited(self) -> None:
        for has_failed in (False, True):
            node, _ = self.restarted("127.0.0.1", friend_runs=False, has_failed=has_failed)
            waiting = node.when_caught_up()
            self.assertTrue(self.world.run_until(lambda waiting=waiting: waiting.called, 2 * GRACE_PERIOD), has_failed)
            self.successResultOf(waiting)
            node.stopService()
            self.world.run(1)

    def test_frozen_peer_on_the_same_machine_is_awaited(self) -> None:
        node, friend = self.restarted("127.0.0.1", friend_runs=True, has_failed=False)
        waiting, positions = node.when_caught_up(), self.world.peers[0].core.positions
        self.world.run(2 * GRACE_PERIOD)
        self.assertNoResult(waiting)
        self.assertLess(positions.of(friend.stream), friend.core.positions.of(friend.stream))
        friend.thaw()
        self.assertTrue(self.world.run_until(lambda: waiting.called, 20))
        self.assertEqual(positions.of(friend.stream), friend.core.positions.of(friend.stream))

    def test_dead_remote_peer_whose_machine_refuses_connections_is_not_awaited(self) -> None:
        for has_failed in (False, True):
            node, friend = self.restarted("10.9.9.9", friend_runs=False, has_failed=has_failed)
            node.shell.was_refused = lambda address, friend=friend: address == friend.address
            waiting = node.when_caught_up()
            self.assertTrue(self.world.run_until(lambda waiting=waiting: waiting.called, 2 * GRACE_PERIOD), has_failed)
            self.successResultOf(waiting)
            node.stopService()
            self.world.run(1)

    def test_unresponsive_remote_peer_is_awaited(self) -> None:
        """It may only be partitioned."""
        for has_failed in (False, True):
            node, _ = self.restarted("10.9.9.9", friend_runs=False, has_failed=has_failed)
            node.shell.was_refused = lambda address: False
            waiting = node.when_caught_up()
            self.world.run(FIRST_LINK_TIMEOUT - 1)
            self.assertNoResult(waiting)
            node.stopService()
            self.world.run(1)
            self.failureResultOf(waiting, NotRunning)

    def test_wait_during_a_log_failure_times_out_or_resumes_after_it(self) -> None:

        def broken(call: object) -> None:
            raise LogError

        _, two = self.pair()
        self.world.run(1)
        patched = self.patch(two.shell, "run", broken)
        waiting, short = two.when_caught_up(), two.when_caught_up(1)
        self.world.run(2)
        self.assertIn("log", str(self.failureResultOf(short, NotCaughtUp).value))
        self.assertNoResult(waiting)
        patched.restore()
        self.world.run(1)
        self.successResultOf(waiting)

    def test_wait_can_be_cancelled_and_fails_when_the_node_stops(self) -> None:
        one, two = self.pair()
        for node in (one, two):
            self.world.run(1)
            waiting, cancelled = node.when_caught_up(), node.when_caught_up()
            cancelled.cancel()
            self.failureResultOf(cancelled, CancelledError)
            self.world.run(0.1)
            self.successResultOf(waiting)
        lone = self.node(join=[("127.0.0.9", 1)])
        lone.startService()
        waiting = lone.when_caught_up(None)
        lone.stopService()
        self.world.run(10)
        self.failureResultOf(waiting, NotRunning)
        self.assertRaises(NotRunning, lone.when_caught_up)
