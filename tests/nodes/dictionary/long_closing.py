"""A long simulation of the traffic of idle dictionaries."""

from twisted.trial.unittest import SynchronousTestCase

from tests.bench.rounds import measure_idle_traffic


class IdleTests(SynchronousTestCase):
    """Dictionaries that are open and unused."""

    def test_idle_dictionaries_cost_no_traffic_of_their_own(self):
        """This also holds if the two peers have different dictionaries."""
        one = measure_idle_traffic(1, 1)
        self.assertLess(measure_idle_traffic(30, 30), 1.2 * one)
        self.assertLess(measure_idle_traffic(30, 2), 1.2 * one)
