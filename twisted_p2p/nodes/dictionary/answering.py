"""Serves other peers' requests for one dictionary, with concurrency and rate limits."""

from __future__ import annotations

import base64
from typing import Any

import attrs

from twisted_p2p.core.buckets import Bucket
from twisted_p2p.errors import AskError
from twisted_p2p.nodes.dictionary.entries import PARTS
from twisted_p2p.nodes.dictionary.pages import PAGE_MAX, Packer, unpack
from twisted_p2p.nodes.dictionary.replica import Replica
from twisted_p2p.nodes.direct import Direct
from twisted_p2p.nodes.files.waiting import pause
from twisted_p2p.nodes.wireerrors import DICTIONARY_BUSY, DICTIONARY_FULL

AT_ONCE = 8
"""The number of peers that are served concurrently. Each may have one open request."""
BURST, RATE = 8_000_000, 8_000_000
"""The token bucket for pages: its burst in bytes, and its rate in bytes/s. This rate takes a third of a CPU core."""
_SMALL, _PAGE_MIN, _PAGE = 10_000, 65_536, 180_000
"""Costs in bytes: of a request for hashes, and the minimum and maximum of a request for a page."""
_WRONG = "Invalid dictionary request."


@attrs.define(eq=False, repr=False)
class Answering:
    """The server side of the dictionary protocol, for one replica.

    Attributes:
        is_complete: whether the replica includes everything that the other members had in the latest round.
    """

    replica: Replica
    is_complete: bool = False
    _asking: set[str] = attrs.field(factory=set)
    _work: Bucket = attrs.field(factory=lambda: Bucket(BURST, RATE))

    @property
    def _is_complete_holder(self) -> bool:
        return self.is_complete and not self.replica.is_full

    async def answer(self, direct: Direct) -> Any:
        """Return the response to a request. Raises AskError."""
        question, peer = direct.message, direct.origin
        if self.replica.is_unread:
            raise AskError(DICTIONARY_BUSY)  # the requester would mistake the entries in memory for the whole replica
        if question == "who":
            await self._take_turn(_SMALL)
            return [self._is_complete_holder, self.replica.entries.root()]
        if peer in self._asking or len(self._asking) >= AT_ONCE:
            raise AskError(DICTIONARY_BUSY)
        self._asking.add(peer)
        try:
            return await self._answer(question)
        finally:
            self._asking.discard(peer)

    async def _answer(self, question: Any) -> Any:
        entries = self.replica.entries
        match question:
            case ["sums", str(root), *more]:
                await self._take_turn(_SMALL)
                sums = "" if root == entries.root() else base64.b64encode(entries.sums()).decode()
                # Releases up to 1.1.0 send no third field, and reject a reply that has one.
                return [self._is_complete_holder, sums, True] if more else [self._is_complete_holder, sums]
            case ["give", [*parts], str(after), *more] if _are_parts(parts):
                limit = min(more[0], PAGE_MAX) if more and type(more[0]) is int else PAGE_MAX
                await self._take_turn(max(limit, _PAGE_MIN))
                return self._page(parts, after, limit)
            case ["take", page, *_]:
                await self._take_turn(2 * _PAGE)
                if self.replica.is_full:
                    raise AskError(DICTIONARY_FULL)
                try:
                    self.replica.learn(unpack(page))
                except ValueError:
                    raise AskError("Invalid dictionary page.") from None
                return None
        raise AskError(_WRONG)

    async def _take_turn(self, size: int) -> None:
        """Wait until the rate limit allows `size` bytes. Raises NotRunning if the replica is closed meanwhile."""
        clock = self.replica.clock
        wait = self._work.spend(size, clock.seconds())
        if wait:
            await pause(clock, wait)
        self.replica.check_open()

    def _page(self, parts: list[int], after: str, limit: int) -> list[Any]:
        """Return a page, the number of parts that it completes, and its last key in the next part."""
        page = Packer(limit)
        for done, number in enumerate(parts):
            part = self.replica.entries.parts[number].copy()
            for key in sorted(key for key in part if key > after):
                if not page.add(key, part[key]):
                    return [page.pack(), done, after]
                after = key
            after = ""
        return [page.pack(), len(parts), ""]


def _are_parts(parts: list[Any]) -> bool:
    """Return whether `parts` are valid part numbers in strictly ascending order."""
    return (
        all(type(part) is int and 0 <= part < PARTS for part in parts)
        and len(parts) <= PARTS
        and parts == sorted({*parts})
    )
