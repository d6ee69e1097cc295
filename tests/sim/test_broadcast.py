"""Tests for the delivery, latency and cost of broadcasts under faults."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence
from functools import partial
from itertools import pairwise

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from twisted_p2p.core.actions import Deliver, Reason, WriteLines
from twisted_p2p.core.config import LAN
from twisted_p2p.core.shell import ApplicationEvent
from twisted_p2p.sim.checks import settles, violations
from twisted_p2p.sim.cores import eager_neighbours, tree_connected
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.stage import broadcast_from, build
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
        links = sum(len(peer.core.overlay.active) for peer in self.members) // 2
        speaker = self.members[7]
        for n in range(bundles):
            self.say(speaker)
            self.world.run(1.0 if n == 0 else 0.02)
            if n == 0:
                self.assertEqual(self.written[b"#BROADCAST"], 2 * links - (peers - 1))
        self.world.run(1)
        self.assertEqual(self.written[b"#BROADCAST"], 2 * links - (peers - 1) + (bundles - 1) * (peers - 1))
        self.assertEqual([len(peer.received) for peer in self.members if peer is not speaker], [bundles] * (peers - 1))
        self.assertEqual(violations(self.world), [])

    def test_cpu_overload_delays_bundles_but_causes_few_duplicates(self) -> None:
        peers, bundles = sized(16, 32), 20
        self.begin(peers)
        for _ in range(50):
            self.say(self.world.rng.choice(self.members))
            self.world.run(0.05)
        self.world.run(1)
        self.written.clear()
        self.late.clear()
        for peer in self.members:
            peer.read_rate = 400_000
            for _ in range(bundles):
                self.say(peer, text="x" * 10_000)
        self.assert_settles(60)
        deliveries = len(self.late)
        self.assertEqual(deliveries, peers * (peers - 1) * bundles)
        self.assertGreater(self.slowest(0.5), 2)
        self.assertLess(self.written[b"#BROADCAST"], 1.1 * deliveries)

    def test_control_traffic_is_under_half_the_payload_for_minimal_bundles(self) -> None:
        self.begin(30)
        self.say(self.members[0])
        self.world.run(1)
        self.written.clear()
        for _ in range(sized(100, 300)):
            self.say(self.world.rng.choice(self.members))
            self.world.run(0.02)
        self.world.run(1)
        told = sum(self.written[title + b" bytes"] for title in (b"#FRONTIER", b"#GRAFT", b"#PRUNE", b"#FLOOR"))
        self.assertGreater(self.written[b"#FRONTIER"], 0)
        self.assertLess(told, 0.5 * self.written[b"#BROADCAST bytes"])


class FaultTests(NetworkCase):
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

    def break_link(self, one: SimPeer, other: SimPeer) -> None:
        """Break a neighbour link, losing the data in flight."""
        number = one.core.overlay.active[other.peer].id
        connection = one.connections[number]
        for pipe in connection.ends:
            end, pipe.closed = pipe.reader, True
            del end.connections[pipe.number]
            end.do(partial(end.core.link_down, pipe.number, Reason.CLOSED))

    def test_replayed_bundles_are_not_delivered_after_they_expired(self) -> None:
        self.replay(restarts=False)

    def test_replayed_bundles_are_not_delivered_after_a_restart(self) -> None:
        """Positions outlive both the process and the bundles."""
        self.replay(restarts=True)

    def replay(self, restarts: bool) -> None:
        """Capture messages, and replay them after they have expired from all logs."""
        self.begin(3, config=attrs.evolve(LAN, retention_age=300.0))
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
        self.world.run(sized(900, 3600))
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

    def test_peer_paused_for_minutes_catches_up_without_delaying_others(self) -> None:
        """There are thousands of messages, and each connection carries a megabyte a second."""
        bundles = sized(300, 1000)
        self.begin(6, bandwidth=1_000_000)
        speaker, away, *others = self.members
        away.freeze()
        for _ in range(bundles):
            self.say(speaker, at_once=10)
            self.world.run(0.3)
        self.late.clear()
        away.thaw()
        came = self.world.run_until(lambda: len(away.core.overlay.active) >= 2, 10)
        self.assertTrue(came)
        begin = self.world.now
        while len(away.received) < bundles and self.world.now < begin + 30:
            self.say(others[0])
            self.world.run(0.1)
        self.assertLess(self.world.now, begin + 30)
        self.world.run(1)
        late = [seconds for peer, origin, seconds in self.late if origin == others[0].peer]
        self.assertLess(max(late), 1)
        self.assertEqual(away.gaps, [])
        self.assert_settles(30)

    def test_halves_exchange_all_messages_within_a_minute_after_long_partition(self) -> None:
        rounds = sized(30, 100)
        self.begin(8)
        left, right = self.members[:4], self.members[4:]
        self.world.partition(left, right)
        for _ in range(rounds):
            self.say(left[0])
            self.say(right[0])
            self.world.run(6)
        self.world.heal()
        self.assert_settles(60)
        for peer in self.members:
            received = Counter(bundle.origin for bundle in peer.received)
            expected = {origin.peer: rounds for origin in (left[0], right[0]) if origin is not peer}
            self.assertEqual(received, Counter(expected))

    def test_lossy_forwarding_and_slow_readers_add_little_latency(self) -> None:
        """Every peer drops 1 % of the bundles that it should forward, and a fifth read slowly.

        The latencies, 10 to 100 ms, are those of iroh-gossip's simulator.
        """
        slowest: list[float] = []
        for loss in (0.0, 0.01):
            self.begin(20, latency=(0.01, 0.1))
            self.lose(loss, random.Random(5))
            for peer in self.members[:4] if loss else ():
                peer.read_rate = 100_000
            self.say(self.members[0])
            self.world.run(2)
            self.late.clear()
            for _ in range(sized(150, 400)):
                self.say(self.world.rng.choice(self.members))
                self.world.run(0.05)
            for peer in self.members:
                peer.read_rate = 0.0
            self.assert_settles(30)
            self.assertEqual(sum(len(peer.gaps) for peer in self.members), 0)
            slowest.append(self.slowest(0.01))
        self.assertLess(slowest[1], 3 * slowest[0])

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

    def test_tree_recovers_and_delivers_everything_after_mass_failure(self) -> None:
        """40, 60 or 80 % of the peers crash, as in Plumtree, figure 6."""
        peers = sized(20, 40)
        for share in (0.4, 0.6, 0.8):
            self.begin(peers)
            self.talk(1)
            for peer in self.world.rng.sample(self.members, round(share * peers)):
                peer.kill()
            self.talk(sized(10, 20))
            duplicates = self.duplicates()
            self.talk(3)
            self.assertEqual(self.duplicates(), duplicates)
            self.assertEqual(tree_connected(self.world, self.world.running), [])
            self.assert_settles(30)

    def talk(self, seconds: float) -> None:
        """Broadcast from a random running peer ten times a second."""
        for _ in range(round(10 * seconds)):
            self.say(self.world.rng.choice(self.world.running))
            self.world.run(0.1)

    def duplicates(self) -> int:
        """Return the total number of duplicate bundles received."""
        return sum(peer.core.turn.counts["duplicate"] for peer in self.world.peers)


class ChurnTests(NetworkCase):
    """A network in which peers join and crash."""

    def test_views_stay_bounded_and_symmetric_under_steady_churn(self) -> None:
        """1 % of the peers are replaced each second. No view is ever empty, and any asymmetry ends within a second."""
        self.begin(20)
        unmatched: list[set[tuple[str, str]]] = [set()]
        for n in range(sized(60, 300)):
            if n % 5 == 0:
                self.world.rng.choice(self.world.running[1:]).kill()
                self.world.newcomer(self.world.rng.choice(self.world.running))
            self.world.run(1)
            settled = [
                peer
                for peer in self.world.running
                if peer.member_since is not None and peer.member_since < self.world.now - 2
            ]
            views = {peer.peer: list(peer.core.overlay.active) for peer in self.world.running}
            for peer in settled:
                self.assertTrue(1 <= len(views[peer.peer]) <= LAN.active_max, (self.world.now, peer))
            unmatched.append({(a, b) for a in views for b in views[a] if a not in views.get(b, ())})
        self.assertEqual([pairs & later for pairs, later in pairwise(unmatched) if pairs & later], [])
        self.assert_settles(30)
