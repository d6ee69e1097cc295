"""Indexes live peers by address and reachability, for selecting peers to dial, probe or recommend.

Peers behind NAT are indexed separately from reachable peers. They are never selected as ordinary neighbours, and their
private addresses reveal nothing about their location.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from itertools import chain, zip_longest

import attrs

from twisted_p2p.core.directory.draw import DrawSet
from twisted_p2p.core.directory.presence import Presence
from twisted_p2p.core.directory.ranges import Ranges
from twisted_p2p.core.directory.reachability import Standing, door_name, standing_of
from twisted_p2p.core.groups import is_this_machine
from twisted_p2p.core.wire import Record

_BEHIND = -1
"""The placeholder for the port in the address key of a peer behind NAT."""


@attrs.define(eq=False, repr=False)
class Whereabouts:
    """The directory's live peers, excluding the local peer.

    Attributes:
        public_ip: The public address that we share with peers behind the same NAT; "" if unknown.
    """

    own: str
    rng: random.Random
    home: str = ""
    ranges: Ranges = attrs.field(factory=Ranges)
    """The reachable peers, by address range."""
    tried: Ranges = attrs.field(factory=Ranges)
    """The peers that we have dialled successfully at the address in their record."""
    hidden: Ranges = attrs.field(factory=Ranges)
    """The peers that are not publicly reachable, by the address range of their router."""
    guests: dict[str, None] = attrs.field(factory=dict)
    """The peers in `hidden` whose records name us as a relay."""
    unreached: dict[str, None] = attrs.field(factory=dict)
    """Peers that have dialled us and claim to be reachable, but that we failed to dial."""
    presence: Presence = attrs.field(factory=Presence)
    """The history of which peers were alive."""
    _living: dict[str, Record] = attrs.field(factory=dict)
    """The records of all live peers, by id."""
    _drawn: DrawSet = attrs.field(factory=DrawSet)
    """All live peers, for random selection."""
    _open: DrawSet = attrs.field(factory=DrawSet)
    """The peers in `ranges`, for random selection."""
    _places: dict[tuple[str, int], dict[str, None]] = attrs.field(factory=dict)
    """All live peers by address; see `_address_key`."""
    _by_name: dict[str, str] = attrs.field(factory=dict)
    """All live peers by the id prefix with which records name relays."""

    # --- membership

    def add(self, record: Record) -> None:
        """Add a live peer, or replace its record."""
        self.discard(record.peer)
        peer, standing = record.peer, standing_of(record.more)
        self._living[peer] = record
        self.presence.came(peer)
        self._drawn.add(peer)
        self._by_name[door_name(peer)] = peer
        self._places.setdefault(_place_of(record), {})[peer] = None
        if standing.is_hidden:
            self.tried.discard(peer)
            self.hidden.add(peer, standing.at or record.ip_addr)
            if standing.names(self.own):
                self.guests[peer] = None
        else:
            self.ranges.add(peer, record.ip_addr)
            self._open.add(peer)

    def discard(self, peer: str) -> None:
        """Remove a peer that has departed, or whose record is about to be replaced."""
        record = self._living.pop(peer, None)
        if record is None:
            return
        self.presence.went(peer)
        for peers in (self._drawn, self._open, self.ranges, self.hidden):
            peers.discard(peer)
        self.guests.pop(peer, None)
        self._by_name.pop(door_name(peer), None)
        place = _place_of(record)
        del self._places[place][peer]
        if not self._places[place]:
            del self._places[place]

    def moved(self, peer: str) -> None:
        """Forget the dial results for a peer's previous address."""
        self.tried.discard(peer)
        self.unreached.pop(peer, None)

    def not_found(self, peer: str) -> None:
        """Record that a live peer could not be dialled at its advertised address."""
        self.unreached[peer] = None

    def forgive(self, peer: str) -> None:
        """Forget that dialling the peer failed."""
        self.unreached.pop(peer, None)

    def found(self, peer: str) -> None:
        """Record that a peer was dialled successfully at its advertised address."""
        self.unreached.pop(peer, None)
        if peer in self._open:
            self.tried.add(peer, self._living[peer].ip_addr)

    @property
    def living(self) -> int:
        """The number of other live peers."""
        return len(self._living)

    @property
    def dialable(self) -> int:
        """The number of other peers that are reachable."""
        return len(self._open)

    def at(self, host: str, port: int) -> Sequence[str]:
        """Return the reachable live peers that advertise this address."""
        return tuple(self._places.get((host, port), ()))

    # --- reachability

    def can_dial(self, record: Record) -> bool:
        """Return whether the peer can be dialled. A peer behind NAT can be only if it shares our NAT."""
        standing = standing_of(record.more)
        is_mate = standing.at != "" and standing.at == self.home and not is_this_machine(record.ip_addr)
        return is_mate or not standing.is_hidden

    def mates(self) -> list[Record]:
        """Return the peers that are not publicly reachable but share our NAT."""
        mates = self._places.get((self.home, _BEHIND), ()) if self.home else ()
        return [self._living[peer] for peer in mates if self.can_dial(self._living[peer])]

    def is_hidden(self, record: Record) -> bool:
        """Return whether the peer is not publicly reachable, according to its record or our own dials."""
        return record.peer in self.unreached or standing_of(record.more).is_hidden

    def doors(self, standing: Standing) -> list[Record]:
        """Return the live relays of a peer behind NAT, excluding the local peer."""
        return [self._living[self._by_name[name]] for name in standing.doors or () if name in self._by_name]

    # --- random selection

    def anybody(self) -> Iterator[Record]:
        """Iterate lazily over all live peers in random order."""
        return (self._living[peer] for peer in self._drawn.draw(self.rng))

    def drawn(self) -> Iterator[Record]:
        """Iterate over all reachable peers in random order."""
        return (self._living[peer] for peer in self._open.draw(self.rng))

    def drawn_hidden(self) -> Iterator[Record]:
        """Iterate over peers that are not publicly reachable, taking one from each address range in turn."""
        return (self._living[peer] for peer in self.hidden.draw(self.rng))

    def drawn_by_range(self) -> Iterator[Record]:
        """Iterate over reachable peers, one from each address range in turn.

        Half of the time, the `tried` peers come first.

        Bitcoin Core's addrman selects similarly. If all peers are in one range, the order is uniformly random.
        """
        if not self.ranges.is_diverse:
            return self.drawn()
        tried = self.tried.draw(self.rng) if self.rng.random() < 0.5 else iter(())
        return (self._living[peer] for peer in chain(tried, self.ranges.draw(self.rng)))

    def mixed(self) -> Iterator[Record]:
        """Yield reachable peers for a joining peer, alternating between uniform selection and selection by range.

        To dominate the result, an attacker needs both many keys (a Sybil attack) and addresses in many ranges.
        """
        both, named = [self.drawn()], dict[str, None]()
        if self.ranges.is_diverse:
            both.insert(self.rng.randrange(2), self.drawn_by_range())
        for record in chain.from_iterable(zip_longest(*both)):
            if record is not None and record.peer not in named:
                named[record.peer] = None
                yield record

    # --- eviction

    def last(self, record: Record) -> str | None:
        """Return the peer that a full directory evicts for `record`, or None if the record is rejected instead.

        The victim is the peer with the highest id in the fullest address range, sparing peers in `tried` if possible. A
        range therefore cannot evict peers of a smaller range. The result does not depend on the order of arrival, or
        two full directories would never converge.
        """
        standing = standing_of(record.more)
        ranges, host = (self.hidden, standing.at) if standing.is_hidden else (self.ranges, "")
        ranges.add(record.peer, host or record.ip_addr)
        fullest = max((self.hidden, self.ranges), key=lambda each: each.most).fullest()
        gone = next((peer for peer in reversed(fullest) if peer not in self.tried), fullest[-1])
        ranges.discard(record.peer)
        return None if gone == record.peer else gone


def _place_of(record: Record) -> tuple[str, int]:
    """Return the address of a reachable peer, or the public address and a placeholder port for a peer behind NAT."""
    standing = standing_of(record.more)
    return (standing.at, _BEHIND) if standing.is_hidden else (record.ip_addr, record.port)
