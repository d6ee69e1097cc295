"""Simulates an hour of samples for the charts."""

from tests.web.monitor.test_time_series import ChartSeriesCase
from twisted_p2p.web.monitor.time_series import MAX_SAMPLES


class ChartSeriesTests(ChartSeriesCase):
    """Three peers in virtual time; the series belong to the first."""

    def test_series_are_limited_to_one_hour_and_have_equal_length(self) -> None:
        for _ in range(MAX_SAMPLES + 5):
            self.others[0].broadcast("x")
            self.next_step()
        facts = self.figures.to_json()
        self.assertEqual({len(facts[name]) for name in ("messages", "farthest", "peers", "behind")}, {MAX_SAMPLES})
        self.assertEqual({*facts["messages"]}, {0.1})
