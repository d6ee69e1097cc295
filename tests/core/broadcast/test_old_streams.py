"""Tests a FLOOR's list of old streams: its limits, and wanted streams. `tests.sim.long_weeks` tests the gaps."""

from collections.abc import Callable

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN

ORIGIN = Puppet(0x30).peer
LATER = 3_000
"""How much younger than the log the announced stream is, in ms. Its origin is not in the directory, and has therefore
been gone for longer than the tests' retention.
"""


class HostileListTests(SynchronousTestCase):
    def report(self, *lists: range, **settings: int) -> list[int]:
        """Answer all requests with FLOORs that carry these lists, and return the epochs of the resulting gaps."""
        stage = Stage(config=attrs.evolve(LAN, retention_age=LAN.departed_keep, **settings))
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


class WantedOldStreamTests(SynchronousTestCase):
    """The gap of a later stream also passes a listed stream that is wanted. A newer stream is open, so none is held."""

    def setUp(self) -> None:
        self.stage = Stage(attrs.evolve(LAN, gap_patience=0.5))  # The second round ends the search.
        self.lister, self.other = self.stage.befriend(Puppet(0x10)), self.stage.befriend(Puppet(0x20))
        start = self.stage.core.eager_push.created_at
        self.earlier, self.later = (ORIGIN, start + 1), (ORIGIN, start + LATER)
        self.lister.send_lines(Puppet(0x30).bundle(1, epoch=start + LATER + 1))
        self.lister.send(wire.Frontier([(*self.later, 3)]))
        self.wants = self.stage.core.catchup.wants
        self.answer_until(lambda: self.wants[self.later].missing_since is not None)

    def answer_until(self, condition: Callable[[], object]) -> None:
        for _ in range(200):
            if condition():
                return
            if self.lister.take_kind(wire.Graft):
                self.lister.send(wire.Floor(*self.later, 1, 3, 3, [(self.earlier[1], 2)]))
            self.stage.pass_time(0.25)
        self.fail("The condition was not reached.")

    def test_level_neighbour_is_not_asked_for_the_listed_stream(self) -> None:
        self.other.close()
        self.answer_until(lambda: self.wants[self.later].source)
        self.lister.send(wire.Frontier([(*self.earlier, 2)]))
        self.answer_until(lambda: self.stage.gaps)
        self.assertEqual(([gap.epoch for gap in self.stage.gaps], self.wants), ([self.earlier[1], self.later[1]], {}))
        self.stage.pass_time(LAN.gap_patience)
        self.assertEqual(self.stage.counts["broken_promises"], 0)

    def test_closed_link_may_end_the_search_for_both_streams(self) -> None:
        self.answer_until(lambda: self.wants[self.later].source == self.other.number)
        self.lister.send(wire.Frontier([(*self.earlier, 2)]))
        self.other.close()
        self.assertEqual(([gap.epoch for gap in self.stage.gaps], self.wants), ([self.earlier[1], self.later[1]], {}))
