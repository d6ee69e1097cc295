"""Pools the piece links to the holders of files. Small files from the same peer share one link."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import attrs
from twisted.internet.defer import Deferred, DeferredLock

from twisted_p2p.errors import P2PError
from twisted_p2p.net.pieces import PieceLink, PieceLinks

SMALL, FEW = 2**20, 4
"""Up to `MAX_LINKLESS_FETCHES` concurrent files of at most `SMALL_FILE_SIZE` bytes are fetched with direct requests,
because opening a link would take longer.
"""
SHARED_MAX = 2**25
"""The largest file, in bytes, that does not get a dedicated link."""
OWN_MAX = 2
"""The maximum number of dedicated links to one peer, each for one large file. A peer accepts four piece links from each
other peer (see `core.transfers`).
"""
LINGER = 2.0
"""Seconds for which an unused shared link stays open for the next file."""


@attrs.define(eq=False, repr=False)
class _Peer:
    """The piece links to one peer.

    Attributes:
        users: The number of fetches that currently use this peer.
        dedicated: The dedicated links by file id. None marks a link that is being opened.
        shared: The shared link, if it is open.
        waiting: The fetches that are waiting for the shared link to open.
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
    """The pool of piece links on which the local peer fetches files.

    Attributes:
        ask_to_dial: Asks a peer to dial the local peer for a file, and returns whether the peer agreed.
        can_dial: Returns whether a peer can be dialled. If not, that peer is asked to dial instead.
    """

    clock: Any
    links: PieceLinks
    ask_to_dial: Callable[[str, str], Awaitable[bool]]
    can_dial: Callable[[str], bool]
    _peers: dict[str, _Peer] = attrs.field(factory=dict)

    def begin(self, peer: str) -> None:
        """Register a fetch that starts to use `peer` as a holder."""
        self._peers.setdefault(peer, _Peer()).users += 1

    async def open(self, peer: str, file: str, size: int | None) -> PieceLink | None:
        """Return a link to `peer` on which `file` can be requested.

        Args:
            size: The file's size in bytes, or None if it is unknown.

        Returns:
            The link, or None if the caller should fall back to direct requests.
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
            # Open the link independently of this fetch, which may be cancelled while other fetches still wait.
            Deferred.fromCoroutine(self._make(peer, file, known)).addCallback(self._opened, known)
        return await waiter

    def _opened(self, link: PieceLink | None, known: _Peer) -> None:
        """Pass the shared link, or None if it could not be opened, to the waiting fetches."""
        known.shared, known.is_opening = link, False
        waiting, known.waiting = known.waiting, []
        for waiter in [*waiting]:
            if not waiter.called:
                waiter.callback(link)
        if link is not None and not known.users:
            link.end()

    async def _make(self, peer: str, file: str, known: _Peer) -> PieceLink | None:
        """Open a new link, or return None on failure."""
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
        """Unregister a fetch that no longer uses `peer`.

        Args:
            link: The result of `open`, if it was called.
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
        """Close the shared link, unless it is in use again."""
        if known.users or self._peers.get(peer) is not known:
            return
        del self._peers[peer]
        if known.shared is not None:
            known.shared.end()
