"""Finds out which peers have all of a file: what `who_has` of a file does."""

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
"""Seconds until all peers are asked again who has the file: the first time, and at most. They double each time."""
TOLD_MAX = 10_000
"""How many peers that have said that they have a file are remembered, for all files together."""


@attrs.define(eq=False, repr=False)
class _Question:
    """A call of `who_has`.

    Attributes:
        size: the true size of the file in bytes; None: unknown.
        peers: those that were in the network at the time of the call.
        has: those that have, or had, all of the file, in the order in which this became known.
        done: fires when nobody is waited for any more.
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
    """Knows which peers have all of a file.

    Whoever has fetched a file tells the peers that gave parts of it, even if it leaves at once. All others are asked
    again and again, which also works with peers of earlier versions.
    """

    shell: IPeerShell
    seeking: Seeking
    _told: dict[tuple[str, str], None] = attrs.field(factory=dict)
    """The files and peers of which a peer has said itself that it has the whole file."""
    _open: list[_Question] = attrs.field(factory=list)

    def has_all(self, peer: str, file: str) -> None:
        """A peer says that it has all of a file."""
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
        # Perhaps all have said that they have it. Then nobody needs to be asked, which may be done once a second only.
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
        """These peers have the file. Report what is new, and end the question if nobody is missing."""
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
