"""Opens links for pieces to holders of files. Fetches of small files from one peer share a link."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import attrs
from twisted.internet.defer import Deferred, DeferredLock

from twisted_p2p.errors import P2PError
from twisted_p2p.net.pieces import PieceLink, PieceLinks

SMALL, FEW = 2**20, 4
"""Up to so many files of at most so many bytes are fetched by questions: a link would take longer to open."""
SHARED_MAX = 2**25
"""Bytes up to which a file is fetched on the shared link."""
OWN_MAX = 2
"""Links to one peer, each for one longer file. It accepts four links of one peer (`transfers.TAKEN_OF`)."""
LINGER = 2.0
"""Seconds for which the shared link stays open for the next file."""


@attrs.define(eq=False, repr=False)
class _Peer:
    """The links to one peer.

    Attributes:
        users: how many fetches take a file from this peer now.
        own: the links for one file alone, by that file; None: it is being opened.
        shared: the shared link, if it is open.
        waiting: fetches that wait for the shared link to open.
    """

    users: int = 0
    own: dict[str, PieceLink | None] = attrs.field(factory=dict)
    shared: PieceLink | None = None
    is_opening: bool = False
    waiting: list[Deferred[PieceLink | None]] = attrs.field(factory=list)
    lock: DeferredLock = attrs.field(factory=DeferredLock)
    """Only one link to a peer can be opened at a time."""


@attrs.define(eq=False, repr=False)
class Connections:
    """The links for pieces on which this peer fetches files.

    Attributes:
        ask_to_dial: asks a peer to dial us for a file, and returns whether it will.
        can_dial: whether a peer can be dialled. If not, it is asked to dial us.
    """

    clock: Any
    links: PieceLinks
    ask_to_dial: Callable[[str, str], Awaitable[bool]]
    can_dial: Callable[[str], bool]
    _peers: dict[str, _Peer] = attrs.field(factory=dict)

    def begin(self, peer: str) -> None:
        """A fetch begins to take a file from this peer."""
        self._peers.setdefault(peer, _Peer()).users += 1

    async def open(self, peer: str, file: str, size: int | None) -> PieceLink | None:
        """Get a link to a peer on which this file can be requested.

        Args:
            size: bytes of the file; None: unknown.

        Returns:
            None if there is none: the file can then be fetched by questions.
        """
        known = self._peers[peer]
        is_open = known.shared is not None and not known.shared.has_ended
        if size is not None and size <= SMALL and known.users <= FEW and not is_open:
            return None
        if (size is None or size > SHARED_MAX) and len(known.own) < OWN_MAX and file not in known.own:
            known.own[file] = None
            try:
                known.own[file] = await self._make(peer, file, known)
            finally:
                if known.own[file] is None:
                    del known.own[file]
            return known.own.get(file)
        if is_open:
            return known.shared
        waiter: Deferred[PieceLink | None] = Deferred(known.waiting.remove)
        known.waiting.append(waiter)
        if not known.is_opening:
            known.is_opening = True
            # Whoever has asked for it first may give up, and others still wait for it.
            Deferred.fromCoroutine(self._make(peer, file, known)).addCallback(self._opened, known)
        return await waiter

    def _opened(self, link: PieceLink | None, known: _Peer) -> None:
        """The shared link is open, or could not be opened."""
        known.shared, known.is_opening = link, False
        waiting, known.waiting = known.waiting, []
        for waiter in [*waiting]:
            if not waiter.called:
                waiter.callback(link)
        if link is not None and not known.users:
            link.end()

    async def _make(self, peer: str, file: str, known: _Peer) -> PieceLink | None:
        """Open a new link; None if that has failed."""
        await known.lock.acquire()
        is_dialled = self.can_dial(peer)
        opening = self.links.open(peer, is_dialled)
        try:
            if not is_dialled and not await self.ask_to_dial(peer, file):
                return None
            return await opening
        except P2PError:
            return None
        finally:
            opening.addErrback(lambda _: None)
            opening.cancel()
            known.lock.release()

    def end(self, peer: str, file: str, link: PieceLink | None) -> None:
        """A fetch has ended with this peer as a holder.

        Args:
            link: what `open` has returned, if it was called.
        """
        known = self._peers[peer]
        known.users -= 1
        if link is not None:
            link.proposals.pop(file, None)
            if known.own.get(file) is link:
                del known.own[file]
                link.end()
        if not known.users:
            self.clock.callLater(LINGER, self._leave, peer, known)

    def _leave(self, peer: str, known: _Peer) -> None:
        """End the shared link, unless it is used again."""
        if known.users or self._peers.get(peer) is not known:
            return
        del self._peers[peer]
        if known.shared is not None:
            known.shared.end()
