"""Sets up dedicated links for file pieces, so that other traffic does not queue behind a piece.

A transfer link starts like any other, so access control, bans and link limits apply to it. Both ends then send
`#PIECES` and hand the link to the shell; the core only closes it.
"""

from __future__ import annotations

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.actions import HandOver, Reason
from twisted_p2p.core.direct.events import MessagingEvents
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.reachabilityformat import DIRECT_LEVEL, level_of, parse_reachability
from twisted_p2p.core.files.piecelinkframe import Pieces
from twisted_p2p.core.links.inboundlimits import oldest_of_largest_group
from twisted_p2p.core.links.linkmanager import LinkManager
from twisted_p2p.core.links.linkstate import PIECE_PURPOSES, Link, LinkPurpose
from twisted_p2p.core.overlay.holepunch import HolePuncher
from twisted_p2p.core.turncontext import TurnContext

MAX_INBOUND_TRANSFERS, MAX_INBOUND_PER_PEER = 64, 4
"""The maximum number of inbound transfer links, in total and per peer. Keys are free to create (Sybil attack), so when
all slots are taken, unused links and those of the party with the most are evicted.
"""
_REDIAL_DELAY = 0.25
"""The seconds to wait before dialling a peer for a transfer while another dial to it is in progress."""


@attrs.define(eq=False, repr=False)
class TransferLinks:
    """Manages the local peer's transfer links.

    Attributes:
        is_supported: Whether the shell can take over links. Without that, there are no transfer links.
    """

    turn: TurnContext
    membership: Membership
    links: LinkManager
    events: MessagingEvents
    punching: HolePuncher
    is_supported: bool = False
    _open: dict[int, Link] = attrs.field(factory=dict)
    _unused: dict[int, None] = attrs.field(factory=dict)
    """The links on which the remote peer is not downloading, longest idle first."""
    _deferred_dials: dict[tuple[str, bool], None] = attrs.field(factory=dict)
    """The peers to dial once another dial to them has ended, each with whether we will upload."""
    _lan_dials: dict[tuple[str, bool], None] = attrs.field(factory=dict)
    """Dials in progress to the private addresses of peers that share our public address. Behind a carrier-grade NAT
    such peers are in different LANs, so a failed dial falls back to a relay."""

    def can_dial(self, peer: str) -> bool:
        """Return whether `peer` supports transfer links, and is dialable or reachable through a relay."""
        entry = self.membership.entries.get(peer)
        if entry is None or not self.membership.is_alive(peer) or level_of(entry.record.more) < DIRECT_LEVEL:
            return False
        return self.membership.live_peers.can_dial(entry.record) or self.punching.can_reach(peer)

    def dial(self, peer: str, give: bool) -> None:
        """Dial a transfer link. A `HandOver` action reports the link or the failure.

        Args:
            give: Whether we upload pieces on the link instead of requesting them.
        """
        record = self.membership.entries[peer].record if self.is_supported and self.can_dial(peer) else None
        purpose = LinkPurpose.GIVE if give else LinkPurpose.PIECES
        is_hidden = record is not None and parse_reachability(record.more).is_hidden
        if record is not None and not self.membership.live_peers.can_dial(record):
            self.punching.connect(peer, purpose)
        elif record is not None and self.links.dials.is_dialling(record):
            # Two peers may want pieces from each other at the same time.
            if (peer, give) not in self._deferred_dials:
                self._deferred_dials[peer, give] = None
                self.turn.timers.after(_REDIAL_DELAY, lambda: self._dial_again(peer, give))
        elif record is not None and self.links.may_dial(record):
            if is_hidden:
                self._lan_dials[peer, give] = None
            self.links.dial(purpose, (record.ip_addr, record.port), peer)
        elif is_hidden:
            self.punching.connect(peer, purpose)
        else:
            self.on_dial_failed(peer, give)

    def _dial_again(self, peer: str, give: bool) -> None:
        del self._deferred_dials[peer, give]
        self.dial(peer, give)

    def on_link_opened(self, link: Link) -> None:
        """Send `#PIECES` on a newly opened outbound transfer link."""
        if link.end is not None:
            return
        if link.peer == link.attempt.peer:
            self._lan_dials.pop((link.peer, link.purpose is LinkPurpose.GIVE), None)
            self.links.send(link, Pieces(give=link.purpose is LinkPurpose.GIVE))
        else:
            self.links.hang_up(link, Reason.DONE)

    def on_pieces(self, link: Link, frame: Pieces) -> None:
        """Handle `#PIECES`, which either requests this link for a transfer or confirms our request."""
        is_ours = link.purpose in PIECE_PURPOSES
        if link.id in self._open:
            return
        if is_ours:
            give = link.purpose is LinkPurpose.GIVE
        elif not self.is_supported or link.is_neighbour or link.purpose is not LinkPurpose.INBOUND:
            self.links.hang_up(link, Reason.BAD_FRAME if link.is_neighbour else Reason.DONE)
            return
        elif not self._make_room(link):
            self.links.hang_up(link, Reason.TOO_MANY)
            return
        else:
            give = not frame.give
            self.links.send(link, Pieces())
        self._open[link.id] = link
        self.events.on_handed_over(link)
        self.links.pings.forget(link)
        link.begin_request()
        self.turn.connect(HandOver(link.id, link.peer, give, is_ours=is_ours))

    def set_unused(self, link_id: int, is_unused: bool) -> None:
        """Record that the remote peer has requested no pieces on a link for some seconds, or has resumed."""
        if is_unused and link_id in self._open:
            self._unused[link_id] = None
        else:
            self._unused.pop(link_id, None)

    @property
    def is_full(self) -> bool:
        """Whether all inbound slots are in use. Open but unused links do not count."""
        return sum(link.id not in self._unused for link in self._inbound_links()) >= MAX_INBOUND_TRANSFERS

    def _inbound_links(self) -> list[Link]:
        return [link for link in self._open.values() if link.purpose is LinkPurpose.INBOUND]

    def _make_room(self, newcomer: Link) -> bool:
        """Return whether to accept an inbound transfer link. If all slots are taken, this may close another link."""
        inbound = self._inbound_links()
        if sum(link.peer == newcomer.peer for link in inbound) >= MAX_INBOUND_PER_PEER:
            return False
        if len(inbound) < MAX_INBOUND_TRANSFERS:
            return True
        evicted = next((self._open[link_id] for link_id in self._unused), None) or oldest_of_largest_group(
            newcomer, inbound
        )
        if evicted is not None:
            self.links.hang_up(evicted, Reason.TOO_MANY)
        return evicted is not None

    def on_link_lost(self, link: Link) -> None:
        """Forget a closed link, and report a failure if it closed before the handover."""
        self._unused.pop(link.id, None)
        if self._open.pop(link.id, None) is None and link.purpose in PIECE_PURPOSES:
            self.on_dial_failed(link.attempt.peer, link.purpose is LinkPurpose.GIVE)

    def on_dial_failed(self, peer: str, give: bool) -> None:
        """Report that no transfer link could be made to a peer, unless a relay remains to be tried."""
        if (peer, give) in self._lan_dials:
            del self._lan_dials[peer, give]
            self.punching.connect(peer, LinkPurpose.GIVE if give else LinkPurpose.PIECES)
        else:
            self.turn.connect(HandOver(0, peer, give, is_ours=True))
