"""Rate-limits the log lines about repeated failures: the first few are logged at once, then one per hour."""

from __future__ import annotations

import attrs
from twisted.logger import Logger

FIRST = 5
"""The number of failures that are logged individually. By then the retry backoff has nearly reached its maximum."""
PERIOD = 3_600.0
"""Seconds until the same failure is logged again. A peer may retry a dead seed address for months."""

_log = Logger(namespace="p2p")


@attrs.define
class _Told:
    """The logging state of one repeated failure.

    Attributes:
        failures: The total number of failures.
        unlogged: The number of failures since the last log line.
        logged_at: The time of the last log line.
    """

    times: int = 0
    untold: int = 0
    at: float = 0.0


@attrs.define
class Repeats:
    """Counts repeated failures by their text, and decides which to log."""

    _told: dict[str, _Told] = attrs.field(factory=dict)

    def count(self, text: str, now: float) -> int:
        """Count a failure. Return the number of failures that its log line represents, or 0 to suppress the line."""
        told = self._told.setdefault(text, _Told())
        told.times += 1
        told.untold += 1
        if told.times > FIRST and now < told.at + PERIOD:
            return 0
        times, told.untold, told.at = told.untold, 0, now
        return times

    def is_last_single(self, text: str) -> bool:
        """Return whether this was the last failure to be logged individually."""
        return self._told[text].times == FIRST

    def clear(self) -> None:
        """Reset the counts after a success, so that the next failure is logged at once."""
        self._told.clear()


@attrs.define
class RetryLog:
    """Logs the failed attempts to join a network."""

    _repeats: Repeats = attrs.field(factory=Repeats)

    def failed(self, why: str, after: float, now: float) -> None:
        """Log a failed attempt, subject to the rate limit.

        Args:
            why: The reason, as a complete sentence.
            after: Seconds until the next attempt; 0 if another address is tried immediately.
        """
        times = self._repeats.count(why, now)
        if times > 1:
            _log.warn("{why} Failed {n} more times; still retrying.", why=why, n=times)
        elif times:
            when = f"in {after:.1f} s" if after else "with the next address"
            end = "; further failures are logged once an hour" if self._repeats.is_last_single(why) else ""
            _log.warn("{why} Trying again {when}{end}.", why=why, when=when, end=end)

    def joined(self) -> None:
        """Reset the rate limit after a successful join."""
        self._repeats.clear()
