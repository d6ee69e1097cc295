"""Replaces dead neighbour links ahead of their timeouts, while a tunnel connection waits for a path.

After a change of address, a peer behind NAT is unreachable until it has a new link to its relay. Keepalives and
backoffs can delay that for minutes. A silent link closes only once its replacement works, so a slow line loses nothing.
"""

from math import inf

import attrs

from twisted_p2p.core.links.link_state import Link
from twisted_p2p.core.overlay.active_view import Overlay
from twisted_p2p.core.wire import Record

_MAX_LINKS = 3
"""The neighbours that are checked. A peer behind NAT names no more relays."""
_INTERVAL = 0.9
"""The least seconds between two checks, however many peers are waited for."""
_ROUND_TRIPS = 4
"""A link is silent if a PING has had no response for the interval and this many round trips."""


@attrs.define(eq=False, repr=False)
class LinkRepair:
    """Checks the links of one peer on demand."""

    overlay: Overlay
    _pinged: dict[int, float] = attrs.field(factory=dict)
    """When each checked link was sent its oldest unanswered PING."""
    _checked_at: float = -inf

    def repair(self, peer: str) -> None:
        """Do what lets the local peer and `peer` reach each other again. Call this about once a second."""
        overlay, now = self.overlay, self.overlay.turn.now
        entries = overlay.membership.entries
        if peer in entries and not overlay.membership.live_peers.is_hidden(entries[peer].record):
            overlay.links.dials.shorten_backoff(entries[peer].record)
        if now < self._checked_at + _INTERVAL:
            return
        self._checked_at, links = now, self._witnesses()
        self._pinged = {link.id: self._check(link) for link in links}
        if not overlay.view:
            for former in [each for each in overlay.dialled_at if each in entries][-_MAX_LINKS:]:
                self._redial(entries[former].record)

    def _witnesses(self) -> list[Link]:
        """Return the links that show whether we are online. Behind NAT, a neighbour in the LAN does not."""
        is_hidden = self.overlay.membership.reachability.is_hidden
        return [*self.overlay.view, *(() if is_hidden else self.overlay.nat_neighbours)][:_MAX_LINKS]

    def _check(self, link: Link) -> float:
        """Ping or replace a link, and return the time of its pending PING."""
        overlay, now, timing = self.overlay, self.overlay.turn.now, link.timing
        pinged = self._pinged.get(link.id, -inf)
        entry = overlay.membership.entries.get(link.peer)
        if max(timing.received_at, timing.answered_at, link.paused_until) >= pinged:
            overlay.links.pings.ping(link)
            if entry is not None:
                self._allow_dial(entry.record)
            return now
        if entry is not None and now - pinged >= _INTERVAL + _ROUND_TRIPS * (timing.least_rtt or 0.0):
            self._redial(entry.record)
        return pinged

    def _redial(self, record: Record) -> None:
        self._allow_dial(record)
        self.overlay.request_new_link(record)

    def _allow_dial(self, record: Record) -> None:
        """Lift the limits on failed dials for one dial. They protect third parties, so the address must be proven."""
        dials = self.overlay.links.dials
        address = dials.address_of(record)
        if self.overlay.dialled_at.get(record.peer) == address and not dials.was_refused(record):
            dials.end_backoff(record)
            if not dials.limiter.allows(address[0]):
                dials.limiter.refund(address[0])

    def has_stayed_online(self, peer: str, since: float, was_relayed: bool) -> bool:
        """Return whether a link to a third peer shows that. The lack of such peers shows nothing.

        For a relayed path, the link must be older than `since`. A newer one may lead to a relay that has restarted.
        """
        halfway = (since + self.overlay.turn.now) / 2
        opened_by = since if was_relayed else halfway
        links = (link for link in self._witnesses() if link.peer != peer)
        return any(link.since <= opened_by and link.timing.answered_at > halfway for link in links)
