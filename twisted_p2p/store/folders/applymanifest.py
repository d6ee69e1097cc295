"""Applies a manifest to a target folder: finds what is missing, reuses local content, and places what arrives."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
from collections.abc import Iterator, Sequence

import attrs

from twisted_p2p.core.folders.manifest import STATE_DIRECTORY, FolderEntry, FolderManifest
from twisted_p2p.core.folders.signedversions import FolderVersion
from twisted_p2p.errors import FileError
from twisted_p2p.store.folders.changereport import FolderResult
from twisted_p2p.store.folders.filehashing import (
    FileStamp,
    HashedFile,
    Steps,
    enclosing_data_directory,
    hash_path,
    is_data_directory,
    is_real_directory,
    join,
    manifest_of,
)
from twisted_p2p.store.folders.safefileupdates import TargetEditor, set_metadata
from twisted_p2p.store.folders.staging import StagingArea
from twisted_p2p.store.folders.targetstate import TargetState
from twisted_p2p.store.partialdownloads import file_errors

_ENTRIES_PER_STEP = 100
_EMPTY_FILE = manifest_of(b"").id


def open_target(state: TargetState, is_dry_run: bool, version: FolderVersion | None = None) -> None:
    """Check a target and load its state. Except in a dry run, lock it and record `version`. Raises FileError."""
    check_target(state.root)
    with file_errors(state.root):
        if not is_dry_run:
            state.lock()
            if version is not None:
                state.announce_version(version)
        state.load()


def check_target(root: str) -> None:
    """Raise FileError if a folder cannot be fetched to an absolute path."""
    if not os.path.isdir(root if os.path.lexists(root) else os.path.dirname(root)):
        cause = "it is not a folder" if os.path.lexists(root) else "its parent folder does not exist"
        raise FileError(f"Cannot fetch to {root}: {cause}. Choose another target.")
    if (data_dir := enclosing_data_directory(root)) is not None:
        raise FileError(f"Cannot fetch to {root}: {data_dir} is the data directory of a peer. Choose another target.")


@attrs.define(eq=False, repr=False)
class FolderUpdate:
    """The update of an open target to one manifest. Every method blocks on the disk, and may raise FileError.

    Call `prepare`, then `store_batch` or `store_staged` for the missing content, and then `finish`.

    Attributes:
        missing: For each file id whose content must be downloaded, the indexes of the entries that need it.
    """

    state: TargetState
    manifest: FolderManifest
    result: FolderResult
    deletes: bool = False
    is_dry_run: bool = False
    missing: dict[str, list[int]] = attrs.field(factory=dict)
    staging: StagingArea = attrs.field(init=False)
    _editor: TargetEditor = attrs.field(init=False)
    _listed: dict[str, FolderEntry] = attrs.field(factory=dict)
    """The entries by `PathRules.key`."""
    _new_directories: dict[str, FolderEntry] = attrs.field(factory=dict)
    _needed_bytes: int = 0
    _placing: set[str] = attrs.field(factory=set)
    """The file ids that are being placed. Two holders may deliver the same batch."""

    def __attrs_post_init__(self) -> None:
        self.staging = StagingArea(self.state.staging)
        self._editor = TargetEditor(self.state, self.result, self._listed, self.is_dry_run)

    def prepare(self) -> Steps[None]:
        """Compare the target with the manifest, and make all changes that need no download."""
        return self._editor.run(self._prepare())

    def _prepare(self) -> Steps[None]:
        with file_errors(self.state.root):
            for index, entry in enumerate(self.manifest.entries):
                with self._reporting(entry.path):
                    yield from self._compare(index, entry)
                if index % _ENTRIES_PER_STEP == 0:
                    yield
            if self.is_dry_run:
                yield from self._predict()
                return
            # Otherwise each version that is never completed would leave its partial downloads behind.
            self.staging.keep_only(self.missing)
            self._check_disk_space()
            # All copies are made before the first change, because two files may have swapped their names.
            staged = yield from self._stage_local_content()
            if self.deletes:
                yield from self._delete_obsolete(only_obstacles=True)
            self.state.announce(self._new_directories.values())
            for path in self._new_directories:
                with self._reporting(path):
                    self._editor.make_directory(path)
                yield
            for hashed in staged:
                yield from self.store_staged(hashed.file, hashed.hashes)
                yield

    def store_batch(self, indexes: Sequence[int], data: bytes | bytearray) -> Steps[list[int]]:
        """Verify and place the concatenated content of small files. Return the indexes whose content was wrong."""
        return self._editor.run(self._store_batch(indexes, data))

    def _store_batch(self, indexes: Sequence[int], data: bytes | bytearray) -> Steps[list[int]]:
        view, wrong, verified = memoryview(data), list[int](), list[tuple[str, memoryview, list[FolderEntry]]]()
        for index in indexes:
            entry = self.manifest.entries[index]
            content, view = view[: entry.size], view[entry.size :]
            if manifest_of(content).id != entry.file:
                wrong.append(index)
            elif entry.file in self.missing:
                verified.append((entry.file, content, self._entries_with(entry.file)))
        with file_errors(self.state.root):
            self.state.announce(entry for _, _, entries in verified for entry in entries)
            for file, content, entries in verified:
                if file in self.missing and file not in self._placing:
                    self.staging.write(file, content)
                    yield from self._place(entries, b"")
                    self.result.transferred += len(content)
        return wrong

    def store_staged(self, file: str, hashes: bytes) -> Steps[None]:
        """Place verified content that is staged under its file id. `hashes` is as in `HashedFile`."""
        entries = self._entries_with(file)
        with file_errors(self.state.root):
            self.state.announce(entries)
            yield from self._editor.run(self._place(entries, hashes))

    def finish(self, reason: str) -> Steps[dict[str, HashedFile]]:
        """Delete obsolete files if all content has arrived, and save the state.

        Args:
            reason: Why the content that is still missing has not arrived.

        Returns:
            The files that have the content of the manifest, by path.
        """
        return self._editor.run(self._finish(reason))

    def _finish(self, reason: str) -> Steps[dict[str, HashedFile]]:
        for indexes in self.missing.values():
            self.result.failed.update({self.manifest.entries[index].path: reason for index in indexes})
        with file_errors(self.state.root):
            if not self.missing:
                if self.deletes:
                    yield from self._delete_obsolete(only_obstacles=False)
                self.state.clear_staging()
            for path, copy in self.state.unreported.items():
                if os.path.lexists(join(self.state.root, copy)):
                    self.result.conflicts.setdefault(path, copy)
            self.state.save()
        return {
            entry.path: tracked.hashed
            for key, entry in self._listed.items()
            if (tracked := self.state.files.get(key)) and tracked.hashed and tracked.hashed.file == entry.file
        }

    @contextlib.contextmanager
    def _reporting(self, path: str) -> Iterator[None]:
        """Report an OSError as the failure of one path. A full disk ends the whole update."""
        try:
            yield
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise
            self.result.failed[path] = error.strerror or str(error)

    # --- comparing

    def _compare(self, index: int, entry: FolderEntry) -> Steps[None]:
        parent = entry.path.rpartition("/")[0]
        if parent in self.result.failed:
            raise OSError(errno.EINVAL, "Its directory was not fetched")
        if not self.state.rules.is_legal(entry.path):
            raise OSError(errno.EINVAL, "The name is not allowed on this system")
        other = self._listed.setdefault(self.state.rules.key(entry.path), entry)
        if other is not entry:
            raise OSError(errno.EINVAL, f"The name collides with {other.path} on this file system")
        found = None
        if parent not in self._new_directories:
            with contextlib.suppress(FileNotFoundError):
                found = os.lstat(self._editor.locate(entry.path))
        if found is not None and is_real_directory(found):
            self._check_unprotected(entry.path, found)
        if not entry.file:
            if found is None or not is_real_directory(found):
                self._new_directories[entry.path] = entry
        elif found is not None and (yield from self._adopt(entry, found)):
            self.result.unchanged += 1
        else:
            self.missing.setdefault(entry.file, []).append(index)
            self._needed_bytes += max(0, entry.size - (0 if found is None else found.st_size))

    def _check_unprotected(self, path: str, found: os.stat_result) -> None:
        if is_data_directory(self._editor.locate(path)):
            raise OSError(errno.EPERM, "It is the data directory of a peer")
        # A file system may have aliases that the manifest's validation cannot know, such as P2P-SY~1 on Windows.
        may_be_alias = "/" not in path and found.st_ino and not self.is_dry_run
        if may_be_alias and os.path.samestat(found, os.lstat(self._editor.locate(STATE_DIRECTORY))):
            raise OSError(errno.EPERM, f"It is another name of {STATE_DIRECTORY}")

    def _adopt(self, entry: FolderEntry, found: os.stat_result) -> Steps[bool]:
        """Return whether the local file has the content of `entry`. If so, update its metadata and its record."""
        if not stat.S_ISREG(found.st_mode) or found.st_size != entry.size:
            return False
        full, tracked = self._editor.locate(entry.path), self.state.files.get(self.state.rules.key(entry.path))
        hashed = None if tracked is None else tracked.hashed
        if hashed is None or hashed.stamp != FileStamp.of(full, found):
            hashed = yield from hash_path(full)
        if hashed is None or hashed.file != entry.file:
            return False
        has_metadata = (found.st_mtime_ns, bool(found.st_mode & stat.S_IXUSR)) == (entry.modified, entry.executable)
        is_recorded = tracked is not None and tracked.hashed is hashed and tracked.ids == (entry.file,)
        if not (has_metadata or self.is_dry_run):
            set_metadata(self._editor.locate(entry.path), entry)
        if not (has_metadata and is_recorded):
            is_written = tracked is not None and entry.file in tracked.written_ids
            self._editor.track(entry, hashed.hashes, is_written)
        return True

    def _check_disk_space(self) -> None:
        usage = shutil.disk_usage(self.state.root)
        # Staged content has its space already, apart from partial files, which check their own.
        staged = sum(each.stat().st_size for each in os.scandir(self.staging.directory))
        if usage.total and self._needed_bytes - staged > usage.free:
            raise FileError(
                f"Not enough disk space: {self.state.root} needs {(self._needed_bytes - staged) / 1e6:,.0f} MB, but "
                f"only {usage.free / 1e6:,.0f} MB are free. Free some space, and fetch it again."
            )

    def _predict(self) -> Steps[None]:
        """Report the changes that the update would make."""
        local = self._local_sources()
        if self.deletes:
            yield from self._delete_obsolete(only_obstacles=False)
        deleted = {*self.result.deleted}
        needed = [self.manifest.entries[index] for indexes in self.missing.values() for index in indexes]
        for entry in [*self._new_directories.values(), *needed]:
            with self._reporting(entry.path), contextlib.suppress(FileNotFoundError, NotADirectoryError):
                full = self._editor.locate(entry.path)
                is_vacated = entry.path in deleted or entry.path in self.result.conflicts
                if is_vacated or self._would_be_pruned(entry.path, full, deleted):
                    continue
                if not (entry.file and (yield from self._editor.is_unedited(entry.path))):
                    self._editor.keep_as_conflict(entry.path)
        self.result.written += [entry.path for entry in needed]
        self.result.transferred = sum({each.file: each.size for each in needed if each.file not in local}.values())

    def _would_be_pruned(self, path: str, full: str, deleted: set[str]) -> bool:
        """Return whether a path is a directory that `deletes` leaves without files."""
        if not (self.deletes and is_real_directory(os.lstat(full))):
            return False
        below = (os.path.join(directory, name) for directory, _, names in os.walk(full) for name in names)
        return all(path + each[len(full) :].replace(os.sep, "/") in deleted for each in below)

    # --- changing

    def _local_sources(self) -> dict[str, list[str]]:
        """Return the paths that may hold missing content, by file id."""
        sources = dict[str, list[str]]()
        for tracked in self.state.files.values():
            for file in tracked.ids:
                if file in self.missing:
                    sources.setdefault(file, []).append(tracked.path)
        return sources

    def _stage_local_content(self) -> Steps[list[HashedFile]]:
        """Stage the missing content that an interrupted fetch has left, or that the target has under another name."""
        if _EMPTY_FILE in self.missing:
            self.staging.write(_EMPTY_FILE, b"")
        staged = dict[str, HashedFile]()
        for file in os.listdir(self.staging.directory):
            if file in self.missing and (hashed := (yield from self.staging.verify(file))) is not None:
                staged[file] = hashed
        for file, paths in self._local_sources().items():
            for path in paths:
                if file in staged:
                    break
                with contextlib.suppress(OSError):
                    yield from self.staging.copy(file, self._editor.locate(path))
                    if (hashed := (yield from self.staging.verify(file))) is not None:
                        staged[file] = hashed
            yield
        return [*staged.values()]

    def _entries_with(self, file: str) -> list[FolderEntry]:
        return [self.manifest.entries[index] for index in self.missing[file]]

    def _place(self, entries: list[FolderEntry], hashes: bytes) -> Steps[None]:
        """Place staged content at the paths of all entries that have it. If this is cancelled, it stays missing."""
        file = entries[0].file
        self._placing.add(file)
        try:
            for entry in entries:
                with self._reporting(entry.path):
                    name = file if entry is entries[-1] else f"{file}.copy"
                    if name != file:
                        yield
                        yield from self.staging.copy(name, self.staging.path(file))
                    yield from self._editor.place(entry, self.staging.path(name), hashes)
            del self.missing[file]
        finally:
            self._placing.remove(file)

    def _delete_obsolete(self, only_obstacles: bool) -> Steps[None]:
        """Delete what earlier fetches have written, and the manifest no longer lists.

        Args:
            only_obstacles: Delete only what is in the way, because a file has become a directory or vice versa.
        """
        for key, tracked in [*self.state.files.items()]:
            is_obsolete = key not in self._listed or not self._listed[key].file
            is_selected = not only_obstacles or key in self._listed or self._is_below_file(key)
            # An earlier round of this loop may have dropped the record, to use its name for a conflict copy.
            if is_obsolete and tracked.written_ids and is_selected and key in self.state.files:
                with self._reporting(tracked.path):
                    yield from self._editor.delete(tracked.path)
                yield
        for key, path in sorted(self.state.directories.items(), reverse=True):
            is_obsolete = key not in self._listed or bool(self._listed[key].file)
            if is_obsolete and (not only_obstacles or key in self._listed or self._is_below_file(key)):
                self._editor.delete_directory(path)

    def _is_below_file(self, key: str) -> bool:
        while key := key.rpartition("/")[0]:
            if key in self._listed:
                return bool(self._listed[key].file)
        return False
