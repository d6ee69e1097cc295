"""Publishes a local folder under a name, once or whenever it changes."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

import attrs
import msgspec
from twisted.internet.defer import CancelledError, Deferred, DeferredLock
from twisted.logger import Logger

from twisted_p2p.core.folders.manifest import FolderManifest
from twisted_p2p.core.folders.signedversions import FOLDER_PREFIX, FolderVersion, is_folder_name
from twisted_p2p.core.queries import signer_of
from twisted_p2p.core.shellinterface import IPeerShell
from twisted_p2p.errors import FileError
from twisted_p2p.nodes.folders.contentserver import FolderOffers
from twisted_p2p.nodes.timedwaits import pause
from twisted_p2p.store.folders.filehashing import Steps
from twisted_p2p.store.folders.scanning import ExcludePatterns, FolderScan
from twisted_p2p.store.folders.servedfolders import HeldFolder, SourceSettings
from twisted_p2p.store.sharedfiles import BytesInMemory

WATCH_INTERVAL = 1.0
"""The shortest pause between two scans of a watched folder, in seconds."""
WATCH_PAUSE_FACTOR = 20
"""A pause lasts this many times as long as the scan before it, which limits the CPU use to 5% of a core."""
MAX_WATCH_INTERVAL = 300.0
"""The longest pause, in seconds."""


@attrs.define(eq=False, repr=False)
class FolderPublisher:
    """Publishes the folders of one node.

    Attributes:
        date: Returns the Unix time.
    """

    log = Logger()
    shell: IPeerShell
    offers: FolderOffers
    date: Callable[[], float]
    _locks: dict[str, DeferredLock] = attrs.field(factory=dict)
    """Serialises the scans of each root."""
    _watchers: dict[str, Deferred[None]] = attrs.field(factory=dict)

    async def share(self, root: str, name: str | None, exclude: list[str], watch: bool) -> dict[str, Any]:
        """Publish the current content of a folder, and return its descriptor. Raises FileError."""
        held, skipped = await self._publish(root, name, exclude, watch)
        self.stop_watching(root)
        self.start_watching(held)
        return describe_folder(held) | ({"skipped": skipped} if skipped else {})

    def start_watching(self, held: HeldFolder) -> None:
        """Scan a published folder periodically, if it was shared with `watch`."""
        if held.source is not None and held.source.watch:
            watcher = self._watchers[held.root] = Deferred.fromCoroutine(self._watch(held))
            watcher.addErrback(lambda failure: failure.trap(CancelledError))

    def stop_watching(self, root: str) -> None:
        """Stop scanning a folder."""
        if root in self._watchers:
            self._watchers.pop(root).cancel()

    def stop(self) -> None:
        """Stop scanning all folders."""
        for root in [*self._watchers]:
            self.stop_watching(root)

    async def _watch(self, held: HeldFolder) -> None:
        clock, root, exclude, delay, reported = self.shell.clock, held.root, held.exclude, WATCH_INTERVAL, ""
        del held  # The manifest may be large, and will be replaced.
        while True:
            await pause(clock, delay)
            began = clock.seconds()
            try:
                await self._publish(root, None, exclude, watch=True)
                reported = ""
            except FileError as error:
                if str(error) != reported:
                    self.log.warn("{error} The previous version stays current.", error=error)
                reported = str(error)
            delay = min(max(WATCH_INTERVAL, WATCH_PAUSE_FACTOR * (clock.seconds() - began)), MAX_WATCH_INTERVAL)

    async def _publish(
        self, root: str, name: str | None, exclude: list[str], watch: bool
    ) -> tuple[HeldFolder, dict[str, str]]:
        lock = self._locks.setdefault(root, DeferredLock())
        await lock.acquire()
        try:
            old = self.offers.current.get((root, True))
            name = name or (old.version.name if old and old.version else os.path.basename(root))
            self._check_name(root, name)
            scan = FolderScan(root, ExcludePatterns(exclude), published_as=(name, self.shell.peer))
            if old is not None and old.source is not None:
                scan.cache, scan.previous_mounts = old.files, old.source.mounts
            manifest, offer = await self.offers.disks.submit_steps(f"\0scan {root}", _scan(scan, old))
            # Another folder may have taken the name during the scan.
            self._check_name(root, name)
            version = self._next_version(name, offer.manifest.id, None if old is None else old.version)
            source = SourceSettings(exclude, watch, scan.mounts)
            if old is not None and (old.version, old.source, old.files) == (version, source, scan.files):
                return old, scan.skipped
            held = HeldFolder(root, manifest, offer, scan.files, version, source)
            await self.offers.add(held)
            return held, scan.skipped
        finally:
            if not lock.waiting:
                del self._locks[root]
            lock.release()

    def _check_name(self, root: str, name: str) -> None:
        if not is_folder_name(name):
            raise FileError(f"Cannot share the folder under its own name {name!r}. Give it another name.")
        for held in self.offers.current.values():
            if held.source is not None and held.version is not None and held.version.name == name and held.root != root:
                raise FileError(
                    f"Cannot share {root}: this peer already publishes {held.root} as {name!r}. Give it another name, "
                    "or unshare that folder."
                )

    def _next_version(self, name: str, file: str, old: FolderVersion | None) -> FolderVersion:
        if old is not None and (old.name, old.file) == (name, file):
            return old
        # Based on the time, the numbers keep increasing after the folder was unshared, or its state was lost.
        number = max(int(self.date() * 1000), 1 if old is None else old.version + 1)
        return FolderVersion.sign(self.shell.core.network, signer_of(self.shell.core), name, file, number)


def _scan(scan: FolderScan, old: HeldFolder | None) -> Steps[tuple[FolderManifest, BytesInMemory]]:
    manifest = yield from scan.run()
    if old is not None and old.manifest.data == manifest.data:
        return old.manifest, old.offer
    return manifest, BytesInMemory.of(manifest.data)


def describe_folder(held: HeldFolder) -> dict[str, Any]:
    """Return the descriptor of a folder: its id, its signed version if it has one, and its size."""
    sizes = [entry.size for entry in held.manifest.entries if entry.file]
    version = {} if held.version is None else msgspec.structs.asdict(held.version)
    return {"folder": FOLDER_PREFIX + held.offer.manifest.id, **version, "files": len(sizes), "size": sum(sizes)}
