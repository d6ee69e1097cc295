"""Tests the limits on a FLOOR's list of old streams. `tests.sim.long_weeks` tests the gaps themselves."""

from __future__ import annotations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN

ORIGIN = Puppet(0x30).peer
LATER = 3_000
"""How much younger than the log the announced stream is, in ms. Its origin is not in the directory."""


class HostileListTests(SynchronousTestCase):
    def report(self, *lists: range, **settings: int) -> list[int]:
        """Answer all requests with FLOORs that carry these lists, and return the epochs of the resulting gaps."""
        stage = Stage(config=attrs.evolve(LAN, **settings))
        line, start = stage.befriend(Puppet(0x10)), stage.core.eager_push.created_at
        line.send(wire.Frontier([(ORIGIN, start + LATER, 3)]))
        for _ in range(round(LAN.gap_patience) + 5):
            if line.take_kind(wire.Graft):
                for listed in lists:
                    line.send(wire.Floor(ORIGIN, start + LATER, 1, 3, 3, [(start + epoch, 2) for epoch in listed]))
            stage.pass_time(1)
        return [gap.epoch - start for gap in stage.gaps]

    def test_listed_streams_count_against_the_neighbours_rate_of_new_streams(self) -> None:
        self.assertEqual(self.report(range(1, 100), introductions_burst=5), [1, 2, 3, 4, 5, LATER])

    def test_lists_for_one_origin_do_not_add_up(self) -> None:
        size = wire.OLD_STREAMS_MAX
        gaps = self.report(range(1, size + 1), range(size + 1, size + 11), introductions_burst=2)
        self.assertEqual(gaps, [11, 12, LATER])
