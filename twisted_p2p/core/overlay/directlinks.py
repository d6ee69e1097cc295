"""Maintains hole-punched links between peers behind different NATs, so that they stay connected without any relay.

`HolePuncher` dials these links. The overlay counts each end as a NATed neighbour of the other.
"""

from __future__ import annotations

from itertools import islice

import attrs

from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.links.link import Purpose
from twisted_p2p.core.overlay.overlay import Overlay
from twisted_p2p.core.overlay.punching import Punching
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn

TARGET, MOST = 3, 6
"""The number of direct links that a peer behind NAT seeks, and the number that it accepts. With three each, the peers
form a connected graph, and the average stays below six, so some peer always accepts.
"""
_LOOK, _LOOK_MAX = 2.0, 600.0
"""The initial and maximum seconds between attempts. The delay doubles after each failure."""
_NOBODY_MAX = 30.0
"""The maximum seconds between searches that find no candidate. Early delays are shorter, because peers may be joining.
"""
_TRIED = 20
"""The number of peers examined in each search for a candidate."""


@attrs.define(eq=False, repr=False)
class BetweenHomes:
    """Seeks direct links while the local peer is not publicly reachable. Otherwise it runs no timer."""

    turn: Turn
    membership: Membership
    overlay: Overlay
    punching: Punching
    _timer: Timer | None = None
    _vain: int = 0
    """The number of consecutive failed attempts."""
    _nobody: int = 0
    """The number of consecutive searches that found no candidate."""
    _asked: dict[str, None] = attrs.field(factory=dict)
    """The peers with which an attempt has failed. All other peers are tried first."""

    @property
    def direct(self) -> int:
        """The number of hole-punched neighbour links."""
        return sum(link.attempt.is_arranged for link in self.overlay.active.values())

    def wants(self, peer: str) -> bool:
        """Return whether to accept a direct link with `peer`."""
        return peer not in self.overlay.active and self.direct < MOST and not self.overlay.leaving

    def look_soon(self) -> None:
        """Schedule a search if direct links are missing. Call this on becoming unreachable or losing a neighbour."""
        if self._timer is None and self._is_needed:
            self._look_in(_LOOK)

    @property
    def _is_needed(self) -> bool:
        is_hidden = self.membership.standing.is_hidden
        return self.punching.is_able and is_hidden and not self.overlay.leaving and self.direct < TARGET

    def _look_in(self, seconds: float) -> None:
        self._timer = self.turn.timers.after(self.turn.jitter(seconds), self._look)

    def _look(self) -> None:
        """Try one peer behind another NAT. The next search is scheduled when that attempt ends."""
        self._timer = None
        if not self._is_needed:
            return
        for record in islice(self.membership.where.drawn_hidden(), _TRIED):
            is_new = record.peer not in self.overlay.active and record.peer not in self._asked
            if is_new and self.punching.may_dial(record) and self.punching.may_meet(record.peer):
                self._nobody = 0
                self.punching.meet(record.peer, Purpose.NEIGHBOUR)
                return
        self._asked.clear()
        self._look_in(min(_LOOK * 2.0 ** min(self._nobody, 30), _NOBODY_MAX))
        self._nobody += 1

    def up(self) -> None:
        """Reset the backoff, because there is a new neighbour."""
        self._vain = 0
        self.look_soon()

    def failed(self, peer: str) -> None:
        """Handle an attempt that produced no link. It does not count as a failure if the peer has connected to us."""
        if peer not in self.overlay.active:
            self._vain += 1
            self._asked[peer] = None
        if self._timer is None:
            self._look_in(min(_LOOK * 2.0 ** min(self._vain, 30), _LOOK_MAX))
