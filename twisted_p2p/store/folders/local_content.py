"""Finds the missing content of an update on the local disk: in the staging directory, or under another name."""

import contextlib
import os
import shutil

import attrs

from twisted_p2p.store.folders import staging_room
from twisted_p2p.store.folders.deletions import Deletions
from twisted_p2p.store.folders.file_hashing import HashedFile, Steps, join, manifest_of
from twisted_p2p.store.folders.renames import Renames
from twisted_p2p.store.folders.staging import StagingArea
from twisted_p2p.store.folders.target_state import TrackedFile
from twisted_p2p.store.folders.update_plan import UpdatePlan

_EMPTY_FILE = manifest_of(b"").id


@attrs.define(eq=False, repr=False)
class LocalContent:
    """The content that one update need not download. Every method blocks on the disk, and may raise OSError."""

    plan: UpdatePlan
    staging: StagingArea
    deletions: Deletions
    renames: Renames

    def sources(self) -> dict[str, list[TrackedFile]]:
        """Return the files that may hold missing content, by file id."""
        sources = dict[str, list[TrackedFile]]()
        for tracked in self.plan.state.files.values():
            for file in tracked.ids:
                if file in self.plan.missing:
                    sources.setdefault(file, []).append(tracked)
        return sources

    def renamed_files(self) -> list[str]:
        """Return the missing file ids that a file has which the update deletes. Moving it takes no space."""
        return [
            file for file, sources in self.sources().items() if any(self._is_deleted(each, file) for each in sources)
        ]

    def stage(self, spare_bytes: float, is_holding: bool) -> Steps[list[HashedFile]]:
        """Stage the missing content that an interrupted fetch has left, or that the target has under another name.

        A renamed file is passed to `renames` instead, if it can keep its old name until the switch.

        Args:
            spare_bytes: The space that remains free after the update.
            is_holding: Whether the disk has room to leave all files of the target as they are.
        """
        missing = self.plan.missing
        if _EMPTY_FILE in missing:
            self.staging.write(_EMPTY_FILE, b"")
        staged = dict[str, HashedFile]()
        for file in os.listdir(self.staging.directory):
            if file in missing and (hashed := (yield from self.staging.verify(file))) is not None:
                staged[file] = hashed
        for file, sources in self.sources().items():
            size = self.plan.entries_with(file)[0].size
            for tracked in sorted(sources, key=lambda each: not self._is_deleted(each, file)):
                if file in staged or file not in missing:
                    break
                with contextlib.suppress(OSError):
                    is_deleted, is_replaced = self._is_deleted(tracked, file), self._is_replaced(tracked)
                    is_renamed = (
                        is_deleted and self._may_move(file) and (is_holding or self._waits_freely(tracked, file))
                    )
                    if is_renamed and (yield from self.renames.add(file, tracked)):
                        break
                    # A file that is replaced is moved only for lack of space, because its path is empty meanwhile.
                    must_move = not is_holding and (
                        not self.deletions.is_linked(tracked.path) if is_deleted else is_replaced and size > spare_bytes
                    )
                    hashed = (yield from self._move_to_staging(tracked, file)) if must_move else None
                    if hashed is None and (not staged or self._has_room_to_copy(file, size)):
                        yield from self.staging.copy(file, self.plan.editor.locate(tracked.path))
                        hashed = yield from self.staging.verify(file)
                        spare_bytes -= size * is_replaced
                    if hashed is not None:
                        staged[file] = hashed
            yield
        return [*staged.values()]

    def _is_deleted(self, tracked: TrackedFile, file: str) -> bool:
        """Return whether this update deletes a tracked file and can take its content, provided that this is `file`."""
        return (
            self.plan.deletes
            and file in tracked.written_ids
            and self.plan.is_obsolete(tracked.path, is_directory=False)
            and not self.deletions.is_in_use(tracked.path)
            # Only content for a single path can be renamed during the switch.
            and not (len(self.plan.missing.get(file, ())) > 1 and self.deletions.is_linked(tracked.path))
        )

    def _is_replaced(self, tracked: TrackedFile) -> bool:
        entry = self.plan.listed.get(self.plan.state.rules.key(tracked.path))
        is_needed = entry is not None and entry.file in self.plan.missing and entry.file not in tracked.ids
        return is_needed and (self.plan.selects is None or self.plan.selects(tracked.path, False))

    def _has_room_to_copy(self, file: str, size: int) -> bool:
        """Return whether content fits beside the files that it replaces. If not, it is downloaded in its turn."""
        if all(entry.path in self.plan.absent for entry in self.plan.entries_with(file)):
            return True
        usage = shutil.disk_usage(self.plan.state.root)
        return not usage.total or size <= usage.free - staging_room.HEADROOM

    def _waits_freely(self, tracked: TrackedFile, file: str) -> bool:
        """Return whether a renamed file keeps its old name: it is not in the way, and takes no space or has readers."""
        is_new_path = self.plan.entries_with(file)[0].path in self.plan.absent
        return (is_new_path or self.deletions.is_linked(tracked.path)) and not self.deletions.is_obstacle(tracked.path)

    def _may_move(self, file: str) -> bool:
        return all(self._is_writable(entry.path) for entry in self.plan.entries_with(file))

    def _move_to_staging(self, tracked: TrackedFile, file: str) -> Steps[HashedFile | None]:
        if not self._may_move(file):
            return None
        hashed = yield from self.plan.editor.move_out(tracked.path, file, self.staging.path(file))
        if hashed is not None and self.plan.is_obsolete(tracked.path, is_directory=False):
            self.plan.result.deleted.append(tracked.path)
        return hashed

    def _is_writable(self, path: str) -> bool:
        """Return whether the nearest existing directory of a path permits new entries."""
        path = path.rpartition("/")[0]
        while path in self.plan.new_directories:
            path = path.rpartition("/")[0]
        return os.access(join(self.plan.state.root, path), os.W_OK)
