"""Estimates how long a peer was not running, as far as its clock can be trusted.

While the machine runs there is a steady clock, also from one start of the peer to the next. If the machine was started
anew there is only the date, which may be wrong until somebody corrects it. So a long absence has no effect until we
have a link with another peer: only peers with nearly the same date have links with each other. If our clock is set
before that, the peer starts again from its log.

A clock may also be corrected between two starts. So the log keeps two dates of the time when we were last up: one by
our last clock, and one by a clock with which we have met another peer. Of several such clocks it takes the one that was
furthest ahead: nobody links with a peer whose clock is far ahead, but a clock that is behind may go unnoticed. The
absence is measured from both dates, and the shorter one counts.
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.core.turn import Turn

_SEEN = "seen"
"""The name under which the log keeps when we were last up, in steady seconds, which continue from life to life."""
_DATED = "dated"
"""The name under which the log keeps the date of that moment, in ms since 1970. Without it the date is equal to the
steady seconds."""
_MET = "met"
"""The name under which the log keeps the date of that moment by a clock with which we have met another peer."""
_BOOT, _UPTIME = "boot", "uptime"
"""The names under which the log keeps from which start of the machine the shell counts its seconds, and how many there
were at that moment, in ms."""
_TOLERANCE = 60.0
"""Errors of so many seconds do not matter: old streams are forgotten at about this precision."""


@attrs.define(eq=False, repr=False)
class Absence:
    """Lets the time of a life continue where the last life ended, after the time for which we were away.

    Attributes:
        is_believed: whether the absence is certain, so that old streams may be forgotten.
        has_begun: whether this life has begun.
        has_met: whether we have had a link with another peer in this life.
    """

    turn: Turn
    log: IMessageLog
    is_believed: bool = True
    has_begun: bool = False
    has_met: bool = False
    _boot: int = 0
    _up: float = 0.0
    """When we last noted that we are up."""
    _away: float = 0.0
    """For how many seconds we were away, as long as that is not certain."""
    _was_ahead: float = 0.0
    """By how much the date was ahead of the steady seconds in the last life."""
    _met_ahead: float | None = None
    """By how much the date was ahead of the steady seconds when we met another peer; the highest value of all lives."""
    _began_ahead: float = 0.0
    """By how much the date was ahead of the steady seconds when this life began."""

    def begin(self, values: Mapping[str, int], boot: int = 0) -> float:
        """Begin a life with the values of the log; for how many seconds we were away.

        Args:
            boot: identifies the start of the machine from which the shell counts its seconds; 0: unknown.
        """
        seconds, date = self.turn.now, self.turn.date
        seen, uptime = values.get(_SEEN, 0), values.get(_UPTIME, 0) / 1000
        if _MET in values:
            self._met_ahead = values[_MET] / 1000 - seen
        if not seen:
            now = max(date, seconds)
        elif boot and values.get(_BOOT) == boot and uptime <= seconds:
            now = seen + seconds - uptime
        else:
            self._was_ahead = values.get(_DATED, seen * 1000) / 1000 - seen
            self._away, self.is_believed = self._measure(date - seen), False
            now = seen + self._away
        self.turn.timers.go_on(now)
        self.turn.set_ahead(date - now)
        self._boot, self._up, self._began_ahead, self.has_begun = boot, now, self.turn.ahead, True
        return now - seen if seen else 0.0

    def _measure(self, ahead: float) -> float:
        """For how many seconds we were away. `ahead`: by how much the date is ahead of the moment when we were last
        up."""
        clocks = [self._was_ahead] if self._met_ahead is None else [self._was_ahead, self._met_ahead]
        # A clock that was set back says nothing of how long it was.
        found = [ahead - clock for clock in clocks if ahead - clock > -_TOLERANCE]
        return max(0.0, min(found, default=0.0))

    def clock_set(self, ahead: float) -> None:
        """From now on the date is ahead of the shell's seconds by so much."""
        self.turn.set_ahead(ahead - self.turn.timers.offset)

    @property
    def is_misjudged(self) -> bool:
        """Whether the clock was set, so that we were away for longer or shorter than we had thought."""
        return not self.is_believed and abs(self.turn.ahead - self._began_ahead) > _TOLERANCE

    def stands_still(self, now: float) -> float:
        """For how many seconds we have not noted that we are up. `now`: the shell's seconds."""
        return self.has_begun * (now + self.turn.timers.offset - self._up)

    def believe(self) -> None:
        """We have a link with another peer, so our date is right."""
        self.is_believed, self.has_met, self._away = True, True, 0.0
        self._met_ahead = self.turn.ahead if self._met_ahead is None else max(self._met_ahead, self.turn.ahead)
        self.note_up()

    def note_up(self) -> None:
        """Note in the log that we are still up."""
        self._up = self.turn.now
        seen = int(self._up - self._away)
        ahead = self.turn.ahead if self.is_believed else self._was_ahead
        self.log.keep(_SEEN, seen)
        self.log.keep(_DATED, max(0, round((seen + ahead) * 1000)))
        if self._met_ahead is not None:
            self.log.keep(_MET, max(0, round((seen + self._met_ahead) * 1000)))
        if self.is_believed:
            self.log.keep(_BOOT, self._boot)
            self.log.keep(_UPTIME, max(0, round((seen - self.turn.timers.offset) * 1000)))
