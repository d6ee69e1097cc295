"""Fetches a folder: resolves its name, downloads its manifest, and updates the target."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import PurePath

import attrs

from twisted_p2p.core.files.manifest import Manifest
from twisted_p2p.core.folders.manifest import MAX_MANIFEST_BYTES, FolderManifest
from twisted_p2p.core.folders.signedversions import FOLDER_PREFIX, FolderVersion
from twisted_p2p.errors import FileError, NoAnswer
from twisted_p2p.nodes.files.filemanager import FileManager, MemoryTarget
from twisted_p2p.nodes.files.piecerequests import DownloadTarget
from twisted_p2p.nodes.files.resulttypes import FileDescriptor, Progress
from twisted_p2p.nodes.folders.contentdownload import FolderTransfer, disk_queue
from twisted_p2p.nodes.folders.contentserver import FolderOffers
from twisted_p2p.nodes.folders.partialfetcherror import FolderIncomplete
from twisted_p2p.nodes.folders.referenceparsing import FolderReference
from twisted_p2p.nodes.folders.versionlookup import FolderNames
from twisted_p2p.store.folders.applymanifest import FolderUpdate, check_target, open_target
from twisted_p2p.store.folders.changereport import FolderResult
from twisted_p2p.store.folders.servedfolders import HeldFolder
from twisted_p2p.store.folders.targetstate import TargetState, read_version
from twisted_p2p.store.sharedfiles import BytesInMemory

MAX_VERSIONS_TRIED = 5
"""How many versions one fetch by name tries, if the publisher keeps changing the files that are still missing."""


@attrs.frozen
class FolderFetchOptions:
    """The arguments of `Network.fetch` that apply to a folder."""

    timeout: float | None = 60.0
    delete: bool = False
    dry_run: bool = False
    newer_than: int | None = None


@attrs.define(eq=False, repr=False)
class FolderFetch:
    """One fetch of a folder to the absolute path `root`."""

    files: FileManager
    offers: FolderOffers
    names: FolderNames
    root: str
    options: FolderFetchOptions
    progress: Callable[[Progress], object]

    async def run(self, wanted: FolderReference) -> FolderResult:
        """Fetch the folder. Raises FolderIncomplete, FileError, NoAnswer."""
        options, result, version = self.options, FolderResult(self.root), wanted.version
        if version is not None and not self.names.is_authentic(version):
            raise FileError("The folder descriptor has an invalid signature, or belongs to another network.")
        await self.offers.disks.submit(disk_queue(self.root), lambda: check_target(self.root))
        is_by_name = not wanted.file or options.newer_than is not None
        if is_by_name:
            known = await self.offers.disks.submit(disk_queue(self.root), lambda: read_version(self.root))
            version = await self.names.resolve(wanted, known, options.newer_than, options.timeout)
        for _ in range(MAX_VERSIONS_TRIED):
            is_complete = await self._fetch_version(wanted.file if version is None else version.file, version, result)
            if is_complete or not is_by_name or version is None:
                break
            tried = version
            with contextlib.suppress(NoAnswer):
                version = await self.names.resolve(wanted, tried, None, 0.0)
            if version == tried:
                break
        result.written = sorted({*result.written})
        if result.failed:
            raise FolderIncomplete.of(result)
        return result

    async def _fetch_version(self, file: str, version: FolderVersion | None, result: FolderResult) -> bool:
        """Update the target to one version, and return whether all content was available."""
        self._check_not_own_source(file, version)
        disks, queue, options = self.offers.disks, disk_queue(self.root), self.options
        offer, holders = await self._download_manifest(file)
        if version is not None and self.files.puller.is_live(version.publisher):
            holders[version.publisher] = None
        manifest = await disks.submit(queue, lambda: FolderManifest.parse(offer.data))
        result.folder, result.failed, result.unchanged = FOLDER_PREFIX + file, {}, 0
        if version is not None:
            result.name, result.publisher, result.version = version.name, version.publisher, version.version
        state = TargetState(self.root)
        try:
            await disks.submit(queue, lambda: open_target(state, options.dry_run, version))
            update = FolderUpdate(state, manifest, result, options.delete, options.dry_run)
            await disks.submit_steps(queue, update.prepare())
            if options.dry_run:
                return True
            transfer = FolderTransfer(self.files, self.offers, update, file, holders, options.timeout, self.progress)
            present = await disks.submit_steps(queue, update.finish(await transfer.run()))
        finally:
            # After a cancellation, this runs behind the operation in progress, and before the next fetch here.
            closed = disks.submit(queue, state.close).addErrback(lambda _: None)
        await closed
        if not update.missing:
            await self.offers.add(HeldFolder(self.root, manifest, offer, present, version))
            self.files.notify_holders(file, [peer for peer in holders if peer != self.files.shell.peer])
        return not update.missing

    def _check_not_own_source(self, file: str, version: FolderVersion | None) -> None:
        """Refuse to overwrite a published folder by fetching that same folder to it, or to one of its parents."""
        for held in self.offers.current.values():
            own = None if held.source is None else held.version
            is_same_name = own and version and (own.name, own.publisher) == (version.name, version.publisher)
            if own is not None and (is_same_name or own.file == file) and PurePath(held.root).is_relative_to(self.root):
                raise FileError(
                    f"Cannot fetch to {self.root}: {held.root} is the source of this folder. Choose a target that does "
                    "not contain the source."
                )

    async def _download_manifest(self, file: str) -> tuple[BytesInMemory, dict[str, None]]:
        """Return the manifest, and the peers that have it."""

        async def open_buffer(manifest: Manifest) -> DownloadTarget:
            if manifest.size > MAX_MANIFEST_BYTES:
                raise FileError(f"The folder's manifest is larger than the limit of {MAX_MANIFEST_BYTES >> 20} MiB.")
            return MemoryTarget(manifest)

        download = self.files.download(FileDescriptor(file), self.options.timeout, open_buffer, lambda _: None)
        target = await download.run()
        offer = BytesInMemory(target.read(0, target.manifest.size) or b"", target.manifest)
        # A manifest that the local peer holds is read from memory, and no other peer is asked.
        return offer, dict.fromkeys(download.used_holders or [self.files.shell.peer])
