"""Manages the files that a node shares and fetches."""

from __future__ import annotations

import os
import random
from collections.abc import Callable, Generator
from functools import partial
from typing import Any

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from twisted_p2p.core.actions import Receipt
from twisted_p2p.core.files.manifest import Manifest
from twisted_p2p.core.shell import IPeerShell
from twisted_p2p.errors import FileError, NotRunning, P2PError
from twisted_p2p.net.pieceformat import Bytes
from twisted_p2p.net.pieces import PieceLinks
from twisted_p2p.nodes.files.connections import Connections
from twisted_p2p.nodes.files.disks import Disks
from twisted_p2p.nodes.files.fetching import Fetch
from twisted_p2p.nodes.files.holders import Holder, Own
from twisted_p2p.nodes.files.jobs import DIAL, NOTICE, REQUEST, Holding
from twisted_p2p.nodes.files.piecerequests import PartReader, Target
from twisted_p2p.nodes.files.polling import FilePolls
from twisted_p2p.nodes.files.progress import Progress, Wanted, read_wanted
from twisted_p2p.nodes.files.receipts import FileReceipts
from twisted_p2p.nodes.files.seeking import Seeking
from twisted_p2p.nodes.files.serving import WHOLE, Serving
from twisted_p2p.nodes.pull.puller import Puller
from twisted_p2p.nodes.pull.replies import COUNT_MAX
from twisted_p2p.store.filenames import safe_name
from twisted_p2p.store.offers import BytesInMemory, FileOnDisk, hash_file
from twisted_p2p.store.parts import PartFile, check_free, explained
from twisted_p2p.store.paths import AnyPath, BadPath, full_path

MEMORY_MAX = 64 * 2**20
"""The limit in bytes for all data that a node shares from memory, and for each file that it fetches into memory."""


@attrs.define(eq=False, repr=False)
class BytesComing:
    """The destination of a file that is being fetched into memory."""

    manifest: Manifest
    data: bytearray = attrs.field(init=False, repr=False)
    held: int = 0
    place: str = attrs.field(default="", init=False)

    def __attrs_post_init__(self) -> None:
        self.data = bytearray(self.manifest.size)

    def write(self, number: int, data: bytes | bytearray) -> None:
        """Store a verified piece."""
        begin, length = self.manifest.extent(number)
        self.data[begin : begin + length] = data
        self.held |= 1 << number

    def read(self, begin: int, length: int) -> bytes | None:
        """Return a byte range, to serve it to other peers."""
        return bytes(self.data[begin : begin + length])


