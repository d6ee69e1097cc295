"""Scans a source folder into a manifest, and hashes only the files that have changed since the previous scan."""

from __future__ import annotations

import contextlib
import fnmatch
import os
import re
import stat
import time
from collections.abc import Mapping, Sequence

import attrs
import msgspec

from twisted_p2p.core.files.manifest import FILE_MAX
from twisted_p2p.core.folders import manifest as limits
from twisted_p2p.core.folders.manifest import STATE_DIRECTORY, FolderEntry, FolderManifest, path_problem
from twisted_p2p.errors import FileError
from twisted_p2p.store.folders.filehashing import (
    FileStamp,
    HashedFile,
    Steps,
    enclosing_data_directory,
    hash_path,
    is_data_directory,
    is_real_directory,
    join,
)
from twisted_p2p.store.folders.targetstate import read_version
from twisted_p2p.store.sharedfiles import CTIME_GRANULARITY_NS

HASH_ATTEMPTS = 3
"""How often a file that changes while it is being read is hashed."""
_ENTRIES_PER_STEP = 100


class ExcludePatterns:
    """Shell patterns. One with a "/" matches the path from the root, and any other a name at any depth.

    A trailing "/" restricts a pattern to directories.
    """

    def __init__(self, patterns: Sequence[str]) -> None:
        self._rules = [
            (
                re.compile(fnmatch.translate(pattern.removeprefix("./").strip("/"))),
                "/" in pattern.rstrip("/"),
                pattern.endswith("/"),
            )
            for pattern in patterns
        ]

    def match(self, path: str, is_directory: bool) -> bool:
        """Return whether a path is excluded."""
        return any(
            (is_directory or not needs_directory) and rule.match(path if is_anchored else path.rpartition("/")[2])
            for rule, is_anchored, needs_directory in self._rules
        )


def _ancestry(path: str) -> list[str]:
    """Return the directories that lead to a path, and the path itself, without the root."""
    return [path[:at] for at, char in enumerate(f"{path}/") if char == "/" and at]


