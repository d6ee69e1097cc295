"""Simulates the hour for which a warning lasts."""

from tests.web.monitor.test_warnings import FindingsCase
from twisted_p2p.core.actions import Fork, Gap, RefusalReason


class WarningTests(FindingsCase):
    """Each warning appears with its problem and clears afterwards."""

    def test_one_off_events_warn_for_an_hour_and_stay_in_the_counters(self) -> None:
        self.ann._Node__parts.on_shell_event(Gap(self.bob.peer, 1, 1, 2))
        self.ann._Node__parts.on_shell_event(Fork(self.ann.peer, 1, 1, b"", b""))
        self.refuse(RefusalReason.WRONG_KEY)
        self.assertEqual(self.codes(), [])
        self.network.advance(1.5)
        self.assertEqual(self.codes(), ["gap", "key-copied", "wrong-key"])
        self.network.advance(3_700.0)
        self.assertEqual(self.codes(), [])
        metrics = self.metrics()
        self.assertEqual((metrics["p2p_gaps_total",], metrics["p2p_forks_total",]), (1, 1))
        self.assertEqual(metrics["p2p_refused_total", ("reason", "wrong_key")], 1)
