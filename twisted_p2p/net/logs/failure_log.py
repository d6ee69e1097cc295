"""Rate-limits the log lines about repeated failures: the first few are logged at once, then one per hour."""

import attrs
from twisted.logger import Logger

from twisted_p2p.net.logs.log_limits import RepeatFilter

UNTHROTTLED_FAILURES = 5
"""The number of failures that are logged individually. By then the retry backoff has nearly reached its maximum."""
REPEAT_INTERVAL = 3_600.0
"""Seconds until the same failure is logged again. A peer may retry a dead seed address for months."""

_log = Logger(namespace="p2p")


def repeated_failure_filter() -> RepeatFilter:
    """Return a filter for the log lines of an operation that is retried until it succeeds."""
    return RepeatFilter(REPEAT_INTERVAL, UNTHROTTLED_FAILURES)


@attrs.define
class RetryLog:
    """Logs the failed attempts to join a network."""

    _repeats: RepeatFilter = attrs.field(factory=repeated_failure_filter)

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
            end = "; further failures are logged once an hour" if self._repeats.is_end_of_burst(why) else ""
            _log.warn("{why} Trying again {when}{end}.", why=why, when=when, end=end)

    def on_joined(self) -> None:
        """Reset the rate limit after a successful join."""
        self._repeats.clear()
