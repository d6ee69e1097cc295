"""Requests pieces from one peer that has a file, as many at a time as keep it busy."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Protocol

import attrs
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_p2p.core.files.manifest import bits_from_bytes
from twisted_p2p.core.files.swarm import LIES, Swarm
from twisted_p2p.net.pieceformat import Bytes
from twisted_p2p.nodes.files.serving import HELD
from twisted_p2p.nodes.files.waiting import pause
from twisted_p2p.nodes.pull.failures import BadReply
from twisted_p2p.store.offers import Offer

LANES, LANES_MAX = 2, 64
"""Pieces that one holder is asked for at a time, at first and at most."""
AHEAD = 2**25
"""Bytes that one holder is asked for at a time at most, unless two pieces have more: they wait in memory."""
QUICK, SLOW = 0.1, 1.0
"""Seconds for one piece below which the holder is asked for more at a time, and above which for fewer. Those that any
answer needs there and back do not count."""
NEWS = 0.5
"""Seconds after which a holder without all pieces is asked again which ones it has. It is longer for long files, whose
answers are longer."""
NEWS_PIECES = 2**14
"""Pieces of a file that add one second to `NEWS`."""
IDLE = 0.1
"""Seconds until it is checked again whether a holder has a piece that is missing here."""


class PartReader(Protocol):
    """Gets parts of one file from one holder."""

    @property
    def proposal(self) -> int | None:
        """The piece that the holder proposes to give next."""

    async def get(self, part: int | str, length: int) -> Bytes:
        """Get a part that has so many bytes. Raises SourceError."""

    def close(self) -> None:
        """End the connection to the holder."""


class Target(Offer, Protocol):
    """Where the pieces of a fetched file are stored."""

    def write(self, number: int, data: bytes | bytearray) -> None:
        """Store a piece whose hash was checked. Raises FileError. This may wait for a disk."""


Keep = Callable[[Target, int, Bytes], Deferred[bool]]
"""Stores a piece if its hash is right, and gives whether it is. Raises FileError, by the Deferred."""


@attrs.define(eq=False, repr=False)
class Taking:
    """Takes pieces from one holder, until all are there, or it has lied too often.

    Attributes:
        keep: checks and writes a piece.
        on_piece: called with the number of each new piece.
    """

    clock: Any
    peer: str
    source: PartReader
    swarm: Swarm
    target: Target
    keep: Keep
    on_piece: Callable[[int], object]
    _lanes: dict[int, Deferred[None]] = attrs.field(factory=dict)
    _numbers: int = 0
    _busy: int = 0
    """How many lanes run. A lane takes one piece after the other; several run at the same time."""
    _asked: float = 0.0
    """When the holder was last asked which pieces it has."""
    _trip: float = math.inf
    """Seconds of the quickest answer: about as many as any question and its answer need on their way."""
    _ended: Deferred[None] = attrs.field(factory=Deferred)
    _is_closed: bool = False

    async def run(self) -> None:
        """Take pieces until none is missing.

        Raises:
            SourceError: the holder has failed.
            FileError: a piece can't be stored.
        """
        if self.peer not in self.swarm.holders:
            await self._ask_held()
        try:
            self._begin()
            await self._ended
        finally:
            self._is_closed = True
            for lane in [*self._lanes.values()]:
                lane.cancel()

    def _begin(self) -> None:
        """Start one more lane."""
        number = self._numbers
        self._numbers += 1
        self._busy += 1
        lane = self._lanes[number] = Deferred.fromCoroutine(self._lane())
        lane.addBoth(self._left, number)

    def _left(self, result: Failure | None, number: int) -> None:
        del self._lanes[number]
        self._busy -= 1
        if self._is_closed or self._ended.called:
            return
        if isinstance(result, Failure):
            self._ended.errback(result)
        elif self.swarm.is_done:
            self._ended.callback(None)

    async def _ask_held(self) -> None:
        count = self.swarm.count
        began = self._asked = self.clock.seconds()
        self.swarm.has(self.peer, bits_from_bytes(await self.source.get(HELD, -(-count // 8)), count))
        self._trip = min(self._trip, self.clock.seconds() - began)

    async def _lane(self) -> None:
        """Take one piece after the other. While the holder has none that is missing here, one lane waits for news."""
        swarm, manifest = self.swarm, self.target.manifest
        most = min(LANES_MAX, max(LANES, AHEAD // manifest.piece))
        news = NEWS + swarm.count / NEWS_PIECES
        while not (swarm.is_done or self._is_closed):
            began = self.clock.seconds()
            if began - self._asked >= news and swarm.holders[self.peer] != swarm.all:
                await self._ask_held()
            number = swarm.choose(self.peer, began, self.source.proposal)
            if number is None and self._busy > 1:
                return
            if number is None:
                await pause(self.clock, IDLE)
                continue
            if self._busy < LANES:
                self._begin()
            data = await self.source.get(number, manifest.extent(number)[1])
            took = self.clock.seconds() - began
            self._trip = min(self._trip, took)
            took -= self._trip
            if swarm.came(self.peer, number, await self.keep(self.target, number, data)):
                self.on_piece(number)
            if swarm.is_liar(self.peer):
                raise BadReply(f"{LIES} of its pieces had a wrong hash")
            if swarm.is_done:
                return
            if took < QUICK and self._busy < most:
                self._begin()
            elif took > SLOW and self._busy > LANES:
                return
