"""Which peers are alive, and where. Peers to connect to, to probe or to name to others are drawn from here.

Most peers can be dialled. Those that can't, since they are at home behind a router, count apart: they are nobody's
choice of a neighbour, and their private addresses say nothing of where in the world they are.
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
"""Stands for the port in the place of a peer behind a router."""


@attrs.define(eq=False, repr=False)
class Whereabouts:
    """The living others of a directory, by their records.

    Attributes:
        home: the public address that we share with whoever is behind the same router; "" if we know none.
    """

    own: str
    rng: random.Random
    home: str = ""
    ranges: Ranges = attrs.field(factory=Ranges)
    """The peers that can be dialled, by address range."""
    tried: Ranges = attrs.field(factory=Ranges)
    """The peers that a dial of ours has found at the address in their record."""
    hidden: Ranges = attrs.field(factory=Ranges)
    """The peers behind routers, which nobody outside can dial, by the address range of the router."""
    guests: dict[str, None] = attrs.field(factory=dict)
    """The peers in `hidden` that take part through us: their records name us as a door."""
    unreached: dict[str, None] = attrs.field(factory=dict)
    """Peers that have dialled us, and that we could not dial, though their records say that one can."""
    presence: Presence = attrs.field(factory=Presence)
    """Which peers were alive at which time."""
    _living: dict[str, Record] = attrs.field(factory=dict)
    """The records of all living others, by id."""
    _drawn: DrawSet = attrs.field(factory=DrawSet)
    """All living others, to draw from."""
    _open: DrawSet = attrs.field(factory=DrawSet)
    """The peers in `ranges`, to draw from."""
    _places: dict[tuple[str, int], dict[str, None]] = attrs.field(factory=dict)
    """All living others by where they are: see `_place_of`."""
    _by_name: dict[str, str] = attrs.field(factory=dict)
    """All living others, by how a record names a door."""

    # --- who is there

    def add(self, record: Record) -> None:
        """A peer is alive, at the address in its record."""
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
        """A peer is not alive any more, or its record is about to be replaced."""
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
        """A peer has moved: forget whether we could dial it at its old address."""
        self.tried.discard(peer)
        self.unreached.pop(peer, None)

    def not_found(self, peer: str) -> None:
        """A dial of ours has not found this peer where it is said to be, though it is alive."""
        self.unreached[peer] = None

    def forgive(self, peer: str) -> None:
        """Forget that we could not dial this peer."""
        self.unreached.pop(peer, None)

    def found(self, peer: str) -> None:
        """A dial of ours has found this peer where it is said to be."""
        self.unreached.pop(peer, None)
        if peer in self._open:
            self.tried.add(peer, self._living[peer].ip_addr)

    @property
    def living(self) -> int:
        """How many others are alive."""
        return len(self._living)

    @property
    def dialable(self) -> int:
        """How many others can be dialled."""
        return len(self._open)

    def at(self, host: str, port: int) -> Sequence[str]:
        """The others that can be dialled, and are said to be alive at this address."""
        return tuple(self._places.get((host, port), ()))

    # --- who can be dialled

    def can_dial(self, record: Record) -> bool:
        """Whether a peer is to be dialled at all; peers at home only if they are behind our own router."""
        standing = standing_of(record.more)
        is_mate = standing.at != "" and standing.at == self.home and not is_this_machine(record.ip_addr)
        return is_mate or not standing.is_hidden

    def mates(self) -> list[Record]:
        """Peers behind our own router that nobody outside can dial."""
        mates = self._places.get((self.home, _BEHIND), ()) if self.home else ()
        return [self._living[peer] for peer in mates if self.can_dial(self._living[peer])]

    def is_hidden(self, record: Record) -> bool:
        """Whether nobody outside can dial this peer, as it says itself, or as we have found."""
        return record.peer in self.unreached or standing_of(record.more).is_hidden

    def doors(self, standing: Standing) -> list[Record]:
        """The living neighbours through which a hidden peer takes part, ourselves left out."""
        return [self._living[self._by_name[name]] for name in standing.doors or () if name in self._by_name]

    # --- drawing

    def anybody(self) -> Iterator[Record]:
        """All others in random order, computed as far as asked for."""
        return (self._living[peer] for peer in self._drawn.draw(self.rng))

    def drawn(self) -> Iterator[Record]:
        """All others that can be dialled, in random order."""
        return (self._living[peer] for peer in self._open.draw(self.rng))

    def drawn_hidden(self) -> Iterator[Record]:
        """Peers that nobody outside can dial, from one address range after another."""
        return (self._living[peer] for peer in self.hidden.draw(self.rng))

    def drawn_by_range(self) -> Iterator[Record]:
        """Peers that can be dialled, of one address range after another; every other time the `tried` ones come first.

        Bitcoin Core's addrman chooses likewise. Where all peers are in one range they come in random order.
        """
        if not self.ranges.is_diverse:
            return self.drawn()
        tried = self.tried.draw(self.rng) if self.rng.random() < 0.5 else iter(())
        return (self._living[peer] for peer in chain(tried, self.ranges.draw(self.rng)))

    def mixed(self) -> Iterator[Record]:
        """Peers that can be dialled, for a newcomer: half of them at random, and half from one range after another.

        So an attacker that wants to be most of them needs many keys as well as addresses in many ranges.
        """
        both, named = [self.drawn()], dict[str, None]()
        if self.ranges.is_diverse:
            both.insert(self.rng.randrange(2), self.drawn_by_range())
        for record in chain.from_iterable(zip_longest(*both)):
            if record is not None and record.peer not in named:
                named[record.peer] = None
                yield record

    # --- who gives way

    def last(self, record: Record) -> str | None:
        """Which peer a full directory forgets to make room for the one of this record; None: it does not take this one.

        It is the peer with the highest id in the fullest address range, where those in `tried` come last. So no range
        can drive out peers of a range that has fewer. And which peers stay does not depend on the order in which they
        came: else the full directories of two peers would never be equal.
        """
        standing = standing_of(record.more)
        ranges, host = (self.hidden, standing.at) if standing.is_hidden else (self.ranges, "")
        ranges.add(record.peer, host or record.ip_addr)
        fullest = max((self.hidden, self.ranges), key=lambda each: each.most).fullest()
        gone = next((peer for peer in reversed(fullest) if peer not in self.tried), fullest[-1])
        ranges.discard(record.peer)
        return None if gone == record.peer else gone


def _place_of(record: Record) -> tuple[str, int]:
    """The address of a peer that can be dialled; of any other one the public address of its router, and no port."""
    standing = standing_of(record.more)
    return (standing.at, _BEHIND) if standing.is_hidden else (record.ip_addr, record.port)
