"""The rate limit of the warning about gaps."""

from tests.nodes.test_gap_warning import GapCase
from twisted_p2p.nodes.delivery import GAP_WARNING_INTERVAL


class RateLimitTests(GapCase):
    def test_all_senders_together_cause_one_warning_per_interval(self) -> None:
        other = self.network.node()
        self.network.settle()
        self.receiver.on_message(repr)
        self.cause_gap()
        self.network.advance(GAP_WARNING_INTERVAL - 30)
        self.assertEqual(len(self.cause_gap(other)), 1)
        self.network.advance(30)
        self.assertEqual(len(self.cause_gap(other)), 2)
