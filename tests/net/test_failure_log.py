"""Tests for the log of failed attempts to join a network."""

from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p.net.logs.failure_log import REPEAT_INTERVAL, UNTHROTTLED_FAILURES, RetryLog

GONE, OTHER = "Nobody answers at old.example.org:5050.", "That peer is of another network."


class RetryLogTests(SynchronousTestCase):
    """An outdated seed address does not flood the log."""

    def setUp(self) -> None:
        self.events = logged(self)
        self.log = RetryLog()

    def test_repeated_failure_is_logged_once_an_hour_with_a_count(self) -> None:
        for second in range(0, 86_400, 5):
            self.log.on_failure(GONE, 5.0, float(second))
        lines = texts(self.events)
        self.assertEqual(lines[0], f"{GONE} Trying again in 5.0 s.")
        self.assertEqual(
            lines[UNTHROTTLED_FAILURES - 1], f"{GONE} Trying again in 5.0 s; further failures are logged once an hour."
        )
        self.assertEqual(
            lines[UNTHROTTLED_FAILURES], f"{GONE} Failed {int(REPEAT_INTERVAL) // 5} more times; still retrying."
        )
        self.assertEqual(len(lines), UNTHROTTLED_FAILURES + 23)

    def test_new_reason_is_logged_at_once(self) -> None:
        """A successful join also resets the limit."""
        for _ in range(UNTHROTTLED_FAILURES + 1):
            self.log.on_failure(GONE, 5.0, 0.0)
        del self.events[:]
        self.log.on_failure(OTHER, 0.0, 0.0)
        self.log.on_failure(GONE, 5.0, 0.0)
        self.log.on_joined()
        self.log.on_failure(GONE, 0.5, 0.0)
        self.assertEqual(
            texts(self.events), [f"{OTHER} Trying again with the next address.", f"{GONE} Trying again in 0.5 s."]
        )
