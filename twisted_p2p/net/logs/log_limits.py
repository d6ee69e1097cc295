"""Rate-limits the log lines that remote peers can trigger, so that they cannot fill the disk."""

import logging
import time
from collections.abc import Callable, Hashable
from typing import Any

import attrs
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_p2p.system.signal_locks import releasable_lock

LOGGER_NAME = "twisted_p2p"
"""The name of the `logging` logger."""
MAX_LINES = 10
PERIOD = 60.0
"""At most `MAX_LINES` lines of one kind are logged per `PERIOD` seconds. Further lines are only counted."""
MAX_DEBUG_LINES = 600
"""The same limit for debug lines. It suffices for the connections of a busy peer."""
MAX_RECENT_LINES = 1_000
"""The maximum number of entries in a `RepeatFilter`."""
_QUOTED_CHARACTERS = 40
"""Characters of a suppressed line that its summary quotes."""

_log, _standard_log = Logger(namespace="p2p"), logging.getLogger(LOGGER_NAME)


def is_enabled(level: int) -> bool:
    """Like `isEnabledFor`, but without the lock of `logging`, which `dictConfig` holds while it creates handlers."""
    log = _standard_log
    return not log.disabled and level > log.manager.disable and level >= log.getEffectiveLevel()


def is_debugging() -> bool:
    """Return whether debug lines are wanted. Twisted's log has no threshold of its own, and twistd shows all levels."""
    return is_enabled(logging.DEBUG)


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

    def take(self, now: float, limit: int = MAX_LINES) -> bool:
        """Return whether another line may be logged. If not, count it as suppressed."""
        self.advance_period(now)
        if self._lines < limit:
            self._lines += 1
            return True
        self.suppressed += 1
        return False


@attrs.define
class _RepeatedLine:
    """How often one line has been logged, when it was last logged, and how often it has been suppressed since."""

    logged: int = 0
    logged_at: float = 0.0
    suppressed: int = 0


@attrs.define
class RepeatFilter:
    """Lets each line pass `burst` times, and then once per `interval` seconds. A key identifies the line."""

    _interval: float
    _burst: int = 1
    _lines: dict[Hashable, _RepeatedLine] = attrs.field(factory=dict)
    """The lines by key, least recently logged first."""

    def count(self, key: Hashable, now: float, may_log: Callable[[], bool] = lambda: True) -> int:
        """Count an occurrence. Return the number of occurrences that its line represents, or 0 to suppress the line.

        Args:
            may_log: a further limit, which is checked only if the line is not a recent repetition.
        """
        line = self._lines.get(key) or _RepeatedLine()
        is_recent = line.logged >= self._burst and now < line.logged_at + self._interval
        if is_recent or not may_log():
            line.suppressed += 1
            return 0
        self._lines.pop(key, None)
        self._lines[key] = _RepeatedLine(line.logged + 1, now)
        if len(self._lines) > MAX_RECENT_LINES:
            del self._lines[next(iter(self._lines))]
        return line.suppressed + 1

    def is_end_of_burst(self, key: Hashable) -> bool:
        """Return whether the line that has just passed was the last one to pass without a delay."""
        return self._lines[key].logged == self._burst

    def clear(self) -> None:
        """Forget all lines, so that the next ones pass at once."""
        self._lines.clear()


class BoundedLog:
    """A rate-limited log for one kind of line.

    Args:
        subject: Names the suppressed lines. It starts the sentence that announces the suppression; "" omits that.
        summary: Ends the sentence that starts with the number of suppressed lines.
        repeat_interval: Seconds until a line with the same `key` is logged again.
    """

    def __init__(self, subject: str, summary: str, repeat_interval: float = 0.0, is_warning: bool = False) -> None:
        self._subject, self._write = subject, _log.warn if is_warning else _log.info
        self._budget, self._repeats = LogBudget("{n} " + summary), RepeatFilter(repeat_interval)

    def emit(self, now: float, text: str, key: Hashable = None, **values: object) -> bool:
        """Log the line, unless it is a repetition or the limit is reached. Return whether it was logged."""
        if is_logged := self.passes(now, key):
            self._write(text, **values)
        return is_logged

    def passes(self, now: float, key: Hashable = None) -> bool:
        """Count a line, and return whether it is within the limits. The caller then writes it."""
        self._budget.advance_period(now)
        return self._take(now) if key is None else self._repeats.count(key, now, lambda: self._take(now)) > 0

    def _take(self, now: float) -> bool:
        is_allowed = self._budget.take(now)
        if not is_allowed and self._budget.suppressed == 1 and self._subject:
            _log.info("{what} are counted instead of logged for {period:g} s.", what=self._subject, period=PERIOD)
        return is_allowed


class RateLimitedLog:
    """Logs each format string at most `MAX_LINES` times in `PERIOD` seconds, and counts the rest. Thread-safe.

    Args:
        logger: Receives the lines that pass.
        now: Returns monotonic seconds.
    """

    def __init__(self, logger: Logger, now: Callable[[], float] = time.monotonic) -> None:
        self._logger, self._now = logger, now
        self._budgets: dict[str, LogBudget] = {}
        self._lock = releasable_lock()

    def debug(self, text: str, /, **values: Any) -> None:
        """Log a debug line, if those are wanted. `text` must be a constant."""
        if is_debugging() and self._allows(text, MAX_DEBUG_LINES):
            self._logger.debug(text, **values)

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

    def _allows(self, text: str, limit: int = MAX_LINES) -> bool:
        with self._lock:
            if text not in self._budgets:
                start = text.replace("{", "<").replace("}", ">")[:_QUOTED_CHARACTERS]
                self._budgets[text] = LogBudget(f'Suppressed {{n}} more log lines that begin with "{start}".')
            budget = self._budgets[text]
            is_allowed = budget.take(self._now(), limit)
            is_first_suppressed = not is_allowed and budget.suppressed == 1
        if is_first_suppressed:
            self._logger.warn("Suppressing repetitions of that line for up to {period:g} s.", period=PERIOD)
        return is_allowed
