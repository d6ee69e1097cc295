"""Records in a target folder which content earlier fetches have put there, so that local edits can be recognised.

A snapshot is written after each fetch. Before a fetch places a batch of files, it appends their paths and ids to a
journal, so that it recognises them after a crash. Conflict copies are journalled too, so that they are still reported.
Lost or damaged state is safe: unknown files count as local edits.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterable

import attrs
import msgspec

from twisted_p2p.core.folders.manifest import STATE_DIRECTORY, FolderEntry, path_problem
from twisted_p2p.core.folders.signedversions import FolderVersion
from twisted_p2p.errors import FileError
from twisted_p2p.store.folders.filehashing import HashedFile, is_real_directory, replace_file, write_all
from twisted_p2p.store.folders.pathrules import PathRules
from twisted_p2p.system import disk

_DAMAGE = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
_decode_journal_line = msgspec.json.Decoder(list[tuple[str, str]] | dict[str, str]).decode


class TrackedFile(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A file in the target that has had published content.

    Attributes:
        ids: The contents that are not a local edit: one, or several after an interrupted fetch.
        is_written: Whether a fetch wrote the first of `ids`, rather than found the file with that content.
        hashed: The last known state of the file.
    """

    path: str
    ids: tuple[str, ...]
    is_written: bool
    hashed: HashedFile | None = None

    @property
    def written_ids(self) -> tuple[str, ...]:
        """The contents that only a fetch has put at this path."""
        return self.ids if self.is_written else self.ids[1:]


class _TargetSnapshot(msgspec.Struct):
    files: list[TrackedFile]
    directories: list[str]


def read_version(root: str) -> FolderVersion | None:
    """Return the named version that the last fetch to a target began to apply, without locking the target."""
    with contextlib.suppress(OSError, *_DAMAGE), open(os.path.join(root, STATE_DIRECTORY, "version"), "rb") as file:
        return msgspec.json.decode(file.read(), type=FolderVersion)
    return None


@attrs.define(eq=False, repr=False)
class TargetState:
    """The state of one target. Every method blocks on the disk, and may raise OSError.

    Attributes:
        files: The tracked files, by `PathRules.key`.
        directories: The paths of the directories that fetches have created, by `PathRules.key`.
        unreported: The conflict copies that interrupted fetches were about to make, by original path.
    """

    root: str
    rules: PathRules = attrs.field(factory=PathRules)
    files: dict[str, TrackedFile] = attrs.field(factory=dict)
    directories: dict[str, str] = attrs.field(factory=dict)
    unreported: dict[str, str] = attrs.field(factory=dict)
    _journal: int = -1

    @property
    def staging(self) -> str:
        """The directory in which content is assembled before it is renamed into place."""
        return self._path("staging")

    def _path(self, name: str) -> str:
        return os.path.join(self.root, STATE_DIRECTORY, name)

    def lock(self) -> None:
        """Create the target and its state directory, and reserve them until `close`. Raises FileError."""
        with contextlib.suppress(FileExistsError):
            os.mkdir(self.root)
        for directory in (os.path.join(self.root, STATE_DIRECTORY), self.staging):
            with contextlib.suppress(FileExistsError):
                os.mkdir(directory, 0o700)
            if not is_real_directory(os.lstat(directory)):
                raise FileError(f"{directory} is not a directory. Remove it, or choose another target.")
        self._journal = disk.open_file(self._path("journal"), os.O_RDWR | os.O_CREAT | disk.NO_LINK, 0o600)
        try:
            disk.lock(self._journal)
        except BlockingIOError:
            raise FileError(f"Another fetch is writing to {self.root}. Wait until it has finished.") from None
        except OSError:
            pass  # Some network file systems have no locks.
        self.rules = PathRules.probe(self.staging)

    def load(self) -> None:
        """Read the snapshot, and replay the journal."""
        with contextlib.suppress(*_DAMAGE):
            snapshot = msgspec.json.decode(self._read("state"), type=_TargetSnapshot)
            self.files = {self.rules.key(each.path): each for each in snapshot.files if self._is_safe(each.path)}
            self.directories = {self.rules.key(path): path for path in snapshot.directories if self._is_safe(path)}
        for line in self._read("journal").splitlines():
            with contextlib.suppress(*_DAMAGE):
                record = _decode_journal_line(line)
                if isinstance(record, dict):
                    self.unreported |= {path: copy for path, copy in record.items() if self._is_safe(copy)}
                else:
                    self._apply((path, file) for path, file in record if self._is_safe(path))

    def _read(self, name: str) -> bytes:
        try:
            with open(self._path(name), "rb") as file:
                return file.read()
        except FileNotFoundError:
            return b""

    def _is_safe(self, path: str) -> bool:
        """Validate a stored path, because the state may have arrived with a copy of the target."""
        return not path_problem(path) and self.rules.is_legal(path)

    def announce_version(self, version: FolderVersion) -> None:
        """Record the version before the first change, so that an interrupted fetch also fixes the publisher."""
        if version != read_version(self.root):
            replace_file(self._path("version"), msgspec.json.encode(version), is_durable=False)

    def announce(self, entries: Iterable[FolderEntry]) -> None:
        """Record that these files and directories are about to be created."""
        intents = [(entry.path, entry.file) for entry in entries]
        if intents:
            self._append(intents)
            self._apply(intents)

    def announce_conflict(self, path: str, copy: str) -> None:
        """Record that `path` is about to be renamed to a conflict copy."""
        self._append({path: copy})

    def _append(self, record: object) -> None:
        os.lseek(self._journal, 0, os.SEEK_END)
        # The line feed comes first, because a crash may have left an incomplete line.
        write_all(self._journal, b"\n" + msgspec.json.encode(record))

    def _apply(self, intents: Iterable[tuple[str, str]]) -> None:
        for path, file in intents:
            key = self.rules.key(path)
            if not file:
                self.directories[key] = path
            elif (old := self.files.get(key)) is None:
                self.files[key] = TrackedFile(path, (file,), True)
            else:
                ids = old.ids if file in old.written_ids else (*old.ids, file)
                self.files[key] = TrackedFile(path, ids, old.is_written, old.hashed)

    def save(self) -> None:
        """Write the snapshot, and empty the journal."""
        snapshot = _TargetSnapshot([*self.files.values()], [*self.directories.values()])
        replace_file(self._path("state"), msgspec.json.encode(snapshot), is_durable=False)
        os.ftruncate(self._journal, 0)

    def clear_staging(self) -> None:
        """Delete staged content that is no longer needed."""
        shutil.rmtree(self.staging, ignore_errors=True)

    def close(self) -> None:
        """Release the target."""
        opened, self._journal = self._journal, -1
        if opened >= 0:
            os.close(opened)
