"""Finds out whether others can connect to this peer, and publishes through whom it takes part if they can't.

The model is libp2p's AutoNAT: a neighbour that we have dialled dials us back. Differs: one neighbour's word is enough
to hide, since any connection from outside ends that; and nobody relays for anybody in particular.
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
"""Seconds after which a change of our doors is told: most come several at a time."""
_RENEW_PAUSE = 3.0
"""Seconds between two new records about our doors. Each record is sent to everybody."""
_IN_VAIN = 8
"""How many neighbours that could not dial us are named to our user."""
_PATIENCE = 5.0
"""Seconds for which we are hidden before our user hears of it: a busy door may have dialled in vain."""
_BACK_FIRST = 5.0
"""Seconds until a guest is dialled back once more; each time twice as long, up to `back_interval`."""


@attrs.define(eq=False, repr=False)
class _Back:
    """When a neighbour is to be dialled back, where that was last, and how long the pause is."""

    due: float
    pause: float = _BACK_FIRST
    address: Address | None = None


@attrs.define(eq=False, repr=False)
class Reach:
    """Finds out whether we can be dialled, and tells our neighbours whether they can."""

    turn: Turn
    membership: Membership
    links: Links
    overlay: Overlay
    on_hidden: Callable[[], None]
    """Called when it turns out that nobody can dial us, and at the start if that is known from the last life."""
    in_vain: dict[str, None] = attrs.field(factory=dict)
    """Some of the neighbours that could not dial us, since the last time that somebody could."""
    _inner: Address = ("", 0)
    """The address at which we listen, as our user has given it."""
    _outer: Address | None = None
    """The public address at which our router lets others connect to us, as the router says."""
    _seen: str = ""
    """Our public address, as the peers see it that we have dialled."""
    _met_public: bool = False
    _met_others: bool = False
    """`_met_public`: we have reached a peer in the Internet. `_met_others`: in any other address range than our own."""
    _from_outside: float = -inf
    """When somebody last connected to us from outside of our own network."""
    _backs: dict[str, _Back] = attrs.field(factory=dict)
    """When to dial back each neighbour that has dialled us."""
    _renewal: Timer | None = None
    _renewed: float = -inf
    _is_told: bool = False
    """Whether our user has been told that nobody outside can connect to us."""

    def start(self, address: Address) -> None:
        """Look after our guests from now on."""
        self._inner = address
        if self.membership.standing.is_hidden:
            self._tell_soon()
            self.on_hidden()
        self._look()

    # --- whether we can be dialled

    def dialled(self, host: str) -> None:
        """A dial of ours has got through to this host. A peer on a private network that finds the Internet is at home.

        We know that before we say anything, so nobody takes us for a peer that can be dialled.
        """
        own = self.membership.own.ip_addr
        self._met_others |= is_address(host) and is_address(own) and range_of(host)[0] != range_of(own)[0]
        self._met_public |= is_public(host)
        if is_public(host) and is_address(own) and not is_public(own):
            self._hide()

    def opened(self, link: Link) -> None:
        """A link is open: it may come from outside, or tell from where we are seen."""
        if link.purpose is not Purpose.INBOUND:
            self._seen = link.seen if is_public(link.seen) else self._seen
            if link.purpose is Purpose.BACK:
                self.links.hang_up(link, Reason.DONE)
        elif self._is_from_outside(link):
            self._from_outside = self.turn.now
            if self.membership.standing.is_hidden:
                self._show(link)

    def on_not_reached(self, link: Link, frame: NotReached) -> None:
        """A neighbour that we have dialled could not dial us back. What counts more is that somebody else could."""
        is_asked = link.is_neighbour and link.purpose is not Purpose.INBOUND
        if is_asked and self.turn.now - self._from_outside > self.turn.config.outside_keep:
            if len(self.in_vain) < _IN_VAIN:
                self.in_vain[link.peer] = None
            self._hide()

    def mapped(self, address: Address | None) -> None:
        """Our router says that it lets others in at this address, or no more; whether that is so they will find out."""
        self._outer = address
        if self.membership.standing.is_hidden:
            self._say_hidden()
        elif address is None and self.membership.own.ip_addr != self._inner[0]:
            self._hide()

    def moved(self, address: Address) -> None:
        """This machine has another address, since it is in another network: what we knew of the old one is void."""
        self._inner = address
        self._seen, self._met_public, self._met_others, self._from_outside = "", False, False, -inf
        self.links.hints.own.clear()
        if self.membership.standing.is_hidden:
            self._say_hidden()
        else:
            self.membership.stand(OPEN, address)

    def _is_from_outside(self, link: Link) -> bool:
        """Whether the peer that has dialled us is where others are, and not at home with us.

        Where a router puts its own address in the place of theirs, it tells that we have dialled them outside.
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
        """Somebody outside has got through to us, at the address that is known for it, or at that of our router."""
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
        """Tell our user once we take part, and are still hidden."""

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

    # --- through whom we take part

    def neighbour_up(self, link: Link) -> None:
        """A link to a neighbour is up: be its guest, or find out whether it is ours."""
        if link.purpose is Purpose.INBOUND:
            # On a LAN all can be dialled, as a rule, and many neighbours of a newcomer stay for a moment only.
            is_urgent = is_public(link.host) or self.overlay.is_guest(link)
            back = self._backs[link.peer] = _Back(self.turn.now + (0.0 if is_urgent else _BACK_FIRST))
            self._dial_back(link, back)
        self._renew_soon()

    def neighbour_down(self, link: Link) -> None:
        """A neighbour is gone: we have one door or guest less."""
        self._forget(link.peer)
        self._renew_soon()

    def _forget(self, peer: str) -> None:
        self._backs.pop(peer, None)
        if peer not in self.membership.entries:
            self.membership.where.forgive(peer)

    def renew(self) -> None:
        """Say through whom we take part now, if our record says something else."""
        self._renewal = None
        if self.membership.standing.is_hidden and self._is_outdated():
            self._renewed = self.turn.now
            self._say_hidden()

    def _renew_soon(self) -> None:
        if self._renewal is None and self.membership.standing.is_hidden and self._is_outdated():
            delay = max(_RENEW, self._renewed + _RENEW_PAUSE - self.turn.now)
            self._renewal = self.turn.timers.after(delay, self.renew)

    def _doors(self) -> list[str]:
        """Neighbours that others can dial, or, if there are none, those at home with us; those that we name first."""
        links = self.overlay.view or self.overlay.guests
        return sorted((link.peer for link in links), key=lambda peer: not self.membership.standing.names(peer))

    def _is_outdated(self) -> bool:
        """Whether our record is out of date and others should know. Without any link nobody would hear of it."""
        standing, doors = self.membership.standing, [door_name(peer) for peer in self._doors()]
        named = standing.doors or ()
        is_gone = any(name not in doors for name in named)
        return bool(doors) and (is_gone or len(named) < min(DOORS, len(doors)) or standing.at != self._seen)

    def _say_hidden(self) -> None:
        self.membership.stand(hidden(self._doors(), self._seen), self._outer or self._inner)

    # --- whether others can be dialled

    def _look(self) -> None:
        """Dial back neighbours not tried yet, and guests now and then: a port may have been opened for them."""
        self.turn.timers.after(self.turn.jitter(_BACK_FIRST), self._look)
        for peer, back in list(self._backs.items()):
            link = self.overlay.active.get(peer)
            if link is None:
                # The neighbour has moved to another link with us, which has not come up.
                self._forget(peer)
            elif back.address is None or self.overlay.is_guest(link):
                self._dial_back(link, back)

    def _dial_back(self, link: Link, back: _Back) -> None:
        """Find out whether others can dial a neighbour, unless we know. A dial from its own home would tell nothing."""
        entry, where = self.membership.entries.get(link.peer), self.membership.where
        record = link.record if entry is None else entry.record
        is_known = link.peer in where.tried or not link.host or is_this_machine(link.host)
        if record is None or is_known or self.membership.standing.is_hidden:
            return
        host = record.ip_addr
        if is_address(host) and not is_public(host) and is_public(link.host):
            host = link.host  # its router may have a port open for it
        address = host, record.port
        is_due = back.due <= self.turn.now or back.address not in (None, address)
        if is_due and self.links.dials.may(address):
            back.address, back.due = address, self.turn.now + back.pause
            back.pause = min(2 * back.pause, self.turn.config.back_interval)
            self.links.dial(Purpose.BACK, address, link.peer)

    def back_failed(self, attempt: Attempt, reason: Reason) -> None:
        """A neighbour could not be dialled back: it is our guest, and is told so. That is no fault of its."""
        link = self.overlay.active.get(attempt.peer)
        is_ours = reason in NOT_TRIED or self.turn.health.stood_still_since(attempt.began)
        if link is None or is_ours or self.overlay.is_guest(link):
            return
        self.membership.where.not_found(link.peer)
        self.links.send(link, NotReached())