@attrs.define(eq=False, repr=False)
class Files:
    """Implements a node's `share`, `unshare` and `fetch`, and `who_has` for files.

    Attributes:
        call: Invokes an application callback and handles any exception from it.
    """

    shell: IPeerShell
    puller: Puller
    call: Callable[[Callable[[Any], object], Any], None]
    serving: Serving
    _running: set[Deferred[Any]] = attrs.field(factory=set)
    _coming: dict[str, list[Target]] = attrs.field(factory=dict)
    """The destinations of the running fetches, by file id. A file may be fetched to several paths at once."""
    _has_ended: bool = False
    _rng: random.Random = attrs.field(factory=random.Random)
    _huge_lists: set[str] = attrs.field(factory=set)
    _seeking: Seeking = attrs.field(init=False)
    _receipts: FileReceipts = attrs.field(init=False)
    _clock: Any = attrs.field(init=False)
    _disks: Disks = attrs.field(init=False)
    _links: PieceLinks | None = attrs.field(init=False)
    _connections: Connections | None = None

    def __attrs_post_init__(self) -> None:
        self._seeking = Seeking(self.shell, self._rng, self.puller, FilePolls(self.puller))
        self._receipts = FileReceipts(self.shell, self._seeking)
        self.serving.tell_of_whole(self._receipts.has_all)
        self._clock, self._disks = self.shell.clock, self.serving.disks
        # In-memory networks have no piece links.
        self._links = getattr(self.shell, "pieces", None)
        if self._links is not None:
            self._links.serve(self.serving.find)
            self._connections = Connections(self._clock, self._links, self._ask_to_dial, self._can_dial)
            self.serving.dial_by(self._dial)
        self.serving.pause_while(lambda: bool(self.shell.core.transfers.is_full))

    def _dial(self, peer: str) -> bool:
        """Dial a peer that wants pieces but cannot dial the local peer. Return whether it is dialled.

        Only a direct request is honoured. Otherwise a member could use one poll to make all peers dial the same
        address.
        """
        asks_us = bool(self.shell.core.answering.open.get(peer))
        can = asks_us and self._links is not None and self._can_dial(peer)
        if can and self._links is not None:
            self._links.give(peer)
        return can

    async def _ask_to_dial(self, peer: str, file: str) -> bool:
        will_dial: bool = await self.puller.source(DIAL, peer).ask({"file": file, "dial": True}, bool)
        return will_dial

    def _can_dial(self, peer: str) -> bool:
        can: bool = self.shell.core.transfers.can_dial(peer)
        return can

    def share(self, file: AnyPath | bytes, name: str | None) -> Deferred[dict[str, Any]]:
        """Offer a file or bytes to other peers, and return the descriptor that they need to fetch it."""
        return self._begin(self._share(file, name))

    async def _share(self, file: AnyPath | bytes, name: str | None) -> dict[str, Any]:
        offer: BytesInMemory | FileOnDisk
        if isinstance(file, bytes | bytearray | memoryview):
            if len(file) + self.serving.in_memory > MEMORY_MAX:
                raise FileError("Cannot share more than 64 MiB from memory. Write the data to a file and share that.")
            offer = BytesInMemory.of(bytes(file))
        else:
            offer = await self._read(file)
        if name is not None:
            offer = attrs.evolve(offer, name=name.encode(errors="replace").decode())
        if self.serving.offers.get(offer.manifest.id) != offer:
            self.serving.offer(offer)
        return said_of(offer)

    async def _read(self, file: AnyPath) -> FileOnDisk:
        """Hash a file, unless it is already offered and unchanged. Raises FileError."""
        try:
            path = full_path(file)
        except BadPath as error:
            raise FileError(f"Cannot share the file: {error}") from None
        known = await self.serving.offered_at(path)
        # Use a separate task queue, so that the file's pieces can still be served while it is being hashed.
        return await self._disks.run(f"{path}\0", hash_file(path)) if known is None else known

    def restore(self) -> None:
        """Restore the offers that were persisted before the last restart."""
        kept = getattr(self.shell, "offers", None)
        if kept is not None:
            looking = self._begin(self.serving.keep_in(kept))
            looking.addErrback(lambda failure: failure.trap(NotRunning))

    @property
    def shared(self) -> list[dict[str, Any]]:
        """The complete files that other peers can fetch from this node."""
        return [listed(offer) for offer in self.serving.whole()]

    @property
    def shared_lately(self) -> list[dict[str, Any]]:
        """Like `shared`, but without checking the disks. Safe to read from any thread."""
        return [listed(offer) for offer in self.serving.whole_lately()]

    def unshare(self, file: Any) -> bool:
        """Stop offering a file, and return whether it was offered."""
        return self.serving.withdraw(read_wanted(file).file)

    def fetch(
        self,
        file: Any,
        path: AnyPath | None,
        timeout: float | None,
        progress: Callable[[Progress], object] | None,
        overwrite: bool,
    ) -> Deferred[Any]:
        """Fetch a file. The result is the path at which it was stored, or its bytes if `path` is None."""
        return self._begin(self._fetch(read_wanted(file), path, timeout, progress, overwrite))

    async def _fetch(
        self,
        wanted: Wanted,
        path: AnyPath | None,
        timeout: float | None,
        progress: Callable[[Progress], object] | None,
        overwrite: bool,
    ) -> str | bytes | None:
        place = None if path is None else await self._place(path, wanted, overwrite)
        parts, targets = list[PartFile](), list[Target]()

        async def begin(manifest: Manifest) -> Target:
            """Create the destination, and offer its pieces to other peers as they arrive."""
            target: Target
            if place is None:
                if manifest.size > MEMORY_MAX:
                    raise FileError("Cannot fetch a file larger than 64 MiB into memory. Specify a destination path.")
                target = BytesComing(manifest)
            else:
                target = part = PartFile(place, manifest, overwrite)
                parts.append(part)
                await self._disks.run(part.place, begin_part(part))
            self._coming.setdefault(manifest.id, []).append(target)
            targets.append(target)
            if manifest.id not in self.serving.offers:
                self.serving.offer(target)
            return target

        fetch = Fetch(
            shell=self.shell,
            puller=self.puller,
            seeking=self._seeking,
            rng=self._rng,
            wanted=wanted,
            timeout=timeout,
            find_own=partial(self._find_own, wanted.file),
            connect=partial(self._connect, wanted.file),
            huge_lists=self._huge_lists,
            keep=self._keep,
            begin=begin,
            progress=lambda told: None if progress is None else self.call(progress, told),
        )
        whole: FileOnDisk | None = None
        try:
            target = await fetch.run()
            if parts:
                whole = await self._disks.do(target.place, parts[0].finish)
            self._tell_givers(fetch)
            return bytes(target.data) if isinstance(target, BytesComing) else place
        finally:
            for target in targets:
                self._settle(target, whole)
            for part in parts:
                # Tasks for one file run in order, so this runs after pending writes and before the next fetch to this
                # path.
                self._disks.do(part.place, part.close).addErrback(lambda _: None)

    def _tell_givers(self, fetch: Fetch) -> None:
        """Notify the holders that were used that the file is complete. A holder that misses this can poll."""
        for peer in fetch.givers:
            told = Deferred.fromCoroutine(
                self.puller.source(NOTICE, peer).ask({"file": fetch.wanted.file, WHOLE: True}, Any)
            )
            told.addErrback(lambda failure: failure.trap(P2PError, CancelledError))

    def who_has(
        self, file: Any, timeout: float | None, progress: Callable[[Receipt], object] | None
    ) -> Deferred[Receipt]:
        """Wait until all other peers have the whole file, and return a receipt that lists them.

        Args:
            file: The file id, or the result of `share`.
        """

        def tell(receipt: Receipt) -> None:
            if progress is not None:
                self.call(progress, receipt)

        wanted = read_wanted(file)
        offer = self.serving.offers.get(wanted.file)
        size = wanted.size if offer is None else offer.manifest.size
        return self._begin(self._receipts.find(wanted.file, size, timeout, tell))

    async def _place(self, path: AnyPath, wanted: Wanted, overwrite: bool) -> str:
        """Return the destination path, after checking that it may be written. Raises FileError."""
        try:
            full = full_path(path)
        except BadPath as error:
            raise FileError(f"Cannot fetch the file: {error}") from None
        is_folder = os.fsdecode(path).endswith("/")

        def find() -> str:
            place = place_of(full, is_folder, wanted)
            check_free(place, overwrite)
            return place

        return await self._disks.do(full, find)

    def _keep(self, target: Target, number: int, data: Bytes) -> Deferred[bool]:
        """Write a piece if its hash is correct, and return whether it is."""

        def keep() -> bool:
            is_good = target.manifest.is_piece(number, data)
            if is_good:
                target.write(number, data)
            return is_good

        return self._disks.do(target.place, keep)

    def _settle(self, target: Target, whole: FileOnDisk | None) -> None:
        """Update the offers after a fetch: offer the stored file, or withdraw the partial one.

        Args:
            whole: The complete file on disk, or None if the fetch failed or was into memory.
        """
        file = target.manifest.id
        coming = self._coming[file]
        coming.remove(target)
        if not coming:
            del self._coming[file]
        offer = self.serving.offers.get(file)
        # If `unshare` was called during the fetch, the file is not offered again.
        whole = None if offer is None else whole
        if whole is not None and isinstance(offer, BytesInMemory | FileOnDisk):
            self.serving.copy(whole)
        elif whole is not None:
            self.serving.offer(whole)
        elif offer is target:
            self.serving.withdraw(file)
            if coming:
                self.serving.offer(coming[0])

    async def _find_own(self, file: str) -> Holding | None:
        """Return the local peer's claim, if it offers the whole file. Then the file is copied."""
        own = self.serving.offers.get(file)
        if isinstance(own, BytesInMemory | FileOnDisk) and await self.serving.is_there(file):
            return Holding(own.manifest.size, own.manifest.count)
        return None

    def _connect(self, file: str, peer: str, size: int, on_bytes: Callable[[], object]) -> PartReader:
        if peer == self.shell.peer:
            return Own(file, self.serving)
        source = self.puller.source(REQUEST, peer)
        # A holder that is still downloading is polled for its pieces, and may legitimately have nothing new.
        source.fruitless_max = COUNT_MAX
        return Holder(self._clock, peer, file, size, source.ask, self._connections, on_bytes, lambda: source.page_size)

    def _begin(self, doing: Any) -> Deferred[Any]:
        running: Deferred[Any] = Deferred.fromCoroutine(doing)
        self._running.add(running)

        def done(result: Any) -> Any:
            self._running.discard(running)
            has_stopped = self._has_ended and isinstance(result, Failure) and result.check(CancelledError)
            return Failure(NotRunning()) if has_stopped else result

        return running.addBoth(done)

    def end(self) -> None:
        """Cancel all running operations, because the node is stopping."""
        self._has_ended = True
        self._seeking.polls.stop()
        for running in [*self._running]:
            running.cancel()
        self._disks.stop()


