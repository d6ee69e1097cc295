"""Pipelines piece requests to one holder, and adapts their number to the holder's speed."""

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
"""The initial and maximum number of concurrent piece requests to one holder."""
AHEAD = 2**25
"""The maximum bytes requested from one holder at a time, since they are buffered in memory. Two pieces are always
allowed.
"""
QUICK, SLOW = 0.1, 1.0
"""A piece that takes less than the first time, in seconds, adds a lane; one that takes more than the second removes a
lane. The RTT is subtracted first.
"""
NEWS = 0.5
"""Seconds between requests for the piece bitmap of an incomplete holder. Large files have larger bitmaps, and so a
longer interval.
"""
NEWS_PIECES = 2**14
"""The number of pieces that adds one second to `BITMAP_REFRESH_INTERVAL`."""
IDLE = 0.1
"""Seconds between checks for whether a holder has a piece that is still missing."""


class PartReader(Protocol):
    """Reads parts of one file from one holder."""

    @property
    def proposal(self) -> int | None:
        """The piece that the holder suggests requesting next."""

    async def get(self, part: int | str, length: int) -> Bytes:
        """Return a part of `length` bytes. Raises SourceError."""

    def close(self) -> None:
        """Release the connection to the holder."""


class Target(Offer, Protocol):
    """The destination for the pieces of a fetched file."""

    def write(self, number: int, data: bytes | bytearray) -> None:
        """Store a verified piece. May block on disk I/O. Raises FileError."""


Keep = Callable[[Target, int, Bytes], Deferred[bool]]
"""Stores a piece if its hash is correct. The Deferred fires with whether it is, or fails with FileError."""


@attrs.define(eq=False, repr=False)
class Taking:
    """Downloads pieces from one holder until the file is complete or the holder has sent too many corrupt pieces.

    Attributes:
        store_piece: Verifies and writes a piece.
        on_piece: Called with the number of each new piece.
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
    """The number of running lanes. Each lane requests pieces sequentially, and the lanes run concurrently."""
    _asked: float = 0.0
    """The time of the last request for the holder's piece bitmap."""
    _trip: float = math.inf
    """The fastest response time so far, in seconds, as an estimate of the RTT."""
    _ended: Deferred[None] = attrs.field(factory=Deferred)
    _is_closed: bool = False

    async def run(self) -> None:
        """Download pieces until none is missing.

        Raises:
            SourceError: The holder failed.
            FileError: A piece could not be stored.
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
        """Request pieces sequentially. While the holder has no missing piece, only one lane remains to poll it."""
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