@attrs.define(eq=False, repr=False)
class FolderScan:
    """One scan of a source folder. Every method blocks on the disk.

    Attributes:
        cache: The `files` of the previous scan.
        previous_mounts: The `mounts` of the previous scan.
        published_as: The folder's name and its publisher's id.
        files: The hashed files by path.
        mounts: The directories that are mount points. The root is "".
        skipped: The reason for each path that was left out, except for excluded ones.
    """

    root: str
    exclude: ExcludePatterns
    cache: Mapping[str, HashedFile] = attrs.field(factory=dict)
    previous_mounts: Sequence[str] = ()
    published_as: tuple[str, str] | None = attrs.field(default=None, kw_only=True)
    files: dict[str, HashedFile] = attrs.field(factory=dict)
    mounts: list[str] = attrs.field(factory=list)
    skipped: dict[str, str] = attrs.field(factory=dict)
    _entries: list[FolderEntry] = attrs.field(factory=list)
    _unread: list[tuple[str, int]] = attrs.field(factory=list)
    """The directories that remain to be listed, each with its device."""

    def run(self) -> Steps[FolderManifest]:
        """Scan the folder.

        Raises:
            FileError: The manifest would be incomplete, which would make receivers delete files.
        """
        if (data_dir := enclosing_data_directory(self.root)) is not None:
            raise self._error(f"{data_dir} is the data directory of a peer, and holds its private key")
        try:
            device = os.stat(self.root).st_dev
            self._add_directory("", device, os.stat(os.path.dirname(self.root)).st_dev)
        except OSError as error:
            raise self._error(f"{error.strerror}. Check that its disk is mounted") from None
        while self._unread:
            yield from self._scan_directory(*self._unread.pop())
        for path in {*self.previous_mounts} - {*self.mounts}:
            # Automounters remove the mount point together with the disk.
            if not any(self.exclude.match(each, is_directory=True) for each in _ancestry(path)):
                raise self._unmounted(path)
        if not self._entries or (self.cache and not self.files):
            raise self._error("it contains no files. Check that its disk is mounted")
        try:
            # A disk that is unmounted during the scan looks as if its remaining files had been deleted.
            is_present = all(os.path.ismount(join(self.root, path)) for path in self.mounts)
            is_present = is_present and os.stat(self.root).st_dev == device
        except OSError:
            is_present = False
        if not is_present:
            raise self._error("it was moved or unmounted during the scan")
        manifest = FolderManifest.of(self._entries)
        if len(manifest.data) > limits.MAX_MANIFEST_BYTES:
            raise self._error(f"its manifest exceeds {limits.MAX_MANIFEST_BYTES >> 20} MiB. Share it in parts")
        return manifest

    def _add_directory(self, path: str, device: int, parent_device: int) -> None:
        if device != parent_device:
            self.mounts.append(path)
        elif path in self.previous_mounts:
            raise self._unmounted(path)
        self._unread.append((path, device))

    def _scan_directory(self, directory: str, device: int) -> Steps[None]:
        self._check_not_linked(directory)
        try:
            names = os.listdir(join(self.root, directory))
        except FileNotFoundError:
            return
        except OSError as error:
            raise self._unreadable(directory, error) from None
        for number, name in enumerate(names):
            path = f"{directory}/{name}" if directory else name
            try:
                if name != STATE_DIRECTORY:
                    yield from self._scan_entry(path, device)
            except FileNotFoundError:
                pass  # deleted since the listing
            except OSError as error:
                if not self.exclude.match(path, is_directory=True):
                    raise self._unreadable(path, error) from None
            if len(self._entries) > limits.MAX_ENTRIES:
                raise self._error(f"it has more than {limits.MAX_ENTRIES:,} files and directories. Share it in parts")
            if number % _ENTRIES_PER_STEP == 0:
                yield
        self._check_not_linked(directory)

    def _check_not_linked(self, directory: str) -> None:
        """Refuse a directory whose path leads through a link by now, because its entries may be outside the folder."""
        for path in _ancestry(directory):
            with contextlib.suppress(OSError):
                if not is_real_directory(os.lstat(join(self.root, path))):
                    raise self._error(f"{path} was replaced by a link or a file during the scan. Share it again")

    def _scan_entry(self, path: str, parent_device: int) -> Steps[None]:
        full = join(self.root, path)
        found = os.lstat(full)
        is_directory = is_real_directory(found)
        if self.exclude.match(path, is_directory):
            return
        sendable = path.encode(errors="replace").decode()
        if problem := "its name is not valid UTF-8" if sendable != path else path_problem(path):
            self.skipped[sendable] = problem
        elif is_directory and is_data_directory(full):
            self.skipped[path] = "it is the data directory of a peer"
        elif is_directory and self._is_own_copy(full):
            self.skipped[path] = "it is a fetched copy of this folder"
        elif is_directory:
            self._entries.append(FolderEntry(path))
            self._add_directory(path, found.st_dev, parent_device)
        elif not stat.S_ISREG(found.st_mode):
            is_link = stat.S_ISLNK(found.st_mode) or stat.S_ISDIR(found.st_mode)
            self.skipped[path] = "it is a symbolic link" if is_link else "it is not a regular file"
        elif found.st_size > FILE_MAX:
            self.skipped[path] = f"it is larger than {FILE_MAX >> 40} TiB"
        elif (hashed := (yield from self._hash(path, full, found))) is None:
            self.skipped[path] = "it kept changing while it was being read"
        else:
            self.files[path] = hashed
            modified = max(-(2**63), min(hashed.stamp.modified, 2**63 - 1))
            is_executable = bool(found.st_mode & stat.S_IXUSR)
            self._entries.append(FolderEntry(path, hashed.file, hashed.stamp.size, modified, is_executable))

    def _is_own_copy(self, directory: str) -> bool:
        """Return whether `directory` is a copy of this folder. If published, it would nest again with each fetch."""
        version = read_version(directory)
        return version is not None and (version.name, version.publisher) == self.published_as

    def _hash(self, path: str, full: str, found: os.stat_result) -> Steps[HashedFile | None]:
        cached = self.cache.get(path)
        if cached is not None and cached.stamp.changed and cached.stamp == FileStamp.of(full, found):
            return cached
        for _ in range(HASH_ATTEMPTS):
            began = time.time_ns()
            hashed = yield from hash_path(full)
            if hashed is not None and abs(began - hashed.stamp.changed) < CTIME_GRANULARITY_NS:
                # A further edit could leave the stamp unchanged, so the next scan must hash the file again.
                return msgspec.structs.replace(hashed, stamp=hashed.stamp._replace(changed=0))
            if hashed is not None:
                return hashed
        # Keeping the previous entry prevents receivers from deleting their copy.
        return cached

    def _unmounted(self, path: str) -> FileError:
        return self._error(
            f"the disk at {join(self.root, path)} is no longer mounted. Mount it, or unshare the folder and "
            "share it again"
        )

    def _unreadable(self, path: str, error: OSError) -> FileError:
        return self._error(f"cannot read {join(self.root, path)}: {error.strerror}. Make it readable, or exclude it")

    def _error(self, cause: str) -> FileError:
        return FileError(f"Cannot share {self.root}: {cause}.".encode(errors="replace").decode())
