"""The estimate of a floor that keeps rising. `long_full_logs.py` tests it between peers."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.broadcast.wants import WantedStream

LINK, OTHER = 1, 2
DELAY = 0.25


class ExpectedFloorTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.want = WantedStream(0.0)

    def report(self, *floors: int, link_id: int = LINK, end: int = 10_000, misses: int = 1) -> None:
        """Let a link report a floor every two seconds, each `DELAY` after our request. The last comes at time 100."""
        for index, first in enumerate(floors, 1 - len(floors)):
            self.want.asked_at = 100 + 2 * index - DELAY
            self.want.on_floor(link_id, first, end, 100 + 2 * index)
        self.want.trends[link_id].misses = misses

    def test_first_request_names_the_reported_floor(self) -> None:
        self.report(100, 140, 180, misses=0)
        self.assertEqual(self.want.expected_floor(LINK, 101), 180)

    def test_lead_covers_the_age_of_the_report_and_a_margin_that_doubles_with_each_miss(self) -> None:
        for misses, now, lead in (1, 100, 10), (1, 101, 30), (2, 100, 20), (3, 100, 40):
            self.setUp()
            self.report(100, 140, 180, misses=misses)
            self.assertEqual(self.want.expected_floor(LINK, now), 180 + lead)

    def test_lead_is_rounded_up(self) -> None:
        self.report(100, 101, 102)
        self.assertEqual(self.want.expected_floor(LINK, 100), 103)

    def test_floor_that_jumps_once_or_falls_gets_no_lead(self) -> None:
        for floors in (100, 500), (100, 100, 500), (100, 500, 500), (100, 500, 300), (500, 300, 100):
            self.setUp()
            self.report(*floors)
            self.assertEqual(self.want.expected_floor(LINK, 110), floors[-1])

    def test_jump_during_a_steady_rise_does_not_increase_the_lead(self) -> None:
        self.report(100, 140, 900)
        self.assertEqual(self.want.expected_floor(LINK, 100), 910)

    def test_reports_that_a_draining_queue_delivers_close_together_do_not_increase_the_lead(self) -> None:
        """The floor rises by 10 per second, and the first reports wait behind the download of another stream."""
        for asked_at, now in (94, 98), (98, 99), (99, 99.25):
            self.want.asked_at = asked_at
            self.want.on_floor(LINK, 10 * asked_at, 10_000, now)
        self.want.trends[LINK].misses = 1
        self.assertEqual(self.want.expected_floor(LINK, 99.25), 995)

    def test_lead_covers_at_most_half_of_the_log(self) -> None:
        self.report(100, 140, 180, end=191)
        self.assertEqual(self.want.expected_floor(LINK, 101), 185)

    def test_lead_covers_at_most_half_of_a_log_whose_floor_is_much_higher_than_its_length(self) -> None:
        self.report(940, 980, 1_020, end=1_030)
        self.assertEqual(self.want.expected_floor(LINK, 101), 1_025)

    def test_second_report_of_the_same_instant_keeps_the_rates(self) -> None:
        self.report(100, 140, 180)
        self.want.on_floor(LINK, 190, 10_000, 100.0)
        self.assertEqual(self.want.expected_floor(LINK, 100), 200)

    def test_rates_and_misses_of_another_link_do_not_increase_the_lead(self) -> None:
        self.report(100, 140, 180, misses=0)
        self.report(2, 2_000, 4_000, link_id=OTHER, misses=3)
        self.assertEqual(self.want.expected_floor(LINK, 100), 190)
