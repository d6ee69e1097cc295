"""Rate-limits the log lines about repeated failures: the first few are logged at once, then one per hour."""

from __future__ import annotations

import attrs
from twisted.logger import Logger

UNTHROTTLED_FAILURES = 5
"""The number of failures that are logged individually. By then the retry backoff has nearly reached its maximum."""
REPEAT_INTERVAL = 3_600.0
"""Seconds until the same failure is logged again. A peer may retry a dead seed address for months."""

_log = Logger(namespace="p2p")


@attrs.define
class _FailureLogState:
    """The logging state of one repeated failure.

    Attributes:
        failures: The total number of failures.
        unlogged: The number of failures since the last log line.
        logged_at: The time of the last log line.
    """

    failures: int = 0
    unlogged: int = 0
    logged_at: float = 0.0


@attrs.define
class RepeatedFailures:
    """Counts repeated failures by their text, and decides which to log."""

    _states: dict[str, _FailureLogState] = attrs.field(factory=dict)

    def count(self, text: str, now: float) -> int:
        """Count a failure. Return the number of failures that its log line represents, or 0 to suppress the line."""
        state = self._states.setdefault(text, _FailureLogState())
        state.failures += 1
        state.unlogged += 1
        if state.failures > UNTHROTTLED_FAILURES and now < state.logged_at + REPEAT_INTERVAL:
            return 0
        times, state.unlogged, state.logged_at = state.unlogged, 0, now
        return times

    def is_last_unthrottled(self, text: str) -> bool:
        """Return whether this was the last failure to be logged individually."""
        return self._states[text].failures == UNTHROTTLED_FAILURES

    def clear(self) -> None:
        """Reset the counts after a success, so that the next failure is logged at once."""
        self._states.clear()


@attrs.define
class RetryLog:
    """Logs the failed attempts to join a network."""

    _repeats: RepeatedFailures = attrs.field(factory=RepeatedFailures)

    def on_failure(self, why: str, after: float, now: float) -> None:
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
            end = "; further failures are logged once an hour" if self._repeats.is_last_unthrottled(why) else ""
            _log.warn("{why} Trying again {when}{end}.", why=why, when=when, end=end)

    def on_joined(self) -> None:
        """Reset the rate limit after a successful join."""
        self._repeats.clear()
