"""Estimates how long a peer was down, allowing for a wrong wall clock.

While the machine stays up, its monotonic clock spans restarts of the peer. After a reboot only the wall clock is
available, and it may be wrong until it is corrected. A long downtime therefore has no effect until a link to another
peer opens, because only peers with similar wall clocks link. If the clock is set before then, the peer restarts from
its log.

The clock may also be corrected between two runs, so the log stores two dates for the moment when the peer was last up:
one by the most recent clock, and one by a clock that was confirmed by a link to another peer. Among confirmed clocks it
uses the one furthest ahead, because peers reject a clock that is far ahead but may not notice one that is behind. The
downtime is measured from both dates, and the shorter result counts.
"""

from collections.abc import Mapping

import attrs

from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.core.turn_context import TurnContext

_LAST_UP_KEY = "seen"
"""Log key: when the peer was last up, in monotonic seconds that continue across restarts."""
_DATE_KEY = "dated"
"""Log key: the wall-clock date of that moment, in ms since 1970. If absent, it equals the monotonic time."""
_CONFIRMED_DATE_KEY = "met"
"""Log key: the date of that moment by a clock that a link to another peer has confirmed."""
_BOOT_KEY, _UPTIME_KEY = "boot", "uptime"
"""Log keys: the id of the boot from which the shell's clock counts, and its reading at that moment in ms."""
_TOLERANCE = 60.0
"""The clock error to ignore, in seconds. Old streams expire with about this precision."""


@attrs.define(eq=False, repr=False)
class DowntimeEstimator:
    """Continues monotonic time from the end of the previous run, adding the estimated downtime.

    Attributes:
        is_confirmed: Whether the downtime is certain, so that old streams may be expired.
        has_started: Whether `start` has been called.
        has_linked: Whether a link to another peer has opened in this run.
    """

    turn: TurnContext
    log: IMessageLog
    is_confirmed: bool = True
    has_started: bool = False
    has_linked: bool = False
    _boot: int = 0
    _heartbeat_at: float = 0.0
    """When the last heartbeat was written to the log."""
    _downtime: float = 0.0
    """The estimated downtime in seconds, while it is unconfirmed."""
    _previous_offset: float = 0.0
    """The offset of the wall clock from monotonic time in the previous run."""
    _confirmed_offset: float | None = None
    """The highest wall-clock offset that a link to another peer has confirmed, over all runs."""
    _initial_offset: float = 0.0
    """The wall-clock offset at the start of this run."""

    def start(self, values: Mapping[str, int], boot: int = 0) -> float:
        """Start a run from the values in the log, and return the downtime in seconds.

        Args:
            boot: Identifies the boot from which the shell's clock counts; 0 if unknown.
        """
        seconds, date = self.turn.now, self.turn.date
        seen, uptime = values.get(_LAST_UP_KEY, 0), values.get(_UPTIME_KEY, 0) / 1000
        if _CONFIRMED_DATE_KEY in values:
            self._confirmed_offset = values[_CONFIRMED_DATE_KEY] / 1000 - seen
        if not seen:
            now = max(date, seconds)
        elif boot and values.get(_BOOT_KEY) == boot and uptime <= seconds:
            now = seen + seconds - uptime
        else:
            self._previous_offset = values.get(_DATE_KEY, seen * 1000) / 1000 - seen
            self._downtime, self.is_confirmed = self._measure(date - seen), False
            now = seen + self._downtime
        self.turn.timers.continue_from(now)
        self.turn.set_ahead(date - now)
        self._boot, self._heartbeat_at, self._initial_offset, self.has_started = boot, now, self.turn.ahead, True
        return now - seen if seen else 0.0

    def _measure(self, ahead: float) -> float:
        """Return the downtime in seconds, given how far the date is `ahead` of the last heartbeat's monotonic time."""
        clocks = (
            [self._previous_offset]
            if self._confirmed_offset is None
            else [self._previous_offset, self._confirmed_offset]
        )
        # A clock that was set back gives no information about the downtime.
        found = [ahead - clock for clock in clocks if ahead - clock > -_TOLERANCE]
        return max(0.0, min(found, default=0.0))

    def clock_set(self, ahead: float) -> None:
        """Record that the wall clock is now `ahead` seconds ahead of the shell's monotonic clock."""
        self.turn.set_ahead(ahead - self.turn.timers.offset)

    @property
    def is_misjudged(self) -> bool:
        """Whether the wall clock has been set since the start, which invalidates the unconfirmed estimate."""
        return not self.is_confirmed and abs(self.turn.ahead - self._initial_offset) > _TOLERANCE

    @property
    def is_clock_in_doubt(self) -> bool:
        """Whether the unconfirmed downtime could be a clock error that peers with a correct clock would refuse."""
        return self._downtime > self.turn.config.clock_ahead

    def seconds_since_heartbeat(self, now: float) -> float:
        """Return the seconds since the last heartbeat. `now` is the shell's monotonic time."""
        return self.has_started * (now + self.turn.timers.offset - self._heartbeat_at)

    def confirm(self) -> None:
        """Accept the wall clock as correct, because a link to another peer has opened."""
        self.is_confirmed, self.has_linked, self._downtime = True, True, 0.0
        self._confirmed_offset = (
            self.turn.ahead if self._confirmed_offset is None else max(self._confirmed_offset, self.turn.ahead)
        )
        self.write_heartbeat()

    def write_heartbeat(self) -> None:
        """Record in the log that the peer is still up."""
        self._heartbeat_at = self.turn.now
        seen = int(self._heartbeat_at - self._downtime)
        ahead = self.turn.ahead if self.is_confirmed else self._previous_offset
        self.log.keep(_LAST_UP_KEY, seen)
        self.log.keep(_DATE_KEY, max(0, round((seen + ahead) * 1000)))
        if self._confirmed_offset is not None:
            self.log.keep(_CONFIRMED_DATE_KEY, max(0, round((seen + self._confirmed_offset) * 1000)))
        if self.is_confirmed:
            self.log.keep(_BOOT_KEY, self._boot)
            self.log.keep(_UPTIME_KEY, max(0, round((seen - self.turn.timers.offset) * 1000)))
