"""Implements `who_has` for files: determines which peers have a complete copy."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import attrs
from twisted.internet.defer import CancelledError, Deferred

from twisted_p2p.core.actions import Receipt
from twisted_p2p.core.directory.entry import ALIVE
from twisted_p2p.core.directory.reachability import TALKS, level_of
from twisted_p2p.core.files.manifest import Manifest
from twisted_p2p.core.shell import IPeerShell
from twisted_p2p.nodes.files.jobs import Holding
from twisted_p2p.nodes.files.seeking import Seeking, repeat

AGAIN_FIRST, AGAIN_MAX = 1.0, 10.0
"""The initial and maximum delay between polls for a file's holders, in seconds. The delay doubles after each poll."""
TOLD_MAX = 10_000
"""The maximum number of completion notices that are remembered, across all files."""


@attrs.define(eq=False, repr=False)
class _Question:
    """A pending call of `who_has`.

    Attributes:
        size: The file's true size in bytes, or None if it is unknown.
        peers: The members at the time of the call.
        has: The peers that have or had the whole file, in the order in which that became known.
        done: Fires when no peer is outstanding, or at the timeout.
    """

    file: str
    size: int | None
    peers: tuple[str, ...]
    progress: Callable[[Receipt], object]
    has: dict[str, None]
    receipt: Receipt | None = None
    done: Deferred[None] = attrs.field(factory=Deferred)


@attrs.define(eq=False, repr=False)
class FileReceipts:
    """Tracks which peers have a complete copy of a file.

    A peer that completes a fetch notifies the holders that it used, even if it leaves immediately afterwards. The
    remaining peers are polled repeatedly, which also works with earlier releases.
    """

    shell: IPeerShell
    seeking: Seeking
    _told: dict[tuple[str, str], None] = attrs.field(factory=dict)
    """The (file, peer) pairs for which the peer has sent a completion notice."""
    _open: list[_Question] = attrs.field(factory=list)

    def has_all(self, peer: str, file: str) -> None:
        """Record a peer's notice that it has the whole file."""
        self._told[file, peer] = None
        if len(self._told) > TOLD_MAX:
            del self._told[next(iter(self._told))]
        for question in [*self._open]:
            if question.file == file:
                self._learn(question, [peer])

    async def find(
        self, file: str, size: int | None, timeout: float | None, progress: Callable[[Receipt], object]
    ) -> Receipt:
        """Wait until all peers have a file, or until the timeout. `size` is its true size in bytes, if known."""
        clock = self.shell.clock
        peers = tuple(record.peer for record in self.shell.core.membership.others())
        told = {peer: None for of, peer in self._told if of == file}
        question = _Question(file, size, peers, progress, told)
        self._open.append(question)
        # If all peers have already sent a notice, this avoids a poll; polls are limited to one a second.
        self._learn(question, [])
        search = partial(self._search, question)
        asking = Deferred.fromCoroutine(repeat(clock, search, question.done, AGAIN_FIRST, AGAIN_MAX))
        asking.addErrback(_fail, question)
        late = None if timeout is None else clock.callLater(timeout, _end, question)
        try:
            await question.done
        finally:
            self._open.remove(question)
            asking.cancel()
            if late is not None and late.active():
                late.cancel()
        return self._receipt(question)

    async def _search(self, question: _Question) -> None:
        """Ask all peers once. A receipt takes time linear in the members, so all replies are applied together."""
        found = dict[str, Holding]()
        try:
            await self.seeking.find_all(question.file, found.__setitem__)
        finally:
            question.has.update({peer: None for peer, each in found.items() if _is_whole(each, question)})
        self._learn(question, [])

    def _learn(self, question: _Question, peers: list[str]) -> None:
        """Add `peers` as holders, report any change, and finish the query if no peer is outstanding."""
        question.has.update(dict.fromkeys(peers))
        receipt = self._receipt(question)
        if receipt != question.receipt:
            question.receipt = receipt
            question.progress(receipt)
        if receipt.complete:
            _end(question)

    def _receipt(self, question: _Question) -> Receipt:
        waiting, gone, silent = list[str](), list[str](), list[str]()
        membership = self.shell.core.membership
        for peer in question.peers:
            if peer in question.has:
                continue
            entry = membership.entries.get(peer)
            if entry is not None and entry.status == ALIVE:
                (waiting if level_of(entry.record.more) >= TALKS else silent).append(peer)
            elif entry is not None or not membership.is_sample:
                gone.append(peer)
        return Receipt(tuple(question.has), tuple(waiting), tuple(gone), tuple(silent))


def _is_whole(holding: Holding, question: _Question) -> bool:
    """Return whether a claim covers all pieces, and fits what is known about the file."""
    if question.size is not None:
        return holding.is_whole and holding.size == question.size
    return holding.is_whole and (holding.size > 0 or question.file == Manifest(0, b"").id)


def _end(question: _Question) -> None:
    if not question.done.called:
        question.done.callback(None)


def _fail(failure: Any, question: _Question) -> None:
    if not failure.check(CancelledError) and not question.done.called:
        question.done.errback(failure)
