"""Retries a failed message log with exponential backoff."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from twisted_p2p.errors import LogError
from twisted_p2p.net.repeatedfailurelog import repeated_failure_filter

INITIAL_RETRY_DELAY, MAX_RETRY_DELAY = 1.0, 30.0
"""The initial and the maximum delay, in seconds, before a failed log is retried."""


class LogRecovery:
    """Schedules the retries of a failed message log, and logs the cause.

    Args:
        clock: Provides the timer.
        retry: Called when a retry is due.
    """

    log = Logger()

    def __init__(self, clock: Any, retry: Callable[[], object]) -> None:
        self._clock, self._retry = clock, retry
        self._delay = INITIAL_RETRY_DELAY
        self._works_since: float | None = 0.0
        """When the log last recovered; None while it is failing."""
        self._failures = repeated_failure_filter()
        self.retry_timer: IDelayedCall | None = None
        """The scheduled retry, if there is one."""

    def on_failure(self, error: LogError, now: float) -> None:
        """Schedule a retry after a log failure. The backoff is reset if the log had worked for a while."""
        has_worked = self._works_since is not None and now - self._works_since > MAX_RETRY_DELAY
        self._delay, self._works_since = (
            INITIAL_RETRY_DELAY if has_worked else min(2 * self._delay, MAX_RETRY_DELAY),
            None,
        )
        if has_worked:
            self._failures.clear()
        if self._failures.count(str(error), now):
            self.log.critical("{error} This peer is suspended, and retries in {n:g} s.", error=error, n=self._delay)
        self.retry_timer = self._clock.callLater(self._delay, self._try_again)

    def _try_again(self) -> None:
        self.retry_timer = None
        self._retry()

    def on_recovered(self, now: float) -> None:
        """Record that the log has recovered."""
        self.log.info("The message log has recovered.")
        self._works_since = now

    def stop(self) -> None:
        """Cancel the scheduled retry."""
        if self.retry_timer is not None:
            self.retry_timer.cancel()
            self.retry_timer = None
