"""Tests for the delivery, latency and cost of broadcasts under faults."""

import random
from collections import Counter
from collections.abc import Sequence
from functools import partial

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from twisted_p2p.core.actions import Deliver, Reason, WriteLines
from twisted_p2p.core.config import LAN
from twisted_p2p.core.shell_interface import ApplicationEvent
from twisted_p2p.sim.core_checks import eager_neighbours
from twisted_p2p.sim.invariants import settles, violations
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World

BundleKey = tuple[str, int, int]
"""Origin, epoch and seq of a bundle."""


class NetworkCase(SynchronousTestCase):
    """Base class that counts a network's frames and times its deliveries."""

    def begin(self, peers: int, seed: int = 1, **settings: object) -> None:
        """Build a settled network of `peers` peers."""
        self.world = World(seed, **settings)  # type: ignore[arg-type]  # the arguments of World
        self.written: Counter[bytes] = Counter()
        """The lines and bytes written, by frame title."""
        self.at: dict[BundleKey, float] = {}
        self.late: list[tuple[SimPeer, str, float]] = []
        """The receiver, origin and latency of each delivery."""
        self.carry = self.world.write
        self.patch(self.world, "write", self.count)
        self.members = build(self.world, peers)
        for peer in self.members:
            self.watch(peer)

    def count(self, peer: SimPeer, action: WriteLines) -> None:
        """Count a write, and pass it on."""
        for line in action.lines:
            title = line[10 : line.index(b'"', 10)]
            self.written[title] += 1
            self.written[title + b" bytes"] += len(line) + 1
        self.carry(peer, action)

    def watch(self, peer: SimPeer) -> None:
        """Record the latency of each delivery to `peer`."""

        def note(told: ApplicationEvent) -> None:
            if isinstance(told, Deliver):
                for bundle in told.bundles:
                    at = self.at.get((bundle.origin, bundle.epoch, bundle.seq))
                    if at is not None:
                        self.late.append((peer, bundle.origin, self.world.now - at))

        peer.listeners = [note]

    def say(self, peer: SimPeer, text: str | None = None, at_once: int = 1) -> None:
        """Broadcast one bundle from `peer`, and record the time."""
        origin, epoch = peer.stream
        self.at[origin, epoch, peer.core.positions.of(peer.stream)] = self.world.now
        broadcast_from([peer], text=text, at_once=at_once)

    def slowest(self, share: float) -> float:
        """Return the latency that only the fraction `share` of deliveries exceeded."""
        late = sorted(seconds for _, _, seconds in self.late)
        return late[int((1 - share) * (len(late) - 1))]

    def assert_settles(self, limit: float, members: Sequence[SimPeer] | None = None) -> None:
        """Assert that the network settles within `limit` seconds without a violation."""
        self.assertEqual(settles(self.world, limit, members), [])


class CostTests(NetworkCase):
    """The traffic that a broadcast causes."""

    def test_first_bundle_floods_and_later_bundles_arrive_once(self) -> None:
        """The flood costs two frames per link, minus one per receiver (Plumtree, section 4.1)."""
        peers, bundles = sized(30, 60), sized(60, 200)
        self.begin(peers)
        self.world.run(5)  # The last joins still add links, and each new link starts out eager.
        links = sum(len(peer.core.overlay.active) for peer in self.members) // 2
        speaker = self.members[7]
        for n in range(bundles):
            self.say(speaker)
            self.world.run(1.0 if n == 0 else 0.02)
            if n == 0:
                self.assertEqual(self.written[b"#BROADCAST"], 2 * links - (peers - 1))
        self.world.run(1)
        extra = self.written[b"#BROADCAST"] - (2 * links - (peers - 1) + (bundles - 1) * (peers - 1))
        # A peer that switches to a faster route briefly receives on both.
        self.assertIn(extra, range(2 * self.written[b"#UNFOLLOW"] + 1))
        self.assertLess(extra, peers)
        self.assertEqual([len(peer.received) for peer in self.members if peer is not speaker], [bundles] * (peers - 1))
        self.assertEqual(violations(self.world), [])


