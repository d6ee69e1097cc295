"""Answers the questions of other peers about a dictionary, within limits."""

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
"""Peers that are answered at the same time. Each of them may ask one question at a time."""
BURST, RATE = 8_000_000, 8_000_000
"""Bytes of pages that are handled at once, and then in a second: what takes a third of a processor core."""
_SMALL, _PAGE_MIN, _PAGE = 10_000, 65_536, 180_000
"""What a question for sums counts, and one for a page at least and at most."""
_WRONG = "That is no question about a dictionary."


@attrs.define(eq=False, repr=False)
class Answering:
    """Answers for one copy of a dictionary.

    Attributes:
        is_complete: whether this peer has all that the others had when it asked them last.
    """

    replica: Replica
    is_complete: bool = False
    _asking: set[str] = attrs.field(factory=set)
    _work: Bucket = attrs.field(factory=lambda: Bucket(BURST, RATE))

    @property
    def _is_complete_holder(self) -> bool:
        return self.is_complete and not self.replica.is_full

    async def answer(self, direct: Direct) -> Any:
        """Answer a question. Raises AskError."""
        question, peer = direct.message, direct.origin
        if self.replica.is_unread:
            raise AskError(DICTIONARY_BUSY)  # the entries in memory would count as all that this peer has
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
                    raise AskError("That is no page.") from None
                return None
        raise AskError(_WRONG)

    async def _take_turn(self, size: int) -> None:
        """Wait until there is time for so much work. Raises NotRunning if the copy is closed meanwhile."""
        clock = self.replica.clock
        wait = self._work.spend(size, clock.seconds())
        if wait:
            await pause(clock, wait)
        self.replica.check_open()

    def _page(self, parts: list[int], after: str, limit: int) -> list[Any]:
        """A page of entries, and where it ends: how many parts are done, and the last key of the next one."""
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
    """Whether these are numbers of parts, each one once, in order."""
    return (
        all(type(part) is int and 0 <= part < PARTS for part in parts)
        and len(parts) <= PARTS
        and parts == sorted({*parts})
    )
