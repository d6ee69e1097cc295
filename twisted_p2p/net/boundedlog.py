"""Rate-limits the log lines that remote peers can trigger, so that they cannot fill the disk."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

import attrs
from twisted.logger import Logger
from twisted.python.failure import Failure

MAX_LINES = 10
PERIOD = 60.0
"""At most `MAX_LINES` lines of one kind are logged per `PERIOD` seconds. Further lines are only counted."""
MAX_RECENT_LINES = 1_000
"""The maximum number of entries in a `RepeatFilter`."""
_QUOTED_CHARACTERS = 40
"""Characters of a suppressed line that its summary quotes."""

_log = Logger(namespace="p2p")


@attrs.define
class LogBudget:
    """The number of lines that may still be logged in the current period.

    Args:
        summary_format: Logged when the next period starts, with the number of suppressed lines as {n}.
    """

    _summary_format: str
    suppressed: int = 0
    _period_start: float = float("-inf")
    _lines: int = 0

    def advance_period(self, now: float) -> None:
        """Start a new period if the current one has ended, and log the summary of the suppressed lines."""
        if now >= self._period_start + PERIOD:
            if self.suppressed:
                _log.info(self._summary_format, n=self.suppressed)
            self._period_start, self._lines, self.suppressed = now, 0, 0

    def take(self, now: float) -> bool:
        """Return whether another line may be logged. If not, count it as suppressed."""
        self.advance_period(now)
        if self._lines < MAX_LINES:
            self._lines += 1
            return True
        self.suppressed += 1
        return False


@attrs.define
class RepeatFilter:
    """Remembers recent log lines by subject and topic, to suppress repetitions.

    Args:
        interval: Seconds until the same line may be logged again.
    """

    _interval: float
    _logged: dict[tuple[str, str], float] = attrs.field(factory=dict)
    """When each (peer or address, topic) was last logged, oldest first."""

    def is_recent(self, subject: str, topic: str, now: float) -> bool:
        """Return whether this line was logged too recently to be repeated."""
        return now < self._logged.get((subject, topic), float("-inf")) + self._interval

    def add(self, subject: str, topic: str, now: float) -> None:
        """Record that this line was logged."""
        self._logged.pop((subject, topic), None)
        self._logged[subject, topic] = now
        if len(self._logged) > MAX_RECENT_LINES:
            del self._logged[next(iter(self._logged))]


class BoundedLog:
    """A rate-limited log for one kind of line.

    Args:
        subject: Names the suppressed lines. It starts the sentence that announces the suppression.
        summary: Ends the sentence that starts with the number of suppressed lines.
    """

    def __init__(self, subject: str, summary: str) -> None:
        self._subject, self._budget = subject, LogBudget("{n} " + summary)

    def emit(self, now: float, text: str, **values: object) -> bool:
        """Log the line, or only count it if the limit is reached. Return whether it was logged."""
        is_logged = self._budget.take(now)
        if is_logged:
            _log.info(text, **values)
        elif self._budget.suppressed == 1:
            _log.info("{what} are counted instead of logged for {period:g} s.", what=self._subject, period=PERIOD)
        return is_logged


class RateLimitedLog:
    """Logs each format string at most `MAX_LINES` times in `PERIOD` seconds, and counts the rest. Thread-safe.

    Args:
        logger: Receives the lines that pass.
        now: Returns monotonic seconds.
    """

    def __init__(self, logger: Logger, now: Callable[[], float] = time.monotonic) -> None:
        self._logger, self._now = logger, now
        self._budgets: dict[str, LogBudget] = {}
        self._lock = threading.RLock()

    def warn(self, text: str, /, **values: Any) -> None:
        """Log a warning. `text` must be a constant."""
        if self._allows(text):
            self._logger.warn(text, **values)

    def error(self, text: str, /, **values: Any) -> None:
        """Log an error. `text` must be a constant."""
        if self._allows(text):
            self._logger.error(text, **values)

    def critical(self, text: str, /, **values: Any) -> None:
        """Log a critical line. `text` must be a constant."""
        if self._allows(text):
            self._logger.critical(text, **values)

    def failure(self, text: str, failure: Failure | None = None, /, **values: Any) -> None:
        """Log a traceback; by default, that of the exception being handled. `text` must be a constant."""
        if self._allows(text):
            self._logger.failure(text, failure, **values)

    def _allows(self, text: str) -> bool:
        with self._lock:
            if text not in self._budgets:
                start = text.replace("{", "<").replace("}", ">")[:_QUOTED_CHARACTERS]
                self._budgets[text] = LogBudget(f'Suppressed {{n}} more log lines that begin with "{start}".')
            budget = self._budgets[text]
            is_allowed = budget.take(self._now())
            is_first_suppressed = not is_allowed and budget.suppressed == 1
        if is_first_suppressed:
            self._logger.warn("Suppressing repetitions of that line for up to {period:g} s.", period=PERIOD)
        return is_allowed
