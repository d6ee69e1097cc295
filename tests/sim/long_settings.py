"""No single setting, at either extreme, crashes a peer, loses a message silently or causes a ban."""

import math
from typing import Any

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.config_rules import corrected
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World

MAX_EVENTS = 50_000
"""Many times the events of a normal run. A timer that spins reaches it."""
REFUSES_PEERS = ("max_links", "max_links_host", "max_links_group", "max_handshakes", "arrivals_burst")
"""The settings whose 0 refuses inbound connections on purpose."""


class ExtremeSettingTests(SynchronousTestCase):
    def check(self, name: str, value: Any) -> None:
        """Run four peers through a join, a crash and catch-up."""
        world = World(1, corrected(attrs.evolve(LAN, **{name: value}))[0])

        def run(seconds: float) -> None:
            self.assertFalse(world.run_until(lambda: world.events > MAX_EVENTS, seconds), name)

        peers = [world.genesis(), *(world.newcomer() for _ in range(3))]
        run(10)
        peers[1].kill()
        broadcast_from(world.running, 2)
        run(10)
        peers[1].restart()
        run(10)
        broadcast_from(peers)
        run(30)
        for peer in peers:
            accounted = len(peer.received) + sum(gap.last - gap.first + 1 for gap in peer.gaps)
            self.assertEqual((accounted, peer.banned), (10 - len(peer.sent), []), name)
        peers[0].core.penalties.ban("a" * 64, "test")

    def test_no_setting_at_zero_causes_a_ban_or_a_silent_loss(self) -> None:
        for name in attrs.fields_dict(Config):
            if name not in REFUSES_PEERS:
                self.check(name, 0)

    def test_huge_sizes_and_counts_and_infinite_rates(self) -> None:
        for field in attrs.fields(Config):
            if isinstance(field.default, int) and field.name not in ("message_max", "bundle_bytes"):
                self.check(field.name, 10**9)
            elif field.name.endswith("_rate"):
                self.check(field.name, math.inf)
