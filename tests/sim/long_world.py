"""Long tests of the simulator: independence from the hash seed, and narrow links."""

from __future__ import annotations

import os
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.sim.test_world import digest
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.scenarios import SCENARIOS
from twisted_p2p.sim.world import World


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
