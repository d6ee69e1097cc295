"""Tests for the log without a data directory, and for retrying a failed log."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.config import LAN
from twisted_p2p.core.interfaces import has_dropped_entries, has_had_entries
from twisted_p2p.errors import LogError
from twisted_p2p.net.storage import MAX_RETRY_DELAY, LogRecovery, volatile_log


class LogRecoveryTests(SynchronousTestCase):
    """The retry delay doubles until the log has worked for a while."""

    def setUp(self) -> None:
        """Record the time of each retry."""
        self.clock, self.tries = Clock(), list[float]()
        self.clock.advance(100)
        self.recovery = LogRecovery(self.clock, lambda: self.tries.append(self.clock.seconds()))

    def pause(self) -> float:
        """Report a failure, wait for the retry, and return its delay in seconds."""
        now = self.clock.seconds()
        self.recovery.on_failure(LogError("full"), now)
        assert self.recovery.retry_timer is not None
        delay = self.recovery.retry_timer.getTime() - now
        self.clock.advance(delay)
        return delay

    def test_delay_doubles_up_to_the_maximum_and_resets_after_a_stable_period(self) -> None:
        self.assertEqual([self.pause() for _ in range(6)], [1, 2, 4, 8, 16, 30])
        self.assertEqual(len(self.tries), 6)
        self.recovery.on_recovered(self.clock.seconds())
        self.clock.advance(MAX_RETRY_DELAY + 1)
        self.assertEqual([self.pause(), self.pause()], [1, 2])

    def test_stop_cancels_the_scheduled_retry(self) -> None:
        self.recovery.on_failure(LogError("full"), 0.0)
        self.recovery.stop()
        self.assertEqual((self.recovery.retry_timer, self.clock.getDelayedCalls()), (None, []))


class VolatileLogTests(SynchronousTestCase):
    def test_each_run_numbers_its_entries_differently_and_records_where_they_begin(self) -> None:
        """A reader gets a gap for a cursor that lies before that beginning, or beyond the end."""
        logs = [volatile_log(LAN) for _ in range(3)]
        self.assertGreater(len({log.last for log in logs}), 1)
        for log in logs:
            start = log.last
            self.assertEqual((log.jumps, has_had_entries(log), has_dropped_entries(log)), ([(0, start)], False, False))
            log.load()
            self.assertEqual(log.append(("a" * 64, 1), 1, b"{}", 0.0), start + 1)
