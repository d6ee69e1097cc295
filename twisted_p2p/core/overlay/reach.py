"""Detects whether the local peer is publicly reachable, and publishes its relays if it is not.

Modelled on libp2p's AutoNAT: a neighbour that we dialled dials us back. There are two differences. One failed dial-back
is enough to count as unreachable, because any inbound connection from outside reverses that. And no peer holds a relay
reservation for another.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

import attrs

from twisted_p2p.core.actions import Changed, Kind, Reason
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.ranges import range_of
from twisted_p2p.core.directory.reachability import DOORS, OPEN, door_name, hidden
from twisted_p2p.core.groups import is_address, is_public, is_this_machine
from twisted_p2p.core.links.link import Address, Attempt, Link, Purpose
from twisted_p2p.core.links.links import NOT_TRIED, Links
from twisted_p2p.core.overlay.overlay import Overlay
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import NotReached

_RENEW = 1.0
"""The seconds to wait before publishing a change of relays, because changes tend to come in groups."""
_RENEW_PAUSE = 3.0
"""The minimum seconds between records that update our relays. Every record is flooded to all peers."""
_IN_VAIN = 8
"""The maximum number of neighbours with failed dial-backs that are reported to the user."""
_PATIENCE = 5.0
"""The seconds of unreachability before the user is notified, because a dial-back from a busy relay can fail spuriously.
"""
_BACK_FIRST = 5.0
"""The initial seconds between dial-backs to a relay client. The delay doubles up to `back_interval`."""


@attrs.define(eq=False, repr=False)
class _Back:
    """The dial-back state of a neighbour: the next due time, the current delay and the last address tried."""

    due: float
    pause: float = _BACK_FIRST
    address: Address | None = None


@attrs.define(eq=False, repr=False)
class Reach:
    """Determines the local peer's reachability, and tests that of its neighbours by dialling them back."""

    turn: Turn
    membership: Membership
    links: Links
    overlay: Overlay
    on_hidden: Callable[[], None]
    """Called when the peer turns out to be unreachable, and at start-up if the previous run found that."""
    in_vain: dict[str, None] = attrs.field(factory=dict)
    """Some of the neighbours that have failed to dial us since the last successful inbound connection."""
    _inner: Address = ("", 0)
    """The listen address, as configured by the user."""
    _outer: Address | None = None
    """The public address of the port mapping that the router reports."""
    _seen: str = ""
    """Our public address, as observed by the peers that we dialled."""
    _met_public: bool = False
    _met_others: bool = False
    """Whether we have reached a peer on the Internet (`_reached_public`), or in any other address range
    (`_reached_other`).
    """
    _from_outside: float = -inf
    """When a peer outside our own network last connected to us."""
    _backs: dict[str, _Back] = attrs.field(factory=dict)
    """The dial-back state of each neighbour that dialled us."""
    _renewal: Timer | None = None
    _renewed: float = -inf
    _is_told: bool = False
    """Whether the user has been notified that the peer is not publicly reachable."""

    def start(self, address: Address) -> None:
        """Start the periodic dial-backs, and report unreachability that is already known."""
        self._inner = address
        if self.membership.standing.is_hidden:
            self._tell_soon()
            self.on_hidden()
        self._look()

    # --- local reachability

    def dialled(self, host: str) -> None:
        """Handle a successful dial. A peer with a private address that reaches a public host is behind NAT.

        This is known before we send anything, so no peer mistakes us for dialable.
        """
        own = self.membership.own.ip_addr
        self._met_others |= is_address(host) and is_address(own) and range_of(host)[0] != range_of(own)[0]
        self._met_public |= is_public(host)
        if is_public(host) and is_address(own) and not is_public(own):
            self._hide()

    def opened(self, link: Link) -> None:
        """Learn from a new link: an outbound link reveals our observed address, and an inbound one may prove
        reachability.
        """
        if link.purpose is not Purpose.INBOUND:
            self._seen = link.seen if is_public(link.seen) else self._seen
            if link.purpose is Purpose.BACK:
                self.links.hang_up(link, Reason.DONE)
        elif self._is_from_outside(link):
            self._from_outside = self.turn.now
            if self.membership.standing.is_hidden:
                self._show(link)

    def on_not_reached(self, link: Link, frame: NotReached) -> None:
        """Handle a neighbour's failed dial-back, unless another peer has recently reached us from outside."""
        is_asked = link.is_neighbour and link.purpose is not Purpose.INBOUND
        if is_asked and self.turn.now - self._from_outside > self.turn.config.outside_keep:
            if len(self.in_vain) < _IN_VAIN:
                self.in_vain[link.peer] = None
            self._hide()

    def mapped(self, address: Address | None) -> None:
        """Handle a new or removed port mapping. Dial-backs will show whether it works."""
        self._outer = address
        if self.membership.standing.is_hidden:
            self._say_hidden()
        elif address is None and self.membership.own.ip_addr != self._inner[0]:
            self._hide()

    def moved(self, address: Address) -> None:
        """Handle a new local address. The host has moved to another network, so discard earlier observations."""
        self._inner = address
        self._seen, self._met_public, self._met_others, self._from_outside = "", False, False, -inf
        self.links.hints.own.clear()
        if self.membership.standing.is_hidden:
            self._say_hidden()
        else:
            self.membership.stand(OPEN, address)

    def _is_from_outside(self, link: Link) -> bool:
        """Return whether an inbound link comes from outside our private network.

        Some routers replace the source address with their own. An earlier outbound link to the same peer then shows
        where it is.
        """
        known = self.overlay.active.get(link.peer)
        hosts = [link.host, *([known.host] if known is not None and known.purpose is not Purpose.INBOUND else [])]
        if self._met_public:
            return any(map(is_public, hosts))
        own = range_of(self.membership.own.ip_addr)[0]
        return not self._met_others or any(range_of(host)[0] != own for host in hosts)

    def _hide(self) -> None:
        if not self.membership.standing.is_hidden:
            self._say_hidden()
            self._tell_soon()
            self.on_hidden()

    def _show(self, link: Link) -> None:
        """Publish that we are reachable, at our known address or that of our router."""
        host, port = self._outer or self._inner
        if is_address(host) and not is_public(host) and self._met_public:
            host = link.seen
            if not is_public(host):
                return
        self.membership.stand(OPEN, (host, port))
        self.in_vain.clear()
        if self._is_told:
            self._is_told = False
            self.turn.tell(Changed(Kind.REACHABLE, self.membership.own.peer, host, port))

    def _tell_soon(self) -> None:
        """Notify the user after a delay, once we have a neighbour and are still unreachable."""

        def tell() -> None:
            if not self.membership.standing.is_hidden or self._is_told:
                return
            if self.overlay.active:
                self._is_told = True
                at, port = self.membership.standing.at, self.membership.own.port
                self.turn.tell(Changed(Kind.HIDDEN, self.membership.own.peer, at, port))
            else:
                self._tell_soon()

        self.turn.timers.after(_PATIENCE, tell)

    # --- publishing our relays

    def neighbour_up(self, link: Link) -> None:
        """Schedule a dial-back to an inbound neighbour, and update our list of relays."""
        if link.purpose is Purpose.INBOUND:
            # On a LAN, peers are usually dialable, and many neighbours of a new peer stay only briefly.
            is_urgent = is_public(link.host) or self.overlay.is_guest(link)
            back = self._backs[link.peer] = _Back(self.turn.now + (0.0 if is_urgent else _BACK_FIRST))
            self._dial_back(link, back)
        self._renew_soon()

    def neighbour_down(self, link: Link) -> None:
        """Cancel a lost neighbour's dial-backs, and update our list of relays."""
        self._forget(link.peer)
        self._renew_soon()

    def _forget(self, peer: str) -> None:
        self._backs.pop(peer, None)
        if peer not in self.membership.entries:
            self.membership.where.forgive(peer)

    def renew(self) -> None:
        """Publish a new record if the current one lists outdated relays."""
        self._renewal = None
        if self.membership.standing.is_hidden and self._is_outdated():
            self._renewed = self.turn.now
            self._say_hidden()

    def _renew_soon(self) -> None:
        if self._renewal is None and self.membership.standing.is_hidden and self._is_outdated():
            delay = max(_RENEW, self._renewed + _RENEW_PAUSE - self.turn.now)
            self._renewal = self.turn.timers.after(delay, self.renew)

    def _doors(self) -> list[str]:
        """Return the dialable neighbours, or else the NATed ones, with those already in our record first."""
        links = self.overlay.view or self.overlay.guests
        return sorted((link.peer for link in links), key=lambda peer: not self.membership.standing.names(peer))

    def _is_outdated(self) -> bool:
        """Return whether our record needs an update. Without any link, no peer would receive it."""
        standing, doors = self.membership.standing, [door_name(peer) for peer in self._doors()]
        named = standing.doors or ()
        is_gone = any(name not in doors for name in named)
        return bool(doors) and (is_gone or len(named) < min(DOORS, len(doors)) or standing.at != self._seen)

    def _say_hidden(self) -> None:
        self.membership.stand(hidden(self._doors(), self._seen), self._outer or self._inner)

    # --- dialling neighbours back

    def _look(self) -> None:
        """Dial back untested neighbours, and periodically retry relay clients, whose port may be open by now."""
        self.turn.timers.after(self.turn.jitter(_BACK_FIRST), self._look)
        for peer, back in list(self._backs.items()):
            link = self.overlay.active.get(peer)
            if link is None:
                # The neighbour switched to another link, which did not come up.
                self._forget(peer)
            elif back.address is None or self.overlay.is_guest(link):
                self._dial_back(link, back)

    def _dial_back(self, link: Link, back: _Back) -> None:
        """Test whether a neighbour is dialable, unless that is known. A dial from behind the same NAT would prove
        nothing.
        """
        entry, where = self.membership.entries.get(link.peer), self.membership.where
        record = link.record if entry is None else entry.record
        is_known = link.peer in where.tried or not link.host or is_this_machine(link.host)
        if record is None or is_known or self.membership.standing.is_hidden:
            return
        host = record.ip_addr
        if is_address(host) and not is_public(host) and is_public(link.host):
            host = link.host  # Its router may forward the port.
        address = host, record.port
        is_due = back.due <= self.turn.now or back.address not in (None, address)
        if is_due and self.links.dials.may(address):
            back.address, back.due = address, self.turn.now + back.pause
            back.pause = min(2 * back.pause, self.turn.config.back_interval)
            self.links.dial(Purpose.BACK, address, link.peer)

    def back_failed(self, attempt: Attempt, reason: Reason) -> None:
        """Mark a neighbour whose dial-back failed as a relay client, and notify it. This raises no suspicion."""
        link = self.overlay.active.get(attempt.peer)
        is_ours = reason in NOT_TRIED or self.turn.health.stood_still_since(attempt.began)
        if link is None or is_ours or self.overlay.is_guest(link):
            return
        self.membership.where.not_found(link.peer)
        self.links.send(link, NotReached())
