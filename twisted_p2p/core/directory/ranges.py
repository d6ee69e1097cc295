"""Groups peers by address range, so that no range gets more than its share (Sybil resistance).

Keys are free and addresses within one range are cheap, but addresses in many ranges are expensive. Bitcoin Core's
addrman therefore buckets addresses by group, at positions derived from a secret key. This module has no positions that
could be guessed. Local choices use the peer's own randomness. Choices on which all peers must agree, such as which
peers stay in a full directory, follow from the ids.
"""

from __future__ import annotations

import random
from bisect import bisect_left, insort
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import chain

import attrs

from twisted_p2p.core.directory.draw import DrawSet
from twisted_p2p.core.groups import NEAR, WIDE, group_of, is_address

Range = tuple[str, str]
"""The wide and the narrow address group of a host."""


@lru_cache(maxsize=4096)
def range_of(host: str) -> Range:
    """Return the host's groups. All names share one range, because an attacker can create any number of names."""
    return (group_of(host, WIDE), group_of(host, NEAR)) if is_address(host) else ("", "")


@attrs.define(eq=False, repr=False)
class Ladder:
    """Address ranges sorted by their number of peers, for finding the largest in constant time."""

    _rungs: list[tuple[int, str]] = attrs.field(factory=list)

    def move(self, name: str, before: int, after: int) -> None:
        """Change the size of a range. A size of 0 means that the range is absent."""
        if before:
            del self._rungs[bisect_left(self._rungs, (before, name))]
        if after:
            insort(self._rungs, (after, name))

    @property
    def top(self) -> tuple[int, str]:
        """The size and name of the largest range. The highest name breaks ties."""
        return self._rungs[-1]


@attrs.define(eq=False, repr=False)
class _Wide:
    """The peers of one wide group, by narrow group and sorted by id."""

    size: int = 0
    near: dict[str, list[str]] = attrs.field(factory=dict)
    ladder: Ladder = attrs.field(factory=Ladder)


@attrs.define(eq=False, repr=False)
class Ranges:
    """A set of peers indexed by address range. Only operations that list peers scan the whole set."""

    _wides: dict[str, _Wide] = attrs.field(factory=dict)
    """The wide groups by name. Empty wide and narrow groups are removed."""
    _names: DrawSet = attrs.field(factory=DrawSet)
    """The keys of `_wides`, for random selection."""
    _ladder: Ladder = attrs.field(factory=Ladder)
    _where: dict[str, Range] = attrs.field(factory=dict)

    def add(self, peer: str, host: str) -> None:
        """Add a peer at `host`, replacing its previous location."""
        self.discard(peer)
        name, near = self._where[peer] = range_of(host)
        wide = self._wides.setdefault(name, _Wide())
        self._names.add(name)
        inside = wide.near.setdefault(near, [])
        insort(inside, peer)
        self._resize(name, near, 1)

    def discard(self, peer: str) -> None:
        if peer not in self._where:
            return
        name, near = self._where.pop(peer)
        wide = self._wides[name]
        inside = wide.near[near]
        del inside[bisect_left(inside, peer)]
        self._resize(name, near, -1)
        if not inside:
            del wide.near[near]
        if not wide.size:
            del self._wides[name]
            self._names.discard(name)

    def _resize(self, name: str, near: str, by: int) -> None:
        wide = self._wides[name]
        size = len(wide.near[near])
        wide.ladder.move(near, size - by, size)
        wide.size += by
        self._ladder.move(name, wide.size - by, wide.size)

    @property
    def most(self) -> int:
        """The number of peers in the largest wide group."""
        return self._ladder.top[0] if self._wides else 0

    @property
    def is_diverse(self) -> bool:
        """Whether the peers span more than one range."""
        return len(self._wides) > 1 or any(len(wide.near) > 1 for wide in self._wides.values())

    def draw(self, rng: random.Random) -> Iterator[str]:
        """Yield a random peer of each wide group, then of each narrow group, with the groups in random order.

        Do not modify the set while iterating.
        """
        for name in self._names.draw(rng):
            yield rng.choice(rng.choice(list(self._wides[name].near.values())))
        nears = [inside for wide in self._wides.values() for inside in wide.near.values()]
        for inside in rng.sample(nears, len(nears)):
            yield rng.choice(inside)

    def beside(self, host: str) -> int:
        """Return the number of peers in the host's wide group."""
        wide = self._wides.get(range_of(host)[0])
        return 0 if wide is None else wide.size

    def fullest(self) -> Sequence[str]:
        """Return the peers of the largest narrow group within the largest wide group, sorted by id.

        All peers break ties between groups in the same way.
        """
        wide = self._wides[self._ladder.top[1]]
        return wide.near[wide.ladder.top[1]]

    def crowd(self, most: int) -> list[str]:
        """Return the peers of a narrow group, or else a wide group, larger than `limit`; [] if there is none."""
        if not self._wides or self._ladder.top[0] <= most:
            return []
        wide, fullest = self._wides[self._ladder.top[1]], self.fullest()
        return list(fullest if len(fullest) > most else chain.from_iterable(wide.near.values()))

    def __contains__(self, peer: str) -> bool:
        return peer in self._where

    def __len__(self) -> int:
        return len(self._where)
