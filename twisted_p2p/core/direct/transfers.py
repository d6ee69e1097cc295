"""Links for pieces of files only, so that nothing else waits behind a piece.

Such a link begins as any other does: so who may join, who is banned and how many links there may be holds for it, too.
Then both ends say `#PIECES`, and the core has no more to do with it than to end it.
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
"""Links for pieces that others may have made to us at a time, and one peer alone. Anybody can make keys without end, so
where all places are taken those make room that are unused, or that one party has beside others."""
_AGAIN = 0.25
"""Seconds to wait before a peer is dialled for pieces while another dial to it is under way."""


@attrs.define(eq=False, repr=False)
class Transfers:
    """All links for pieces that this peer has with others.

    Attributes:
        is_able: whether our shell takes links over; nobody has one else.
    """

    turn: Turn
    membership: Membership
    links: Links
    on_over: Callable[[Link], None]
    """Called with a link that becomes one for pieces: questions and answers that were using it need another link."""
    punching: Punching
    is_able: bool = False
    _open: dict[int, Link] = attrs.field(factory=dict)
    _unused: dict[int, None] = attrs.field(factory=dict)
    """Links on which others take no pieces, the one first that has been so for longest."""
    _later: dict[tuple[str, bool], None] = attrs.field(factory=dict)
    """Peers to dial when another dial to them has ended, and whether we are to give pieces or ask for them."""
    _lan_dials: dict[tuple[str, bool], None] = attrs.field(factory=dict)
    """Dials in progress to the private addresses of peers that share our public address. Behind a carrier-grade NAT
    such peers are in different LANs, so a failed dial falls back to a relay."""

    def can_dial(self, peer: str) -> bool:
        """Whether we can make a link for pieces with a peer: its version knows them, and it can be dialled, or reached
        through a door."""
        entry = self.membership.entries.get(peer)
        if entry is None or not self.membership.is_alive(peer) or level_of(entry.record.more) < TALKS:
            return False
        return self.membership.where.can_dial(entry.record) or self.punching.may_meet(peer)

    def dial(self, peer: str, give: bool) -> None:
        """Dial a peer for a link for pieces. A `HandOver` reports the link, or that there is none.

        Args:
            give: whether we give pieces on the link; else we ask for them.
        """
        record = self.membership.entries[peer].record if self.is_able and self.can_dial(peer) else None
        purpose = Purpose.GIVE if give else Purpose.PIECES
        is_hidden = record is not None and standing_of(record.more).is_hidden
        if record is not None and not self.membership.where.can_dial(record):
            self.punching.meet(peer, purpose)
        elif record is not None and self.links.dials.is_dialling(record):
            # Two peers may want pieces of each other at the same time.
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
        """A link that we have dialled for pieces is open: tell the other end what it is for."""
        if link.end is not None:
            return
        if link.peer == link.attempt.peer:
            self._lan_dials.pop((link.peer, link.purpose is Purpose.GIVE), None)
            self.links.send(link, Pieces(give=link.purpose is Purpose.GIVE))
        else:
            self.links.hang_up(link, Reason.DONE)

    def on_pieces(self, link: Link, frame: Pieces) -> None:
        """`#PIECES` has come: the other end wants to use this link for pieces, or agrees that we do."""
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
        """Note that the other end has taken no pieces on a link for some seconds, or that it takes pieces again."""
        if is_unused and number in self._open:
            self._unused[number] = None
        else:
            self._unused.pop(number, None)

    @property
    def is_full(self) -> bool:
        """Whether all places for links of others are in use. Links that are open but unused do not count."""
        return sum(link.id not in self._unused for link in self._taken()) >= TAKEN

    def _taken(self) -> list[Link]:
        return [link for link in self._open.values() if link.purpose is Purpose.INBOUND]

    def _has_room(self, newcomer: Link) -> bool:
        """Whether a new link of another peer can be accepted. If all places are taken, this may end another link."""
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
        """A link has ended."""
        self._unused.pop(link.id, None)
        if self._open.pop(link.id, None) is None and link.purpose in FOR_PIECES:
            self.failed(link.attempt.peer, link.purpose is Purpose.GIVE)

    def failed(self, peer: str, give: bool) -> None:
        """Report that no link for pieces could be made with a peer, unless a relay remains to be tried."""
        if (peer, give) in self._lan_dials:
            del self._lan_dials[peer, give]
            self.punching.meet(peer, Purpose.GIVE if give else Purpose.PIECES)
        else:
            self.turn.connect(HandOver(0, peer, give, is_ours=True))
