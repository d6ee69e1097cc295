"""Decides which piece of a file to request from which peer, while several peers fetch it at the same time.

Each piece is taken from one holder only, and drawn by chance: so those that fetch together soon have different ones,
and take them from each other. From who has all, those come first that no other of them has yet; and since it takes a
while until they hear that of each other, whoever has all proposes to each another piece.
"""

from __future__ import annotations

import random

import attrs

LIES = 3
"""Pieces with a wrong hash after which a holder is rejected."""
SLOW = 5.0
"""Seconds after which a piece that has not come may be requested from one more holder."""


@attrs.define(eq=False, repr=False)
class Swarm:
    """The holders of one file, and what is still missing here. Sets of pieces are bits of an integer.

    Attributes:
        count: how many pieces there are.
        held: what we have.
        holders: what others have said that they have.
    """

    count: int
    rng: random.Random
    held: int = 0
    holders: dict[str, int] = attrs.field(factory=dict)
    _awaited: dict[int, dict[str, float]] = attrs.field(factory=dict)
    """By piece: from which holders it is awaited, and since when."""
    _under_way: int = 0
    _lies: dict[str, int] = attrs.field(factory=dict)

    @property
    def all(self) -> int:
        """The set of all pieces."""
        return (1 << self.count) - 1

    @property
    def is_done(self) -> bool:
        """Whether we have all pieces."""
        return self.held == self.all

    def is_liar(self, peer: str) -> bool:
        """Whether a holder has given too many pieces with a wrong hash."""
        return self._lies.get(peer, 0) >= LIES

    def has(self, peer: str, pieces: int) -> None:
        """Note which pieces a holder has, as it says."""
        self.holders[peer] = pieces & self.all

    def gone(self, peer: str) -> None:
        """Forget a holder. The pieces that were awaited from it can be requested from others."""
        self.holders.pop(peer, None)
        self._lies.pop(peer, None)
        for number in [number for number, asked in self._awaited.items() if peer in asked]:
            self._release(peer, number)

    def choose(self, peer: str, now: float, proposal: int | None = None) -> int | None:
        """The next piece to take from this holder; None: it has none that is needed.

        Args:
            proposal: the one that it would like to give.
        """
        wanted = self.holders.get(peer, 0) & ~self.held
        free = wanted & ~self._under_way
        if free:
            others = 0
            for other, pieces in self.holders.items():
                if other != peer and pieces != self.all:
                    others |= pieces
            fresh = free & ~others or free
            is_fresh = proposal is not None and fresh >> proposal & 1
            number = proposal if proposal is not None and is_fresh else self._draw(fresh)
        else:
            late = (
                number
                for number, asked in self._awaited.items()
                if wanted >> number & 1 and self._may(peer, asked, now)
            )
            number = next(late, -1)
            if number < 0:
                return None
        self._awaited.setdefault(number, {})[peer] = now
        self._under_way |= 1 << number
        return number

    def _may(self, peer: str, asked: dict[str, float], now: float) -> bool:
        """Whether a piece may be requested from one more holder, because those that were asked are slow."""
        return peer not in asked and now - max(asked.values()) >= SLOW

    def _draw(self, pieces: int) -> int:
        start = self.rng.randrange(pieces.bit_length())
        rest = pieces >> start << start
        return (rest & -rest).bit_length() - 1

    def came(self, peer: str, number: int, is_good: bool) -> bool:
        """Note that a piece has come from a holder. Returns whether it is right, and was missing until now."""
        self._release(peer, number)
        if not is_good:
            self._lies[peer] = self._lies.get(peer, 0) + 1
            return False
        is_new = not self.held >> number & 1
        self.held |= 1 << number
        return is_new

    def _release(self, peer: str, number: int) -> None:
        asked = self._awaited.get(number, {})
        asked.pop(peer, None)
        if not asked:
            self._awaited.pop(number, None)
            self._under_way &= ~(1 << number)


@attrs.define(eq=False, repr=False)
class Proposals:
    """Chooses the pieces that a peer with the whole file proposes to those who fetch it: each time the next one."""

    count: int
    rng: random.Random
    _last: int = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        # By chance, so that several peers with the whole file begin with different pieces.
        self._last = self.rng.randrange(self.count)

    def next(self) -> int:
        """The piece to propose now."""
        self._last = (self._last + 1) % self.count
        return self._last
