"""Finds a neighbour that can take the last bundles of a leaving peer, if none of its current neighbours will.

The peer omits this search if all neighbours had its bundles when they began to leave, and the newest bundle is two
minutes old. It also asks its former neighbours again, but only while it has fewer staying neighbours and pending
requests than the number of neighbours that it seeks.
"""

from collections.abc import Iterable
from enum import Enum, auto
from functools import partial
from heapq import nsmallest
from math import inf
from operator import attrgetter

import attrs

from twisted_p2p.core.leaving.copies import NeighbourCopies
from twisted_p2p.core.links.link_state import Link
from twisted_p2p.core.overlay.active_view import Overlay
from twisted_p2p.core.turn_context import TurnContext

_MAX_CANDIDATES = 32
"""The number of members that are asked to be a neighbour. The oldest come first, because they tend to stay."""
_REDIAL_INTERVAL = 0.5
"""The seconds between two dials to a neighbour that may be restarting. The usual backoff would outlast the wait."""


class SearchState(Enum):
    """The progress of a `SuccessorSearch`."""

    NOT_STARTED = auto()
    ASKING = auto()
    EXHAUSTED = auto()
    """Every candidate has responded or failed, or the time is up."""


@attrs.define(eq=False, repr=False)
class SuccessorSearch:
    """Asks other members to be a neighbour, a few at a time. Those that are leaving refuse.

    Attributes:
        asked: When each pending neighbour request began.
        awaited: Until when to dial each neighbour that has left during the handoff, and may be restarting.
    """

    turn: TurnContext
    overlay: Overlay
    copies: NeighbourCopies
    asked: dict[str, float] = attrs.field(factory=dict)
    awaited: dict[str, float] = attrs.field(factory=dict)
    _candidates: list[str] | None = None
    """The members that are yet to be asked; None before the search."""
    _unreachable: dict[str, None] = attrs.field(factory=dict)
    """The members whose response has been overdue, and has not arrived."""
    _dialled: dict[str, float] = attrs.field(factory=dict)
    """Since when each candidate has been passed over, because another dial or request to it is pending."""
    _redialled_at: float = -inf

    @property
    def state(self) -> SearchState:
        """How far the search has got."""
        if self._candidates is None:
            return SearchState.NOT_STARTED
        return SearchState.ASKING if self._candidates or self.asked else SearchState.EXHAUSTED

    @property
    def has_unreachable(self) -> bool:
        """Whether a member that may be staying has not responded."""
        return any(map(self.copies.stays, self._unreachable))

    @property
    def has_found_all_leaving(self) -> bool:
        """Whether all members that were asked have refused or gone, so that the whole network seems to be stopping."""
        return self.state is SearchState.EXHAUSTED and not self.has_unreachable

    def review_requests(self) -> None:
        """Forget the requests that have ended, and note those that are overdue."""
        for peer, asked_at in [*self.asked.items()]:
            if not (self.overlay.is_requesting(peer) and self.copies.stays(peer)):
                del self.asked[peer]
            elif self.turn.now >= asked_at + self.turn.config.leave_timeout:
                self._unreachable[peer] = None
        for peer in self._candidates or ():
            if self.turn.now >= self._dialled.get(peer, inf) + self.turn.config.leave_timeout:
                self._unreachable[peer] = None
        self.awaited = {peer: until for peer, until in self.awaited.items() if self.turn.now < until}

    def on_neighbour_down(self, link: Link) -> None:
        """Ask a member again if its link has ended before the initial sync. Another leaver may have displaced us."""
        is_unsettled = link.peer not in self.copies.holders and not self.copies.is_leaving(link)
        if is_unsettled and self._candidates is not None and link.peer not in self._candidates:
            self._candidates.append(link.peer)

    def stop(self, keeps_requests: bool) -> None:
        """Ask no further candidates."""
        self._candidates = []
        if not keeps_requests:
            self.asked.clear()

    def ask(self, former_neighbours: Iterable[str]) -> None:
        """Send the next requests."""
        membership = self.copies.membership
        if self._candidates is None:
            oldest = nsmallest(_MAX_CANDIDATES, membership.others(), key=attrgetter("incarnation"))
            self._candidates = [record.peer for record in oldest]
        staying = sum(map(self.copies.stays, self.overlay.active))
        for peer in former_neighbours:
            # On a congested uplink all neighbours seem silent, and each new one would slow or displace a transfer.
            if staying + len(self.asked) < self.overlay.target:
                self._request(peer)
        for peer in [*self._candidates]:
            is_occupied = self.copies.stays(peer) and self.overlay.is_occupied_with(membership.entries[peer].record)
            if is_occupied:
                self._dialled.setdefault(peer, self.turn.now)
                continue
            self._dialled.pop(peer, None)
            if len(self.asked) < self.overlay.target:
                self._candidates.remove(peer)
                self.overlay.forget_refusal(peer)
                self._request(peer)

    def _request(self, peer: str) -> None:
        if self.copies.stays(peer):
            record = self.copies.membership.entries[peer].record
            if self.overlay.request_successor(record, partial(self._unreachable.pop, peer, None)):
                self.asked.setdefault(peer, self.turn.now)

    def redial(self) -> None:
        """Dial the awaited neighbours, if that is due."""
        if self.turn.now < self._redialled_at + _REDIAL_INTERVAL:
            return
        for peer in self.awaited:
            if (entry := self.copies.membership.entries.get(peer)) is not None:
                self._redialled_at = self.turn.now
                self.overlay.forget_refusal(peer)
                self.overlay.links.dials.end_backoff(entry.record)
                self.overlay.request_successor(entry.record, lambda: None)
