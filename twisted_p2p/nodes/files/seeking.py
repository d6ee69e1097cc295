"""Finds peers that have a file: first it asks those that had the last ones, and then all."""

from __future__ import annotations

import random
from typing import Any

import attrs
import msgspec
from twisted.internet.defer import Deferred, DeferredList
from twisted.python.failure import Failure

from twisted_p2p.errors import NoAnswer, PeerAway, PeerLost
from twisted_p2p.nodes.files.connections import Ask
from twisted_p2p.nodes.files.serving import FILE, MORE, MORE_MAX
from twisted_p2p.nodes.inquiries import Inquiries

RECENT = 4
"""Peers that are asked first. Who fetches many small files would wait a second for each question to everybody."""
HOLDERS_MAX = 64
"""Earlier holders that are remembered, and asked if the recent ones lack a file. Each request may need a link."""
PATIENCE, ALL_PATIENCE = 1.0, 3.0
"""Seconds that these have to answer, and everybody. A peer that answers later is found the next time."""

Found = dict[str, Any]
"""What holders say of a file, by peer."""


@attrs.define(eq=False, repr=False)
class Seeking:
    """Searches for holders. Only one question to all peers is open at a time, and it names all files that are wanted at
    that moment, because a peer may ask all others only about once a second, and the application asks, too."""

    ask: Ask
    inquiries: Inquiries
    rng: random.Random
    _holders: dict[str, None] = attrs.field(factory=dict)
    """Peers from which files were fetched, the most recent last."""
    _is_widening: bool = False
    """Whether a search is asking holders beyond the recent ones."""
    _wanted: dict[str, list[Deferred[Found]]] = attrs.field(factory=dict)
    """By file: who waits until everybody was asked for it."""
    _is_asking: bool = False

    def remember(self, peer: str) -> None:
        """Files are taken from this peer."""
        self._holders.pop(peer, None)
        self._holders[peer] = None
        if len(self._holders) > HOLDERS_MAX:
            # Evicting the least recently used would make every search miss if more holders take turns.
            del self._holders[self.rng.choice([*self._holders][:-RECENT])]

    async def find(self, file: str, is_first: bool) -> Found:
        """What holders say, by peer; perhaps of one alone, where it is the first time."""
        asked = [*self._holders][-RECENT:] if is_first else []
        found = await self._ask_some(file, asked)
        if is_first and not found:
            found = await self._ask_earlier_holders(file, asked)
        found = found or await self.ask_everybody(file)
        # A peer that had another file may have this one, too. Older versions answer for one file of a question only.
        return found or await self._ask_some(file, [peer for peer in [*self._holders][-RECENT:] if peer not in asked])

    async def _ask_earlier_holders(self, file: str, asked: list[str]) -> Found:
        """Ask the remaining known holders, which avoids the rate limit of requests to all peers.

        Only one search does this at a time. Concurrent searches are cheaper as one request to all peers.
        """
        if self._is_widening or self._is_asking:
            return {}
        self._is_widening = True
        try:
            return await self._ask_some(file, [peer for peer in self._holders if peer not in asked])
        finally:
            self._is_widening = False

    async def _ask_some(self, file: str, peers: list[str]) -> Found:
        """What the first of these says that has it."""
        if not peers:
            return {}
        asked = [
            self.ask(peer, {"file": file}, FILE, True, PATIENCE).addErrback(self._on_error, peer) for peer in peers
        ]
        # Either the first answer and the index of its peer, or a list of errors if no peer has the file.
        found = await DeferredList(asked, fireOnOneCallback=True, consumeErrors=True)
        return {peers[found[1]]: found[0]} if isinstance(found, tuple) else {}

    def _on_error(self, failure: Failure, peer: str) -> Failure:
        """Forget a holder that does not respond, so that it delays only one search."""
        if failure.check(NoAnswer, PeerAway, PeerLost):
            self._holders.pop(peer, None)
        return failure

    async def ask_everybody(self, file: str) -> Found:
        """What all holders say that answer in time."""
        waiting = self._wanted.setdefault(file, [])
        waiter: Deferred[Found] = Deferred(waiting.remove)
        waiting.append(waiter)
        if not self._is_asking:
            self._is_asking = True
            Deferred.fromCoroutine(self._ask_on()).addErrback(self._failed)
        return await waiter

    async def _ask_on(self) -> None:
        """Ask everybody, until nothing is looked for any more."""
        while True:
            self._wanted = {file: waiting for file, waiting in self._wanted.items() if waiting}
            if not self._wanted:
                break
            file, *more = [*self._wanted][: MORE_MAX + 1]
            question = {"file": file} | ({MORE: more} if more else {})
            told = await self.inquiries.ask_all(msgspec.json.encode(question), FILE, ALL_PATIENCE)
            found = {peer: read_answer(answer, file, more) for peer, answer in told.items()}
            for each in (file, *more):
                holders = {peer: files[each] for peer, files in found.items() if each in files}
                for waiter in [*self._wanted.pop(each, [])]:
                    if not waiter.called:
                        waiter.callback(holders)
        self._is_asking = False

    def _failed(self, failure: Any) -> None:
        """Nobody can be asked: our log takes nothing, or the node stops."""
        self._is_asking = False
        wanted, self._wanted = self._wanted, {}
        for waiting in wanted.values():
            for waiter in [*waiting]:
                waiter.errback(failure)


def read_answer(answer: Any, file: str, more: list[str]) -> dict[str, Any]:
    """Read a peer's answer: of each file that it has, the `size`, and the number of pieces that are there, `held`.

    Args:
        file, more: what it was asked for.
    """
    said = answer if isinstance(answer, dict) else {}
    found = {file: said} if "size" in said else {}
    others = said.get(MORE)
    for each in others if isinstance(others, list) else []:
        match each:
            case [int(number), int(size), int(held)] if 0 <= number < len(more):
                found[more[number]] = {"size": size, "held": held}
    return found