def said_of(offer: BytesInMemory | FileOnDisk) -> dict[str, Any]:
    """Return the descriptor that other peers need to fetch a file: its id, size and name."""
    said = {"file": offer.manifest.id, "size": offer.manifest.size}
    return said | ({"name": offer.name} if offer.name else {})


def listed(offer: BytesInMemory | FileOnDisk) -> dict[str, Any]:
    """Return the entry for the local list of shared files: the descriptor and the path."""
    return said_of(offer) | ({"path": offer.path} if isinstance(offer, FileOnDisk) else {})


def place_of(place: str, is_folder: bool, wanted: Wanted) -> str:
    """Return the destination path. In a folder, use a sanitised form of the announced name. Raises FileError.

    Args:
        place: The absolute path that the caller specified.
        is_folder: Whether the path names a folder, even if that does not exist yet.
    """
    folder = os.path.dirname(place)
    if is_folder or os.path.isdir(place):
        # A missing folder is created later, once a holder has been found.
        folder = place if os.path.lexists(place) else folder
        place = os.path.join(place, safe_name(wanted.name, wanted.file[:16]))
    if not os.path.isdir(folder):
        raise FileError(f"Cannot fetch the file: the folder {folder} does not exist.")
    return place


def begin_part(part: PartFile) -> Generator[None, None, None]:
    """Create the folder if necessary, and open the partial file in cancellable steps. Raises FileError."""
    folder = os.path.dirname(part.path)
    with explained(folder):
        os.makedirs(folder, exist_ok=True)
    yield from part.begin()
