"""Rate-limits the log lines that remote peers can trigger, so that they cannot fill the disk."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

import attrs
from twisted.logger import Logger
from twisted.python.failure import Failure

LINES = 10
PERIOD = 60.0
"""At most `MAX_LINES` lines of one kind are logged per `PERIOD` seconds. Further lines are only counted."""
REMEMBERED = 1_000
"""The maximum number of entries in a `RepeatFilter`."""
_QUOTED = 40
"""Characters of a suppressed line that its summary quotes."""

_log = Logger(namespace="p2p")


@attrs.define
class Budget:
    """The number of lines that may still be logged in the current period.

    Args:
        summary_format: Logged when the next period starts, with the number of suppressed lines as {n}.
    """

    _more: str
    unlogged: int = 0
    _since: float = float("-inf")
    _lines: int = 0

    def look(self, now: float) -> None:
        """Start a new period if the current one has ended, and log the summary of the suppressed lines."""
        if now >= self._since + PERIOD:
            if self.unlogged:
                _log.info(self._more, n=self.unlogged)
            self._since, self._lines, self.unlogged = now, 0, 0

    def take(self, now: float) -> bool:
        """Return whether another line may be logged. If not, count it as suppressed."""
        self.look(now)
        if self._lines < LINES:
            self._lines += 1
            return True
        self.unlogged += 1
        return False


@attrs.define
class Recent:
    """Remembers recent log lines by subject and topic, to suppress repetitions.

    Args:
        interval: Seconds until the same line may be logged again.
    """

    _pause: float
    _logged: dict[tuple[str, str], float] = attrs.field(factory=dict)
    """When each (peer or address, topic) was last logged, oldest first."""

    def has(self, whom: str, what: str, now: float) -> bool:
        """Return whether this line was logged too recently to be repeated."""
        return now < self._logged.get((whom, what), float("-inf")) + self._pause

    def add(self, whom: str, what: str, now: float) -> None:
        """Record that this line was logged."""
        self._logged.pop((whom, what), None)
        self._logged[whom, what] = now
        if len(self._logged) > REMEMBERED:
            del self._logged[next(iter(self._logged))]


class BoundedLog:
    """A rate-limited log for one kind of line.

    Args:
        subject: Names the suppressed lines. It starts the sentence that announces the suppression.
        summary: Ends the sentence that starts with the number of suppressed lines.
    """

    def __init__(self, further: str, unlogged_were: str) -> None:
        self._further, self._budget = further, Budget("{n} " + unlogged_were)

    def say(self, now: float, text: str, **values: object) -> bool:
        """Log the line, or only count it if the limit is reached. Return whether it was logged."""
        is_logged = self._budget.take(now)
        if is_logged:
            _log.info(text, **values)
        elif self._budget.unlogged == 1:
            _log.info("{what} are counted instead of logged for {period:g} s.", what=self._further, period=PERIOD)
        return is_logged


class RateLimitedLog:
    """Logs each format string at most `MAX_LINES` times in `PERIOD` seconds, and counts the rest. Thread-safe.

    Args:
        logger: Receives the lines that pass.
        now: Returns monotonic seconds.
    """

    def __init__(self, logger: Logger, now: Callable[[], float] = time.monotonic) -> None:
        self._logger, self._now = logger, now
        self._budgets: dict[str, Budget] = {}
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
                start = text.replace("{", "<").replace("}", ">")[:_QUOTED]
                self._budgets[text] = Budget(f'Suppressed {{n}} more log lines that begin with "{start}".')
            budget = self._budgets[text]
            is_allowed = budget.take(self._now())
            is_first_suppressed = not is_allowed and budget.unlogged == 1
        if is_first_suppressed:
            self._logger.warn("Suppressing repetitions of that line for up to {period:g} s.", period=PERIOD)
        return is_allowed
