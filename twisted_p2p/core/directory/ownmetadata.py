"""The facts that our application publishes in our record."""

from __future__ import annotations

from math import inf

import attrs

from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn

_PAUSE = 10.0
"""Seconds between two changes: each goes to everybody."""


@attrs.define(eq=False, repr=False)
class Introduction:
    """Tells the first change at once, and of those that follow soon the last one."""

    turn: Turn
    membership: Membership
    _told: float = -inf
    _next: Timer | None = None

    def describe(self, about: str) -> None:
        """The application says this of itself from now on."""
        self.membership.describe(about)
        if self._next is None:
            self._next = self.turn.timers.after(max(0.0, self._told + _PAUSE - self.turn.now), self._tell)

    def _tell(self) -> None:
        self._next = None
        if self.membership.say_about():
            self._told = self.turn.now
