"""Plays a seeded history in which each update is disturbed at random steps.

The disturbances are kills, full disks, local edits and newer versions. No local edit may be lost, and as long as the
disk has room, no file may be replaced or removed before the download of its version has ended.
Every third history has no hard links.
"""

import contextlib
import errno
import os
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any
from unittest import mock

from tests.nodes.folders.histories import FolderHistory, InjectedCrash, crashing
from tests.nodes.folders.small_disks import SmallDisks, bytes_used, without_hard_links
from tests.nodes.folders.trees import LINK, finish, read_files
from twisted_p2p import FileError, FolderIncomplete
from twisted_p2p.core.folders.manifest import FolderEntry
from twisted_p2p.nodes.folders import update_run
from twisted_p2p.nodes.folders.content_download import FolderTransfer
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.store.folders import file_updates, staging, staging_room, target_state
from twisted_p2p.store.folders.apply_manifest import FolderUpdate
from twisted_p2p.store.folders.copy_audit import CopyAudit
from twisted_p2p.store.folders.file_updates import TargetEditor
from twisted_p2p.system import disk

ROUNDS = 5


class DisturbedHistory(FolderHistory):
    """One history.

    Attributes:
        seen: How often each kind of disturbance and check has occurred.
        old_files: The files that the target had when the update to the current version began.
    """

    def __init__(self, seed: int, root: Path) -> None:
        super().__init__(seed, root)
        self.seen, self.old_files = Counter[str](), dict[str, bytes]()
        self.has_room, self.is_downloading = True, False
        self.edit_rate = self.version_rate = 0.0

    def play(self) -> None:
        for number in range(ROUNDS):
            for _ in range(self.rng.randint(2, 8) if number else 15):
                self._change(self.source, self._published_content)
            self._release(number)
            self.network.result(self.publisher.share(self.source))
            for _ in range(self.rng.randint(1, 3) if number else 0):
                self._disturbed_fetch()
                self._check_no_edit_is_lost()
            self.network.result(self.publisher.share(self.source))
            if number in (0, ROUNDS - 1) or self.rng.random() < 0.5:
                self.network.result(self._fetch())
                self._check_no_edit_is_lost()
                self._check_trees_are_equal()
                self._check_files_are_separate()
                self._check_a_follower_would_find_no_difference()

    def _release(self, number: int) -> None:
        """Rename a directory, change some of its files, and redirect a link to it."""
        old, new, current = (self.source / name for name in (f"v{number - 1}", f"v{number}", "current"))
        if old.is_dir() and not old.is_symlink():
            old.rename(new)
        for name in self.rng.sample(["w", "x", "y", "z"], 2 if number else 4):
            with contextlib.suppress(OSError):  # an earlier change may have put anything there
                new.mkdir(exist_ok=True)
                (new / name).unlink(missing_ok=True)
                (new / name).write_bytes(self._published_content())
        if sys.platform != "win32" and (current.is_symlink() or not current.exists()):
            current.unlink(missing_ok=True)
            current.symlink_to(new.name)

    def _disturbed_fetch(self) -> None:
        rng, self.has_room = self.rng, self.rng.random() < 0.7
        self.edit_rate, self.version_rate = rng.choice([0, 0.05, 0.2]), rng.choice([0, 0, 0.1])
        with contextlib.ExitStack() as stack:
            stack.enter_context(self._observing())
            if not self.has_room:
                stack.enter_context(rng.choice([self._small_disk, self._failing_writes])())
            if rng.random() < 0.4:
                stack.enter_context(crashing(rng.randrange(100)))
            try:
                self.seen["lacked room"] += self.network.result(self._fetch(), 300).lacked_room
            except InjectedCrash:
                self.seen["kill"] += 1
            except FolderIncomplete as error:
                assert self.edit_rate or self.version_rate or not self.has_room, error
                self.seen["incomplete"] += 1
            except FileError as error:
                assert not self.has_room, error
                self.seen["full disk"] += 1

    @contextlib.contextmanager
    def _small_disk(self) -> Iterator[None]:
        disks = SmallDisks()
        disks.sizes[self.target] = bytes_used(self.target) + self.rng.choice([0, 40, 5_000, 1_200_000])
        with disks.enforced(), mock.patch.object(staging_room, "HEADROOM", 0):
            yield

    @contextlib.contextmanager
    def _failing_writes(self) -> Iterator[None]:
        """Fail some consecutive writes of any kind, although the disk reports free space."""
        first, calls = self.rng.randrange(12), count()
        failing = range(first, first + self.rng.choice([1, 1, 3, 1_000]))

        def unreliable(write: Any) -> Any:
            def write_or_fail(*arguments: Any, **keywords: Any) -> Any:
                if next(calls) in failing:
                    raise OSError(errno.EDQUOT, "Quota exceeded")
                return write(*arguments, **keywords)

            return write_or_fail

        writers = (
            (staging, "write_all"),
            (target_state, "write_all"),
            (target_state, "write_file"),
            (disk, "write_at"),
        )
        with contextlib.ExitStack() as stack:
            for module, name in writers:
                stack.enter_context(mock.patch.object(module, name, unreliable(getattr(module, name))))
            yield

    @contextlib.contextmanager
    def _observing(self) -> Iterator[None]:
        """Call `_between_steps` between all steps of an update, and edit files that are about to be replaced."""
        run_steps, compare, download = TargetEditor.run, FolderUpdate.compare, FolderTransfer.run
        place = TargetEditor.place
        real_calls = {name: getattr(os, name) for name in ("unlink", "rename", "mkdir", "rmdir", "utime")}

        def observed_steps(editor: TargetEditor, steps: Any) -> Any:
            steps = run_steps(editor, steps)
            with contextlib.closing(steps):
                while True:
                    with mock.patch.multiple(os, **real_calls):  # The user is not killed with the peer.
                        self._between_steps()
                    try:
                        next(steps)
                    except StopIteration as end:
                        return end.value
                    yield

        def observed_place(editor: TargetEditor, entry: FolderEntry, *arguments: Any) -> Any:
            if self.rng.random() < 2 * self.edit_rate:
                self._edit(lambda: self._overwrite(entry.path))
            return place(editor, entry, *arguments)

        def observed_compare(update: FolderUpdate) -> Any:
            self.old_files = read_files(self.target)
            return compare(update)

        async def observed_download(transfer: FolderTransfer) -> str:
            self.is_downloading = bool(transfer.update.missing)
            try:
                return await download(transfer)
            finally:
                self._check_old_files()
                self.is_downloading = False

        with (
            mock.patch.object(TargetEditor, "run", observed_steps),
            mock.patch.object(TargetEditor, "place", observed_place),
            mock.patch.object(FolderUpdate, "compare", observed_compare),
            mock.patch.object(FolderTransfer, "run", observed_download),
            mock.patch.object(update_run, "_log"),
            # Otherwise the speed of the machine would decide which files are hashed again.
            mock.patch.object(file_updates, "_CLOCK_TICK_NS", -1 if self.rng.random() < 0.7 else 10**18),
        ):
            yield

    def _between_steps(self) -> None:
        self._check_old_files()
        if self.rng.random() < self.edit_rate:
            self._edit(lambda: self._change(self.target, self._local_content))
        if self.rng.random() < self.version_rate:
            self.seen["version"] += 1
            self._change(self.source, self._published_content)
            self.publisher.share(self.source).addErrback(lambda _: None)

    def _local_content(self) -> bytes:
        return b"local:" + self.rng.randbytes(11)

    def _overwrite(self, path: str) -> None:
        if not read_files(self.target).get(path, LINK).startswith(LINK):
            (self.target / path).write_bytes(self._local_content())

    def _edit(self, change: Callable[[], None]) -> None:
        self.seen["edit"] += 1
        self._check_no_edit_is_lost()
        before = read_files(self.target)
        change()
        after = read_files(self.target)
        self.edits = {content for content in after.values() if content.startswith(b"local:")}
        self.old_files = {path: old for path, old in self.old_files.items() if before.get(path) == after.get(path)}

    def _check_old_files(self) -> None:
        if self.has_room and self.is_downloading:
            self.seen["check"] += 1
            files = read_files(self.target)
            changed = [path for path, content in self.old_files.items() if files.get(path) != content]
            assert not changed, f"changed during the download: {changed}"

    def _check_a_follower_would_find_no_difference(self) -> None:
        """A stamp that the update has left outdated would make a healthy mirror report a problem."""
        held = internals_of(self.receiver).serving.folders.current[os.path.realpath(self.target), False]
        path = finish(CopyAudit.of(held.root, held.manifest, held.files).find_difference())
        assert not path, f"{path} seems to have changed"

    def _check_files_are_separate(self) -> None:
        for path in read_files(self.source).keys() & read_files(self.target).keys():
            assert (self.target / path).lstat().st_nlink == 1, f"{path} has a second name"


def play_disturbed(seed: int) -> Counter[str]:
    """Play the history of a seed, and return `DisturbedHistory.seen`. Every third has no hard links."""
    with tempfile.TemporaryDirectory() as root, contextlib.nullcontext() if seed % 3 else without_hard_links():
        history = DisturbedHistory(seed, Path(root))
        try:
            history.play()
        except Exception as error:
            command = f"from tests.nodes.folders.disturbed import play_disturbed; play_disturbed({seed})"
            raise AssertionError(f"To reproduce: python -c '{command}'") from error
        return history.seen
