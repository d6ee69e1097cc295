"""Renames the files of a target during the switch, without copying them.

Until the switch, a renamed file has only its old name, so that no edit can reach the new one. During the switch it has
both names, as hard links. On a file system without hard links, it is moved.

Only an update with `--delete` renames. The file is hashed when the download ends; if it was edited by then, the
published content is downloaded after all. It loses its old name after the links have been redirected.

- The file is copied if a link still leads to its old name, if it has other hard links, or if the version has its
  content at several new paths.
- If the disk lacks the room, a file whose content has several new paths is moved before the download, and so is one
  that replaces another file or is in the way. A file that a remaining link leads to is never moved that early.
- If the file is edited during the switch, the edit stays under the old name, and the new path fails.
- If the process ends during the switch, both names may be one file until the next fetch with `--delete` ends. An edit
  then shows under both, and becomes a conflict copy.
"""

import contextlib
import errno
import os
import shutil
from collections.abc import Callable
from enum import Enum, auto

import attrs

from twisted_p2p.core.folders.manifest import FolderEntry
from twisted_p2p.store.folders import staging_room
from twisted_p2p.store.folders.file_hashing import FileStamp, HashedFile, Steps, hash_path, stamp_of
from twisted_p2p.store.folders.staging import StagingArea
from twisted_p2p.store.folders.target_state import TrackedFile
from twisted_p2p.store.folders.update_plan import UpdatePlan
from twisted_p2p.store.partial_downloads import NO_ROOM

EDITED = "The file was changed under its old name while it was being renamed"
NO_ROOM_FOR_COPY = "A link still leads to its old name, and the disk has no room for a copy"


class _RenameState(Enum):
    ASSUMED = auto()
    """Only the stamp shows that the old file has the content."""
    VERIFIED = auto()
    LINKED = auto()
    """The old name and the staged or new name are one file."""
    SEPARATE = auto()
    """The staged or new file has no other name."""


@attrs.define(eq=False, repr=False)
class Rename:
    """The rename of the file at the path `old` to `entry`, which has this `index` in the manifest."""

    old: str
    index: int
    entry: FolderEntry
    hashed: HashedFile
    state: _RenameState


