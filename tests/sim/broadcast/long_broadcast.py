"""Long simulations of broadcasts under overload, churn and mass failure."""

import random
from collections import Counter
from itertools import pairwise

from tests.scale import sized
from tests.sim.broadcast.test_broadcast import FaultCase, NetworkCase
from tests.sim.broadcast.test_tree import SHARED_TREE
from twisted_p2p.core.config import LAN
from twisted_p2p.sim.core_checks import tree_connected


class CostTests(NetworkCase):
    """The traffic that a broadcast causes."""

    def test_cpu_overload_delays_bundles_but_sends_fewer_than_two_copies(self) -> None:
        """A bundle that waits for long is requested, which adds an eager link. That is rare only with 16 peers."""
        copies = sorted(map(self.copies_under_cpu_overload, range(1, 6)))
        self.assertLess(copies[2], sized(1.1, 1.7))
        self.assertLess(copies[-1], sized(1.5, 2))

    def copies_under_cpu_overload(self, seed: int) -> float:
        peers, bundles = sized(16, 32), 20
        self.begin(peers, seed)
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
        self.assert_settles(180)  # a lazy link's cursor lasts until a periodic comparison chooses that link
        deliveries = len(self.late)
        self.assertEqual(deliveries, peers * (peers - 1) * bundles)
        self.assertGreater(self.slowest(0.5), 2)
        return self.written[b"#BROADCAST"] / deliveries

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


class FaultTests(FaultCase):
    """Broadcasts during faults."""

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

    def test_tree_recovers_and_delivers_everything_after_mass_failure(self) -> None:
        """40, 60 or 80 % of the peers crash, as in Plumtree, figure 6."""
        peers = sized(20, 40)
        for share in (0.4, 0.6, 0.8):
            self.begin(peers, config=SHARED_TREE)
            self.talk(1)
            for peer in self.world.rng.sample(self.members, round(share * peers)):
                peer.kill()
            self.talk(sized(10, 20))
            duplicates = self.duplicates()
            self.talk(3)
            self.assertEqual(self.duplicates(), duplicates)
            self.assertEqual(tree_connected(self.world, self.world.running), [])
            self.assert_settles(30)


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
