"""Long tests of the simulator: independence from the hash seed, and narrow links."""

import os
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.sim.test_world import NetworkCase, StreamCase, digest
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.scenarios import SCENARIOS
from twisted_p2p.sim.world import START_TIME, World


class DeterminismTests(SynchronousTestCase):
    """A run is a function of its seed."""

    def test_same_seed_gives_same_traffic_for_any_hash_seed(self) -> None:
        found = set()
        for hash_seed in ("0", "1"):
            command = "from tests.sim.test_world import digest; print(digest(3))"
            path = os.pathsep.join(entry or os.getcwd() for entry in sys.path)
            environment = os.environ | {"PYTHONHASHSEED": hash_seed, "PYTHONPATH": path}
            done = subprocess.run([sys.executable, "-c", command], env=environment, capture_output=True, text=True)
            self.assertEqual((done.returncode, done.stderr), (0, ""))
            found.add(done.stdout.strip())
        self.assertEqual(found, {digest(3)})


class NarrowLinkTests(SynchronousTestCase):
    """Low-bandwidth connections that a burst saturates for seconds."""

    def test_pongs_queued_behind_bundles_cause_no_suspicion_or_timeout(self) -> None:
        world = World(0)
        SCENARIOS["narrow-links"](world, 12)
        self.assertEqual(settles(world, 60), [])
        for peer in world.peers:
            self.assertEqual(peer.core.turn.counts["link_end_ping-timeout"], 0)
            self.assertEqual(peer.core.turn.counts["suspicions"], 0)


class LongDeterminismTests(SynchronousTestCase):
    """A run is a function of its seed."""

    def test_different_seeds_give_different_traffic(self) -> None:
        self.assertNotEqual(digest(3), digest(4))


class DialTests(NetworkCase):
    """Connection establishment."""

    def test_lost_syn_is_retransmitted_after_one_and_then_two_seconds(self) -> None:
        found = set()
        for seed in range(100):
            self.setUp()
            self.world.rng.seed(seed)
            self.world.loss = 0.5
            self.dial(self.one, self.two)
            while not self.seen(self.one):
                self.world.run(0.05)
            found.add((self.seen(self.one)[0][0], round(self.world.now - START_TIME - 0.2)))
        self.assertEqual(found, {("up", 0), ("up", 1), ("up", 2), ("up", 3), ("failed", 4)})


class StreamTests(StreamCase):
    """Data on a connection arrives in order, possibly late, or not at all."""

    def test_lost_packets_arrive_in_order_after_retransmission_timeouts(self) -> None:
        self.world.loss = 0.3
        lines = [b"%d" % number for number in range(300)]
        took = []
        for line in lines:
            self.write(line)
            began = self.world.now
            while self.lines(self.two)[-1:] != [line]:
                self.world.run(0.01)
            took.append(self.world.now - began)
        self.assertEqual(self.lines(self.two), lines)
        on_time = sum(time < 0.15 for time in took)
        once = sum(0.25 < time < 0.35 for time in took)
        twice = sum(0.65 < time < 0.75 for time in took)
        self.assertTrue(190 < on_time < 230 and 40 < once < 85 and 8 < twice < 40, (on_time, once, twice))
