"""Retries a failed message log with exponential backoff."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from twisted_p2p.errors import LogError
from twisted_p2p.net.retries import Repeats

RECOVER_FIRST, RECOVER_MAX = 1.0, 30.0
"""The initial and the maximum delay, in seconds, before a failed log is retried."""


class Recovery:
    """Schedules the retries of a failed message log, and logs the cause.

    Args:
        clock: Provides the timer.
        retry: Called when a retry is due.
    """

    log = Logger()

    def __init__(self, clock: Any, retry: Callable[[], object]) -> None:
        self._clock, self._retry = clock, retry
        self._pause = RECOVER_FIRST
        self._works_since: float | None = 0.0
        """When the log last recovered; None while it is failing."""
        self._failures = Repeats()
        self.waiting: IDelayedCall | None = None
        """The scheduled retry, if there is one."""

    def failed(self, error: LogError, now: float) -> None:
        """Schedule a retry after a log failure. The backoff is reset if the log had worked for a while."""
        has_worked = self._works_since is not None and now - self._works_since > RECOVER_MAX
        self._pause, self._works_since = RECOVER_FIRST if has_worked else min(2 * self._pause, RECOVER_MAX), None
        if has_worked:
            self._failures.clear()
        if self._failures.count(str(error), now):
            self.log.critical("{error} This peer is suspended, and retries in {n:g} s.", error=error, n=self._pause)
        self.waiting = self._clock.callLater(self._pause, self._try_again)

    def _try_again(self) -> None:
        self.waiting = None
        self._retry()

    def works(self, now: float) -> None:
        """Record that the log has recovered."""
        self.log.info("The message log has recovered.")
        self._works_since = now

    def stop(self) -> None:
        """Cancel the scheduled retry."""
        if self.waiting is not None:
            self.waiting.cancel()
            self.waiting = None
