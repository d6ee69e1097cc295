"""When a peer has all messages that the others had."""

from __future__ import annotations

from typing import Any

import attrs
from twisted.internet.defer import CancelledError

from tests.nodes.test_node import NodeCase
from tests.test_testing import heard_by
from twisted_p2p import LAN, History, LogError, Node, NotCaughtUp, NotRunning
from twisted_p2p.nodes.bootstrap import GRACE
from twisted_p2p.nodes.catchingup import LINKED_WITHIN
from twisted_p2p.sim.peer import SimPeer

MANY = 3_000
SLOW = attrs.evolve(LAN, burst=10_000)
"""A turn carries some 30 bundles, so that it takes a while to catch up."""


class CatchingUpTests(NodeCase):
    """A newcomer that wants what was said before it came."""

    def talk(self, node: Node, count: int = MANY) -> None:
        """It says much, a bundle for each message."""
        for number in range(count):
            node.broadcast(number)
            self.world.run(0.001)

    def newcomer(self, *through: Node) -> tuple[Node, list[Any]]:
        """A node that wants all history, and what it hears."""
        node = self.node(join=[each.address for each in through])
        self.peers[node].history = History()
        return node, heard_by(node)

    def test_history(self) -> None:
        """Once it has caught up it has all that was said before, which it has not yet when it is ready."""
        one = self.node(config=SLOW, genesis=True)
        two = self.node(config=SLOW, join=[one.address])
        for node in (one, two):
            node.startService()
        self.world.run(3)
        self.talk(one)
        node, heard = self.newcomer(one, two)
        ready, caught_up = node.when_ready(), node.when_caught_up(None)
        node.startService()
        self.assertTrue(self.world.run_until(lambda: ready.called, 60))
        self.assertLess(len(heard), MANY)
        self.assertNoResult(caught_up)
        # What is said from now on is none of it, or it might never have caught up.
        self.assertTrue(self.world.run_until(lambda: one.broadcast("more") and caught_up.called, 60))
        self.successResultOf(caught_up)
        self.assertEqual([each for each in heard if each != "more"], [*range(MANY)])
        again = node.when_caught_up()
        self.world.run(0.1)
        self.successResultOf(again)

    def test_latest(self) -> None:
        """What others have had before the question counts, too, though no neighbour has told of it yet."""
        self.world.latency = (0.02, 0.05)
        one = self.node(genesis=True)
        one.startService()
        others = [self.node(join=[one.address]) for _ in range(11)]
        heard = [heard_by(other) for other in others]
        for other in others:
            other.startService()
        self.world.run(10)
        for _ in range(10):
            for number in range(5):
                one.broadcast(number)
            self.world.run_until(lambda: any(heard), 5)
            late = next(other for other, its in zip(reversed(others), reversed(heard), strict=True) if not its)
            done = late.when_caught_up()
            self.assertTrue(self.world.run_until(lambda done=done: done.called, 5))
            self.assertEqual(heard[others.index(late)], [*range(5)])
            self.world.run(1)
            for its in heard:
                its.clear()

    def test_in_time(self) -> None:
        """Whoever waits in vain is told why."""
        node = self.node(join=[("127.0.0.9", 1)])
        node.startService()
        waiting = node.when_caught_up("5")  # type: ignore[arg-type]  # as a configuration file has it
        self.world.run(4.9)
        self.assertNoResult(waiting)
        self.world.run(0.2)
        error = self.failureResultOf(waiting, NotCaughtUp).value
        self.assertEqual(str(error), "Not caught up within 5 s: this peer has not joined a network yet.")
        self.assertIsInstance(error, TimeoutError)

    def test_missing(self) -> None:
        """It is told how much is missing, too."""
        one = self.node(config=SLOW, genesis=True)
        one.startService()
        self.talk(one)
        node, heard = self.newcomer(one)
        node.startService()
        self.assertTrue(self.world.run_until(lambda: heard, 60))
        waiting = node.when_caught_up(0)
        self.world.run(0.001)
        error = str(self.failureResultOf(waiting, NotCaughtUp).value)
        self.assertRegex(error, r"^Not caught up within 0 s: others have [0-9]{3,4} bundles of messages that this ")

    def test_alone(self) -> None:
        """A network of one has nobody to catch up with."""
        for node in (self.node(genesis=True), self.node()):
            waiting = node.when_caught_up()
            self.world.run(1)
            self.assertNoResult(waiting)
            node.startService()
            self.world.run(0.1)
            self.successResultOf(waiting)

    def test_comes_back(self) -> None:
        """One that was away has what it has missed; where the others are gone it waits for them only for a while."""
        one, two = self.pair()
        self.world.partition([self.peers[one]], [self.peers[two]])
        self.world.run(60)
        self.talk(one, 100)
        heard = heard_by(two)
        waiting = two.when_caught_up(None)
        # A dial that has begun before may have to fail, and the next one comes after a pause.
        self.world.run(LINKED_WITHIN - LAN.dial_timeout - 1.2 * LAN.alone_interval)
        self.world.heal()
        self.assertTrue(self.world.run_until(lambda: waiting.called, 60))
        self.assertEqual(heard, [*range(100)])
        self.world.partition([self.peers[one]], [self.peers[two]])
        self.world.run(60)
        waiting = two.when_caught_up()
        self.world.run(LINKED_WITHIN - 1)
        self.assertNoResult(waiting)
        self.world.run(2)
        self.successResultOf(waiting)

    def restarted(self, host: str, *, friend_runs: bool, has_failed: bool) -> tuple[Node, SimPeer]:
        """A peer that was killed and runs again, and its only friend, which was at this host, and has said something.

        Args:
            friend_runs: the friend stands still, and is found near the peer; else it was killed.
            has_failed: the peer had noticed that before it was killed itself.
        """
        one, two = self.world.add(address=("127.0.0.1", 4001)), self.world.add(address=(host, 4002))
        Node(self.world, shell=lambda reactor, settings: two, config=self.world.config)  # it answers requests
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

    def test_killed_here(self) -> None:
        """Whose only friend was killed on the same machine goes on as soon as it knows that nobody is there."""
        for has_failed in (False, True):
            node, _ = self.restarted("127.0.0.1", friend_runs=False, has_failed=has_failed)
            waiting = node.when_caught_up()
            self.assertTrue(self.world.run_until(lambda waiting=waiting: waiting.called, 2 * GRACE), has_failed)
            self.successResultOf(waiting)
            node.stopService()
            self.world.run(1)

    def test_slow_here(self) -> None:
        """A friend on the same machine that runs, and does not answer for a while, is waited for."""
        node, friend = self.restarted("127.0.0.1", friend_runs=True, has_failed=False)
        waiting, positions = node.when_caught_up(), self.world.peers[0].core.positions
        self.world.run(2 * GRACE)
        self.assertNoResult(waiting)
        self.assertLess(positions.of(friend.stream), friend.core.positions.of(friend.stream))
        friend.thaw()
        self.assertTrue(self.world.run_until(lambda: waiting.called, 20))
        self.assertEqual(positions.of(friend.stream), friend.core.positions.of(friend.stream))

    def test_refused_elsewhere(self) -> None:
        """So does one whose only friend was killed on another machine, which says that nobody listens there."""
        for has_failed in (False, True):
            node, friend = self.restarted("10.9.9.9", friend_runs=False, has_failed=has_failed)
            node.shell.was_refused = lambda address, friend=friend: address == friend.address
            waiting = node.when_caught_up()
            self.assertTrue(self.world.run_until(lambda waiting=waiting: waiting.called, 2 * GRACE), has_failed)
            self.successResultOf(waiting)
            node.stopService()
            self.world.run(1)

    def test_killed_elsewhere(self) -> None:
        """A friend on another machine that does not answer may only be cut off, and is waited for."""
        for has_failed in (False, True):
            node, _ = self.restarted("10.9.9.9", friend_runs=False, has_failed=has_failed)
            waiting = node.when_caught_up()
            self.world.run(LINKED_WITHIN - 1)
            self.assertNoResult(waiting)
            node.stopService()
            self.world.run(1)
            self.failureResultOf(waiting, NotRunning)

    def test_log_fails(self) -> None:
        """While the log can't be written nobody can be asked; the wait goes on after that, or ends at its time-out."""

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

    def test_ends(self) -> None:
        """Nobody waits for a node that has stopped; a wait may be cancelled, and leaves nothing behind."""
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
