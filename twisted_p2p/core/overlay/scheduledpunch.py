"""Homes that have lost all doors find each other again, though nobody can tell them anything.

All dial at the same moments, by the clock. Whom each one dials then, and from which port to which, follows from the
ids of the two and the time, so the other one knows it, too. It needs routers that let a connection out from the port
that it has at home, as most of them do, and clocks that are not further apart than a dial takes to be given up.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

import attrs

from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.reachability import PUNCHES, level_of, standing_of
from twisted_p2p.core.links.link import Purpose
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.overlay.directlinks import TARGET, BetweenHomes
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Record

SLOT = 20
"""Seconds between two such moments."""
FEW, MOST = 4, 12
"""Peers that each one dials then on average where there are many, and at most."""
_FIRST_PORT, _PORTS = 16_384, 16_384
"""Below those from which systems dial by themselves."""

_WORD, _FACTOR = 2**64, 0x9E3779B97F4A7C15
"""Fibonacci hashing: it takes a tenth of the time of a better hash, and there may be 20,000 peers to choose from."""


def dates(own: str, others: Iterable[str], slot: int, everyone: int) -> list[str]:
    """Whom of these a peer dials in a slot: each of them that is there chooses this peer, too.

    Two peers belong together in a slot if the first bits of a hash of both ids and the slot are 0. Where one of the two
    knows of more peers than the other it looks at more bits, and whoever it chooses has fewer to agree on.

    Args:
        everyone: how many peers there are to choose from, whether they are wanted now or not.
    """
    bits = max(0, (everyone // FEW).bit_length() - 1)
    said = int.from_bytes(hashlib.sha256(f"p2p slot {slot}".encode()).digest()[:8], "big") ^ int(own[:16], 16)
    hashes = {peer: (said ^ int(peer[:16], 16)) * _FACTOR % _WORD for peer in others}
    chosen = [peer for peer, value in hashes.items() if value < _WORD >> bits]
    return sorted(chosen, key=hashes.__getitem__)[:MOST]


def port_of(network: str, one: str, other: str, slot: int) -> int:
    """The port from which each of the two dials the other one in a slot, and to which."""
    text = f"p2p date\n{network}\n{min(one, other)}\n{max(one, other)}\n{slot}"
    return _FIRST_PORT + int.from_bytes(hashlib.sha256(text.encode()).digest()[:4], "big") % _PORTS


@attrs.define(eq=False, repr=False)
class Appointments:
    """Keeps such dates while this peer is at home and has no door, and has no timer else."""

    turn: Turn
    membership: Membership
    links: Links
    between_homes: BetweenHomes
    _timer: Timer | None = None

    def begin(self) -> None:
        """Nobody can dial us, or we have lost a neighbour: keep dates from now on, if we have no door."""
        if self._timer is None and self._is_needed:
            self._timer = self.turn.timers.after(SLOT - self.turn.date % SLOT, self._keep)

    @property
    def _is_needed(self) -> bool:
        overlay, is_hidden = self.between_homes.overlay, self.membership.standing.is_hidden
        return self.between_homes.punching.is_able and is_hidden and not (overlay.leaving or overlay.view)

    def _keep(self) -> None:
        """Dial those whom we miss, and others as long as we have few direct links."""
        self._timer = None
        if not self._is_needed:
            return
        self.begin()
        own, slot = self.membership.own.peer, round(self.turn.date / SLOT)
        gone = {record.peer: record for record in self.membership.departed()}
        there = {record.peer: record for record in self.membership.where.drawn_hidden()}
        wanted = gone | there if self.between_homes.direct < TARGET else gone
        active = self.between_homes.overlay.active
        others = [peer for peer in wanted if peer not in active]
        for peer in dates(own, others, slot, len(gone) + len(there)):
            port = port_of(self.membership.network, own, peer, slot)
            address = standing_of(wanted[peer].more).at, port
            if self._is_elsewhere(wanted[peer]) and self.links.dials.may(address):
                purpose = Purpose.NEIGHBOUR if own < peer else Purpose.INBOUND
                self.links.dial_at_once(purpose, address, peer, port)

    def _is_elsewhere(self, record: Record) -> bool:
        """Whether a peer is in another home, of which we know the address, and keeps dates."""
        at = standing_of(record.more).at
        is_able = level_of(record.more) >= PUNCHES and self.links.may_connect(record)
        return is_able and at not in ("", self.membership.where.home)
