"""Dispatches link and neighbour events to the components of a `PeerCore`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted_p2p.core.actions import Reason
from twisted_p2p.core.links.link import FOR_PIECES, Attempt, Link, Purpose
from twisted_p2p.core.links.links import IS_THERE, NOT_TRIED
from twisted_p2p.core.wire import Answer, Ask, Cancel

if TYPE_CHECKING:
    from twisted_p2p.core.peer import PeerCore


class LinkEvents:
    """Has one handler for each event.

    The order of the calls matters: components that only record an event come before those that act on it.
    """

    def __init__(self, core: PeerCore) -> None:
        self._core = core

    def opened(self, link: Link) -> None:
        """Handle a link whose handshake has authenticated both ends."""
        core = self._core
        if link.attempt.is_arranged and link.attempt.peer != link.peer:
            # The relay connected us to the wrong peer, which is no evidence about the intended peer.
            core.links.hang_up(link, Reason.DONE)
            return
        core.lives.meet()
        record = core.membership.entries[link.peer].record if link.peer in core.membership.entries else None
        if record is not None and link.attempt.address == (record.ip_addr, record.port):
            core.membership.where.found(link.peer)
        if link.attempt.is_arranged:
            core.punching.met(link)
        else:
            core.reach.opened(link)
        core.detection.opened(link)
        core.receipts.opened(link)
        core.meeting.opened(link)
        if link.purpose is Purpose.NEIGHBOUR:
            core.overlay.opened(link)
        elif link.purpose in (Purpose.GENESIS, Purpose.CONTACT):
            core.join_steps.opened(link)
        if link.purpose in FOR_PIECES:
            core.transfers.opened(link)
        if link.purpose is Purpose.DOOR:
            core.punching.opened(link)
        core.asking.opened(link)

    def lost(self, link: Link, reason: Reason) -> None:
        """Handle the end of a link, whether or not its handshake had completed."""
        core = self._core
        self.hushed(link, reason)
        core.letters.lost(link, reason)
        if link.attempt.is_arranged and not (link.is_open and link.peer == link.attempt.peer):
            core.punching.not_met(link.attempt)
            return
        core.transfers.lost(link)
        core.doorkeeper.lost(link)
        if link.purpose is Purpose.DOOR:
            core.punching.lost(link.attempt.call)
        if link.purpose is Purpose.BACK:
            if not (link.is_open or reason in IS_THERE or link.has_answered(reason)):
                self._back_failed(link.attempt, reason)
            return
        if link.attempt.is_arranged and link.purpose is Purpose.NEIGHBOUR and not link.is_neighbour:
            core.between_homes.failed(link.attempt.peer)
        core.detection.link_lost(link, reason)
        core.join_steps.lost(link, reason)
        core.overlay.lost(link, reason)
        if not link.is_open:
            core.meeting.failed(link.attempt, reason.value)
        core.antientropy.lost(link)
        core.leaving.lost()
        core.receipts.waves.gone(link)

    def hushed(self, link: Link, reason: Reason) -> None:
        """Discard the send queue and the pending requests of a link that can no longer carry direct messages."""
        core = self._core
        core.outlets.lost(link)
        self.way_lost(link, reason)

    def handed_over(self, link: Link) -> None:
        """Handle a link that now carries only file pieces. Its pending requests move to another link."""
        self.hushed(link, Reason.REPLACED)
        self._core.letters.lost(link, Reason.REPLACED)

    def way_lost(self, link: Link, reason: Reason) -> None:
        """Handle the loss of a path for requests and responses, which is either a link or a route through a relay."""
        core = self._core
        core.asking.lost(link, reason)
        core.answering.lost(link, reason)

    def letter_read(self, way: Link, frame: Ask | Answer | Cancel) -> None:
        """Dispatch a frame that arrived in a relayed message."""
        self._core.routes.frame(way, frame)

    def dial_failed(self, attempt: Attempt, reason: Reason) -> None:
        """Handle a failed connection attempt."""
        core = self._core
        if attempt.is_arranged:
            core.punching.not_met(attempt)
            return
        core.punching.lost(attempt.call)
        if attempt.purpose is Purpose.BACK:
            self._back_failed(attempt, reason)
        elif attempt.peer:
            core.detection.failed(attempt, is_ours=reason in NOT_TRIED)
            core.overlay.dial_failed(attempt.peer)
        core.asking.failed(attempt.peer, f"The peer could not be reached: {reason.value}.")
        if attempt.purpose in FOR_PIECES:
            core.transfers.failed(attempt.peer, attempt.purpose is Purpose.GIVE)
        core.join_steps.dial_failed(attempt, reason.value)
        core.meeting.failed(attempt, reason.value)

    def _back_failed(self, attempt: Attempt, reason: Reason) -> None:
        """Handle a failed dial-back. If the peer is no longer a neighbour, it may have failed."""
        if attempt.peer in self._core.overlay.active:
            self._core.reach.back_failed(attempt, reason)
        else:
            self._core.detection.failed(attempt, is_ours=reason in NOT_TRIED)

    def late(self, link: Link) -> None:
        """Handle an overdue response to a ping."""
        self._core.detection.late(link)

    def split(self, link: Link) -> None:
        """Handle a suspected partition: a non-neighbour has data that no neighbour supplies."""
        self._core.overlay.bridge(link)
        self._core.detection.doubt()

    def not_met(self, peer: str, purpose: Purpose) -> None:
        """Handle the failure of all relays to connect us to `peer` for `purpose`."""
        if purpose in FOR_PIECES:
            self._core.transfers.failed(peer, purpose is Purpose.GIVE)
        elif purpose is Purpose.NEIGHBOUR:
            self._core.between_homes.failed(peer)

    def at_home(self) -> None:
        """Look for direct links to peers behind NAT, after this peer became unreachable or lost a neighbour."""
        self._core.between_homes.look_soon()
        self._core.appointments.begin()

    def neighbour_up(self, link: Link) -> None:
        """Handle a new neighbour."""
        core = self._core
        core.reach.neighbour_up(link)
        core.between_homes.up()
        core.flood.introduce(link)
        core.antientropy.neighbour_up(link)

    def neighbour_down(self, link: Link, reason: Reason) -> None:
        """Handle the loss of a neighbour. The link itself may stay open."""
        core = self._core
        if reason is not Reason.REPLACED:
            core.tree.lost(link)
            core.reach.neighbour_down(link)
            self.at_home()
        core.antientropy.lost(link)
