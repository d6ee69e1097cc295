"""Publishes changes to the application's metadata in our record, at a limited rate."""

from __future__ import annotations

from math import inf

import attrs

from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn

_PAUSE = 10.0
"""The minimum interval between changes, in seconds, because each change is flooded to all peers."""


@attrs.define(eq=False, repr=False)
class Introduction:
    """Publishes the first change immediately, and coalesces the changes that follow shortly afterwards."""

    turn: Turn
    membership: Membership
    _told: float = -inf
    _next: Timer | None = None

    def describe(self, about: str) -> None:
        """Set the metadata, and schedule its publication."""
        self.membership.describe(about)
        if self._next is None:
            self._next = self.turn.timers.after(max(0.0, self._told + _PAUSE - self.turn.now), self._tell)

    def _tell(self) -> None:
        self._next = None
        if self.membership.say_about():
            self._told = self.turn.now