@attrs.define(eq=False, repr=False)
class Renames:
    """The renames of one update. Every method blocks on the disk, and may raise OSError.

    Call `add` for each, then `link`, `move_rest`, `place` for each, `drop_old_names` and `separate`.

    Attributes:
        pending: The renames by file id.
    """

    plan: UpdatePlan
    staging: StagingArea
    pending: dict[str, Rename] = attrs.field(factory=dict, init=False)

    def add(self, file: str, tracked: TrackedFile) -> Steps[bool]:
        """Take missing content from an obsolete file, and return whether that is possible without a copy."""
        plan, full, hashed = self.plan, self.plan.editor.locate(tracked.path), tracked.hashed
        if len(plan.missing[file]) > 1 or os.lstat(full).st_nlink > 1 or not os.access(os.path.dirname(full), os.W_OK):
            return False
        if hashed is None or hashed.stamp != stamp_of(full):
            hashed = yield from plan.editor.hash_file(tracked.path)
        if hashed is None or hashed.file != file:
            return False
        [index] = plan.missing.pop(file)
        self.pending[file] = Rename(tracked.path, index, plan.manifest.entries[index], hashed, _RenameState.ASSUMED)
        return True

    def withdraw_edited(self) -> Steps[bool]:
        """Have the content downloaded that an old name no longer has. Return whether there is any."""
        count = len(self.pending)
        for file, rename in [*self.pending.items()]:
            if not (yield from self._verify(rename)):
                self.plan.missing[file] = [self.pending.pop(file).index]
            yield
        return len(self.pending) < count

    def _verify(self, rename: Rename) -> Steps[bool]:
        """Return whether the old name still has the content."""
        editor = self.plan.editor
        with contextlib.suppress(OSError):
            if rename.state is _RenameState.VERIFIED and rename.hashed.stamp == stamp_of(editor.locate(rename.old)):
                return True
            hashed = yield from editor.hash_file(rename.old)
            if hashed is not None and hashed.file == rename.entry.file:
                rename.hashed = hashed
                rename.state = _RenameState.VERIFIED
                return True
        return False

    def _in_state(self, state: _RenameState) -> list[Rename]:
        failed = self.plan.result.failed
        return [each for each in self.pending.values() if each.state is state and each.entry.path not in failed]

    def link(self, must_stay: Callable[[str], bool]) -> Steps[None]:
        """Stage each file as a hard link if possible, or as a copy if its old name must stay."""
        editor = self.plan.editor
        for file, rename in self.pending.items():
            with self.plan.reporting(rename.entry.path):
                if not (yield from self._verify(rename)):
                    raise OSError(errno.EAGAIN, EDITED)
                if must_stay(rename.old):
                    yield from self._copy_if_room(rename)
                elif editor.link_out(rename.old, self.staging.path(file)):
                    stamp = stamp_of(self.staging.path(file))
                    rename.hashed = HashedFile(file, stamp, rename.hashed.hashes)
                    rename.state = _RenameState.LINKED
            yield

    def move_rest(self) -> Steps[None]:
        """Stage the files that could not be linked, which thereby lose their old names."""
        for rename in self._in_state(_RenameState.VERIFIED):
            with self.plan.reporting(rename.entry.path):
                if not (yield from self._verify(rename)):
                    raise OSError(errno.EAGAIN, EDITED)
                try:
                    self.plan.editor.move_unchecked(rename.old, self.staging.path(rename.entry.file))
                except OSError:
                    yield from self._copy(rename, rename.old)  # On Windows, an open file cannot be moved.
                else:
                    self.plan.result.deleted.append(rename.old)
                    rename.state = _RenameState.SEPARATE

    def _copy_if_room(self, rename: Rename) -> Steps[None]:
        """Stage a copy, or fail its path. The update has not planned for this space."""
        usage = shutil.disk_usage(self.staging.directory)
        if usage.total and rename.entry.size > usage.free - staging_room.HEADROOM:
            raise OSError(errno.EAGAIN, NO_ROOM_FOR_COPY)
        try:
            yield from self._copy(rename, rename.old)
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            with contextlib.suppress(OSError):
                os.unlink(self.staging.path(rename.entry.file))
            raise OSError(errno.EAGAIN, NO_ROOM_FOR_COPY) from error

    def _copy(self, rename: Rename, path: str) -> Steps[None]:
        file = rename.entry.file
        yield from self.staging.copy(file, self.plan.editor.locate(path))
        if (yield from self.staging.verify(file)) is None:
            raise OSError(errno.EAGAIN, EDITED)
        self.staging.sync([file])
        rename.state = _RenameState.SEPARATE

    def place(self, rename: Rename) -> Steps[None]:
        """Give a staged file its new name."""
        staged = self.staging.path(rename.entry.file)
        if rename.state is _RenameState.LINKED and rename.hashed.stamp != stamp_of(staged):
            hashed = yield from hash_path(staged)
            if hashed is None or hashed.file != rename.entry.file:
                raise OSError(errno.EAGAIN, EDITED)
        yield from self.plan.editor.place(rename.entry, staged, rename.hashed.hashes)

    def _placed_stamp(self, rename: Rename) -> FileStamp | None:
        tracked = self.plan.state.files.get(self.plan.state.rules.key(rename.entry.path))
        return tracked.hashed.stamp if tracked is not None and tracked.hashed is not None else None

    def drop_old_names(self, must_stay: Callable[[str], bool]) -> Steps[None]:
        """Remove the old name of each linked file that has not changed since it got its new one."""
        editor = self.plan.editor
        for rename in self._in_state(_RenameState.LINKED):
            with contextlib.suppress(OSError):
                stamps = {stamp_of(editor.locate(path)) for path in (rename.old, rename.entry.path)}
                if stamps == {self._placed_stamp(rename)} and not must_stay(rename.old):
                    editor.delete_unchecked(rename.old)
                    editor.track(rename.entry, rename.hashed.hashes, is_written=True)
                    rename.state = _RenameState.SEPARATE
            yield

    def separate(self) -> Steps[None]:
        """Deal with the files whose old name has remained.

        The new name gets a copy. If the file was edited, the new name is removed, and fails.
        """
        editor = self.plan.editor
        for rename in self._in_state(_RenameState.LINKED):
            entry, staged = rename.entry, self.staging.path(rename.entry.file)
            with self.plan.reporting(entry.path):
                found = os.lstat(editor.locate(entry.path))
                if found.st_nlink == 1 or found.st_ino != rename.hashed.stamp.inode:
                    continue
                try:
                    yield from self._copy(rename, entry.path)
                except OSError:
                    editor.delete_second_name(entry.path)
                    raise
                yield from editor.place(entry, staged, rename.hashed.hashes)
