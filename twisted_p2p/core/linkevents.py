"""Dispatches link and neighbour events to the components of a `PeerCore`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted_p2p.core.actions import Reason
from twisted_p2p.core.links.link import PIECE_PURPOSES, DialAttempt, Link, LinkPurpose
from twisted_p2p.core.links.links import LOCAL_FAILURE_REASONS, PEER_ALIVE_REASONS
from twisted_p2p.core.wire import Answer, Ask, Cancel

if TYPE_CHECKING:
    from twisted_p2p.core.peer import PeerCore


class LinkEvents:
    """Has one handler for each event.

    The order of the calls matters: components that only record an event come before those that act on it.
    """

    def __init__(self, core: PeerCore) -> None:
        self._core = core

    def on_opened(self, link: Link) -> None:
        """Handle a link whose handshake has authenticated both ends."""
        core = self._core
        if link.attempt.is_arranged and link.attempt.peer != link.peer:
            # The relay connected us to the wrong peer, which is no evidence about the intended peer.
            core.links.hang_up(link, Reason.DONE)
            return
        core.restart_state.confirm_clock()
        record = core.membership.entries[link.peer].record if link.peer in core.membership.entries else None
        if record is not None and link.attempt.address == (record.ip_addr, record.port):
            core.membership.live_peers.mark_reached(link.peer)
        if link.attempt.is_arranged:
            core.punching.on_connected(link)
        else:
            core.reach.on_link_opened(link)
        core.detection.on_link_opened(link)
        core.receipts.on_link_opened(link)
        core.network_merge.on_link_opened(link)
        if link.purpose is LinkPurpose.NEIGHBOUR:
            core.overlay.on_link_opened(link)
        elif link.purpose in (LinkPurpose.GENESIS, LinkPurpose.CONTACT):
            core.join_steps.on_link_opened(link)
        if link.purpose in PIECE_PURPOSES:
            core.transfers.on_link_opened(link)
        if link.purpose is LinkPurpose.DOOR:
            core.punching.on_relay_link_opened(link)
        core.requester.on_link_opened(link)

    def on_lost(self, link: Link, reason: Reason) -> None:
        """Handle the end of a link, whether or not its handshake had completed."""
        core = self._core
        self.on_messaging_ended(link, reason)
        core.relayed_messages.on_link_lost(link, reason)
        if link.attempt.is_arranged and not (link.is_open and link.peer == link.attempt.peer):
            core.punching.on_connect_failed(link.attempt)
            return
        core.transfers.on_link_lost(link)
        core.relay_server.on_link_lost(link)
        if link.purpose is LinkPurpose.DOOR:
            core.punching.on_relay_link_lost(link.attempt.call)
        if link.purpose is LinkPurpose.BACK:
            if not (link.is_open or reason in PEER_ALIVE_REASONS or link.has_answered(reason)):
                self._on_dial_back_failed(link.attempt, reason)
            return
        if link.attempt.is_arranged and link.purpose is LinkPurpose.NEIGHBOUR and not link.is_neighbour:
            core.direct_links.on_punch_failed(link.attempt.peer)
        core.detection.on_link_lost(link, reason)
        core.join_steps.on_link_lost(link, reason)
        core.overlay.on_link_lost(link, reason)
        if not link.is_open:
            core.network_merge.on_dial_failed(link.attempt, reason.value)
        core.antientropy.on_link_lost(link)
        core.leaving.on_link_lost()
        core.receipts.waves.on_link_lost(link)

    def on_messaging_ended(self, link: Link, reason: Reason) -> None:
        """Discard the send queue and the pending requests of a link that can no longer carry direct messages."""
        core = self._core
        core.send_queues.on_link_lost(link)
        self.on_path_lost(link, reason)

    def on_handed_over(self, link: Link) -> None:
        """Handle a link that now carries only file pieces. Its pending requests move to another link."""
        self.on_messaging_ended(link, Reason.REPLACED)
        self._core.relayed_messages.on_link_lost(link, Reason.REPLACED)

    def on_path_lost(self, link: Link, reason: Reason) -> None:
        """Handle the loss of a path for requests and responses, which is either a link or a route through a relay."""
        core = self._core
        core.requester.on_link_lost(link, reason)
        core.responder.on_link_lost(link, reason)

    def on_relayed_frame(self, path: Link, frame: Ask | Answer | Cancel) -> None:
        """Dispatch a frame that arrived in a relayed message."""
        self._core.dispatcher.dispatch_frame(path, frame)

    def on_dial_failed(self, attempt: DialAttempt, reason: Reason) -> None:
        """Handle a failed connection attempt."""
        core = self._core
        if attempt.is_arranged:
            core.punching.on_connect_failed(attempt)
            return
        core.punching.on_relay_link_lost(attempt.call)
        if attempt.purpose is LinkPurpose.BACK:
            self._on_dial_back_failed(attempt, reason)
        elif attempt.peer:
            core.detection.on_dial_failed(attempt, is_ours=reason in LOCAL_FAILURE_REASONS)
            core.overlay.on_dial_failed(attempt.peer)
        core.requester.on_dial_failed(attempt.peer, f"The peer could not be reached: {reason.value}.")
        if attempt.purpose in PIECE_PURPOSES:
            core.transfers.on_dial_failed(attempt.peer, attempt.purpose is LinkPurpose.GIVE)
        core.join_steps.on_dial_failed(attempt, reason.value)
        core.network_merge.on_dial_failed(attempt, reason.value)

    def _on_dial_back_failed(self, attempt: DialAttempt, reason: Reason) -> None:
        """Handle a failed dial-back. If the peer is no longer a neighbour, it may have failed."""
        if attempt.peer in self._core.overlay.active:
            self._core.reach.on_dial_back_failed(attempt, reason)
        else:
            self._core.detection.on_dial_failed(attempt, is_ours=reason in LOCAL_FAILURE_REASONS)

    def on_pong_overdue(self, link: Link) -> None:
        """Handle an overdue response to a ping."""
        self._core.detection.on_ping_late(link)

    def on_partition(self, link: Link) -> None:
        """Handle a suspected partition: a non-neighbour has data that no neighbour supplies."""
        self._core.overlay.bridge(link)
        self._core.detection.raise_probe_rate()

    def on_traversal_failed(self, peer: str, purpose: LinkPurpose) -> None:
        """Handle the failure of all relays to connect us to `peer` for `purpose`."""
        if purpose in PIECE_PURPOSES:
            self._core.transfers.on_dial_failed(peer, purpose is LinkPurpose.GIVE)
        elif purpose is LinkPurpose.NEIGHBOUR:
            self._core.direct_links.on_punch_failed(peer)

    def on_direct_links_needed(self) -> None:
        """Look for direct links to peers behind NAT, after this peer became unreachable or lost a neighbour."""
        self._core.direct_links.search_soon()
        self._core.scheduled_punches.schedule()

    def on_neighbour_up(self, link: Link) -> None:
        """Handle a new neighbour."""
        core = self._core
        core.reach.on_neighbour_up(link)
        core.direct_links.on_neighbour_up()
        core.flood.introduce(link)
        core.antientropy.on_neighbour_up(link)

    def on_neighbour_down(self, link: Link, reason: Reason) -> None:
        """Handle the loss of a neighbour. The link itself may stay open."""
        core = self._core
        if reason is not Reason.REPLACED:
            core.tree.on_link_lost(link)
            core.reach.on_neighbour_down(link)
            self.on_direct_links_needed()
        core.antientropy.on_link_lost(link)