class FaultCase(NetworkCase):
    """The set-up and helpers of the quick and the long `FaultTests`."""

    def break_link(self, one: SimPeer, other: SimPeer) -> None:
        """Break a neighbour link, losing the data in flight."""
        number = one.core.overlay.active[other.peer].id
        connection = one.connections[number]
        for pipe in connection.ends:
            end, pipe.closed = pipe.reader, True
            del end.connections[pipe.number]
            end.do(partial(end.core.link_down, pipe.number, Reason.CLOSED))

    def replay(self, restarts: bool) -> None:
        """Capture messages, and replay them after they have expired from all logs."""
        self.begin(3, config=attrs.evolve(LAN, retention_age=sized(60.0, 300.0)))
        speaker, liar, victim = self.members
        captured: list[bytes] = []
        carry = self.world.write

        def capture(peer: SimPeer, action: WriteLines) -> None:
            captured.extend(line for line in action.lines if line.startswith(b'{"title":"#BROADCAST"'))
            carry(peer, action)

        self.world.write = capture  # type: ignore[method-assign]
        for _ in range(5):
            self.say(speaker)
            self.world.run(1)
        self.world.run(sized(180, 3600))
        self.say(speaker)
        self.world.run(1)
        self.assertEqual(victim.log.floor(speaker.stream), 6)
        if restarts:
            victim.kill()
            victim.restart()
            self.world.run(10)
        link = liar.core.overlay.active[victim.peer].id
        self.world.write(liar, WriteLines(link, list(dict.fromkeys(captured))))
        self.world.run(5)
        self.assertEqual([bundle.seq for bundle in victim.received], [1, 2, 3, 4, 5, 6])
        self.assertGreaterEqual(victim.core.turn.counts["duplicate"], 5)
        self.assert_settles(5)

    def lose(self, share: float, rng: random.Random) -> None:
        """Drop the fraction `share` of forwarded bundles from now on."""
        carry = self.world.write

        def write(peer: SimPeer, action: WriteLines) -> None:
            own = b'"origin":"%b"' % peer.peer.encode()
            lines = [
                line
                for line in action.lines
                if not line.startswith(b'{"title":"#BROADCAST"') or own in line[:110] or rng.random() >= share
            ]
            carry(peer, WriteLines(action.link, lines))

        self.world.write = write  # type: ignore[method-assign]

    def talk(self, seconds: float) -> None:
        """Broadcast from a random running peer ten times a second."""
        for _ in range(round(10 * seconds)):
            self.say(self.world.rng.choice(self.world.running))
            self.world.run(0.1)

    def duplicates(self) -> int:
        """Return the total number of duplicate bundles received."""
        return sum(peer.core.turn.counts["duplicate"] for peer in self.world.peers)


class FaultTests(FaultCase):
    """Broadcasts during faults."""

    def test_bundle_lost_with_its_link_is_recovered_promptly(self) -> None:
        """A lazy link announces it within 0.12 s, then the graft timeout runs. A new link syncs at once."""
        for peers, limit in ((2, 2.5), (8, 0.12 + 1.5 * LAN.graft_timeout + 0.1)):
            self.begin(peers, latency=(0.01, 0.01))
            self.say(self.members[0])
            self.world.run(2)
            speaker = self.members[0]
            receiver = next(peer for peer in self.members if peer.peer in eager_neighbours(speaker))
            self.say(speaker)
            self.break_link(speaker, receiver)
            self.assertEqual(len(receiver.received), 1)
            self.assertTrue(self.world.run_until(lambda: len(receiver.received) == 2, limit))  # noqa: B023
            self.assert_settles(15)

    def test_replayed_bundles_are_not_delivered_after_they_expired(self) -> None:
        self.replay(restarts=False)

    def test_replayed_bundles_are_not_delivered_after_a_restart(self) -> None:
        """Positions outlive both the process and the bundles."""
        self.replay(restarts=True)
