"""Keeps links between peers at home that lead through no door, so that they go on talking when all doors are gone.

They are dialled by `punching`. For the overlay each end is a guest of the other one.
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
"""Direct links that a peer at home looks for, and those with which it accepts no more. Where each looks for three all
of them hang together, and on average nobody has six: so somebody always accepts."""
_LOOK, _LOOK_MAX = 2.0, 600.0
"""Seconds until the next peer is asked; after each one that was not reached twice as long."""
_NOBODY_MAX = 30.0
"""Seconds until we look again where there was nobody to ask. At first it is less, since others may be joining."""
_TRIED = 20
"""Peers that are looked at each time, in search of one that can be asked."""


@attrs.define(eq=False, repr=False)
class BetweenHomes:
    """Looks for such links while nobody can dial this peer, and has no timer else."""

    turn: Turn
    membership: Membership
    overlay: Overlay
    punching: Punching
    _timer: Timer | None = None
    _vain: int = 0
    """How many peers in a row were not reached."""
    _nobody: int = 0
    """How often in a row there was nobody to ask."""
    _asked: dict[str, None] = attrs.field(factory=dict)
    """Homes that we have asked for a direct link in vain. All other homes are asked before these."""

    @property
    def direct(self) -> int:
        """How many direct links with other homes there are."""
        return sum(link.attempt.is_arranged for link in self.overlay.active.values())

    def wants(self, peer: str) -> bool:
        """Whether to accept one more, with this peer."""
        return peer not in self.overlay.active and self.direct < MOST and not self.overlay.leaving

    def look_soon(self) -> None:
        """Nobody can dial us, or we have lost a neighbour: look whether a direct link is missing."""
        if self._timer is None and self._is_needed:
            self._look_in(_LOOK)

    @property
    def _is_needed(self) -> bool:
        is_hidden = self.membership.standing.is_hidden
        return self.punching.is_able and is_hidden and not self.overlay.leaving and self.direct < TARGET

    def _look_in(self, seconds: float) -> None:
        self._timer = self.turn.timers.after(self.turn.jitter(seconds), self._look)

    def _look(self) -> None:
        """Ask one peer in another home. It is looked for the next one when something has come of that."""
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
        """There is a new neighbour."""
        self._vain = 0
        self.look_soon()

    def failed(self, peer: str) -> None:
        """There is no new link with the peer that was asked. It is no failure if it has asked us meanwhile."""
        if peer not in self.overlay.active:
            self._vain += 1
            self._asked[peer] = None
        if self._timer is None:
            self._look_in(min(_LOOK * 2.0 ** min(self._vain, 30), _LOOK_MAX))
