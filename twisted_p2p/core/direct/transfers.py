"""Sets up dedicated links for file pieces, so that other traffic does not queue behind a piece.

A transfer link starts like any other, so access control, bans and link limits apply to it. Both ends then send
`#PIECES` and hand the link to the shell; the core only closes it.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

from twisted_p2p.core.actions import HandOver, Reason
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.reachability import TALKS, level_of, standing_of
from twisted_p2p.core.files.frames import Pieces
from twisted_p2p.core.links.arrivals import of_largest
from twisted_p2p.core.links.link import FOR_PIECES, Link, Purpose
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.overlay.punching import Punching
from twisted_p2p.core.turn import Turn

TAKEN, TAKEN_OF = 64, 4
"""The maximum number of inbound transfer links, in total and per peer. Keys are free to create (Sybil attack), so when
all slots are taken, unused links and those of the party with the most are evicted.
"""
_AGAIN = 0.25
"""The seconds to wait before dialling a peer for a transfer while another dial to it is in progress."""


@attrs.define(eq=False, repr=False)
class Transfers:
    """Manages the local peer's transfer links.

    Attributes:
        is_supported: Whether the shell can take over links. Without that, there are no transfer links.
    """

    turn: Turn
    membership: Membership
    links: Links
    on_over: Callable[[Link], None]
    """Called with a link that becomes a transfer link. Requests that were using it need another link."""
    punching: Punching
    is_able: bool = False
    _open: dict[int, Link] = attrs.field(factory=dict)
    _unused: dict[int, None] = attrs.field(factory=dict)
    """The links on which the remote peer is not downloading, longest idle first."""
    _later: dict[tuple[str, bool], None] = attrs.field(factory=dict)
    """The peers to dial once another dial to them has ended, each with whether we will upload."""
    _lan_dials: dict[tuple[str, bool], None] = attrs.field(factory=dict)
    """Dials in progress to the private addresses of peers that share our public address. Behind a carrier-grade NAT
    such peers are in different LANs, so a failed dial falls back to a relay."""

    def can_dial(self, peer: str) -> bool:
        """Return whether `peer` supports transfer links, and is dialable or reachable through a relay."""
        entry = self.membership.entries.get(peer)
        if entry is None or not self.membership.is_alive(peer) or level_of(entry.record.more) < TALKS:
            return False
        return self.membership.where.can_dial(entry.record) or self.punching.may_meet(peer)

    def dial(self, peer: str, give: bool) -> None:
        """Dial a transfer link. A `HandOver` action reports the link or the failure.

        Args:
            give: Whether we upload pieces on the link instead of requesting them.
        """
        record = self.membership.entries[peer].record if self.is_able and self.can_dial(peer) else None
        purpose = Purpose.GIVE if give else Purpose.PIECES
        is_hidden = record is not None and standing_of(record.more).is_hidden
        if record is not None and not self.membership.where.can_dial(record):
            self.punching.meet(peer, purpose)
        elif record is not None and self.links.dials.is_dialling(record):
            # Two peers may want pieces from each other at the same time.
            if (peer, give) not in self._later:
                self._later[peer, give] = None
                self.turn.timers.after(_AGAIN, lambda: self._dial_again(peer, give))
        elif record is not None and self.links.may_dial(record):
            if is_hidden:
                self._lan_dials[peer, give] = None
            self.links.dial(purpose, (record.ip_addr, record.port), peer)
        elif is_hidden:
            self.punching.meet(peer, purpose)
        else:
            self.failed(peer, give)

    def _dial_again(self, peer: str, give: bool) -> None:
        del self._later[peer, give]
        self.dial(peer, give)

    def opened(self, link: Link) -> None:
        """Send `#PIECES` on a newly opened outbound transfer link."""
        if link.end is not None:
            return
        if link.peer == link.attempt.peer:
            self._lan_dials.pop((link.peer, link.purpose is Purpose.GIVE), None)
            self.links.send(link, Pieces(give=link.purpose is Purpose.GIVE))
        else:
            self.links.hang_up(link, Reason.DONE)

    def on_pieces(self, link: Link, frame: Pieces) -> None:
        """Handle `#PIECES`, which either requests this link for a transfer or confirms our request."""
        is_ours = link.purpose in FOR_PIECES
        if link.id in self._open:
            return
        if is_ours:
            give = link.purpose is Purpose.GIVE
        elif not self.is_able or link.is_neighbour or link.purpose is not Purpose.INBOUND:
            self.links.hang_up(link, Reason.BAD_FRAME if link.is_neighbour else Reason.DONE)
            return
        elif not self._has_room(link):
            self.links.hang_up(link, Reason.TOO_MANY)
            return
        else:
            give = not frame.give
            self.links.send(link, Pieces())
        self._open[link.id] = link
        self.on_over(link)
        self.links.pings.forget(link)
        link.begin_talk()
        self.turn.connect(HandOver(link.id, link.peer, give, is_ours=is_ours))

    def set_unused(self, number: int, is_unused: bool) -> None:
        """Record that the remote peer has requested no pieces on a link for some seconds, or has resumed."""
        if is_unused and number in self._open:
            self._unused[number] = None
        else:
            self._unused.pop(number, None)

    @property
    def is_full(self) -> bool:
        """Whether all inbound slots are in use. Open but unused links do not count."""
        return sum(link.id not in self._unused for link in self._taken()) >= TAKEN

    def _taken(self) -> list[Link]:
        return [link for link in self._open.values() if link.purpose is Purpose.INBOUND]

    def _has_room(self, newcomer: Link) -> bool:
        """Return whether to accept an inbound transfer link. If all slots are taken, this may close another link."""
        taken = self._taken()
        if sum(link.peer == newcomer.peer for link in taken) >= TAKEN_OF:
            return False
        if len(taken) < TAKEN:
            return True
        least = next((self._open[number] for number in self._unused), None) or of_largest(newcomer, taken)
        if least is not None:
            self.links.hang_up(least, Reason.TOO_MANY)
        return least is not None

    def lost(self, link: Link) -> None:
        """Forget a closed link, and report a failure if it closed before the handover."""
        self._unused.pop(link.id, None)
        if self._open.pop(link.id, None) is None and link.purpose in FOR_PIECES:
            self.failed(link.attempt.peer, link.purpose is Purpose.GIVE)

    def failed(self, peer: str, give: bool) -> None:
        """Report that no transfer link could be made to a peer, unless a relay remains to be tried."""
        if (peer, give) in self._lan_dials:
            del self._lan_dials[peer, give]
            self.punching.meet(peer, Purpose.GIVE if give else Purpose.PIECES)
        else:
            self.turn.connect(HandOver(0, peer, give, is_ours=True))
