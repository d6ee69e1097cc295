"""Tests for scans and updates that are interrupted, or whose folder changes while they run."""

import contextlib
import errno
import os
import shutil
import stat
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.folders.histories import InjectedCrash, crashing_when
from tests.nodes.folders.trees import Tree, apply_tree, finish, manifest_for, read_files, read_tree, write_tree
from tests.systems import posix_only, skip_fsync
from twisted_p2p.errors import FileError
from twisted_p2p.store.folders.apply_manifest import FolderUpdate, open_target
from twisted_p2p.store.folders.change_report import FolderResult
from twisted_p2p.store.folders.file_hashing import Steps, manifest_of
from twisted_p2p.store.folders.scanning import ExcludePatterns, FolderScan
from twisted_p2p.store.folders.staging import StagingArea
from twisted_p2p.store.folders.target_state import TargetState

needs_links = posix_only("creating symbolic links needs a privilege on Windows")


def advance(steps: Steps[object], number: int) -> bool:
    """Run `number` steps, and return whether the operation is still unfinished."""
    return all(next(steps, True) is None for _ in range(number))


class InterferenceCase(SynchronousTestCase):
    """Provides a folder, and a directory outside it."""

    def setUp(self) -> None:
        base = Path(self.mktemp()).resolve()
        self.root, self.outside = base / "folder", base / "outside"
        write_tree(base, {"folder": None, "outside": None})

    def replace_with_link(self, path: str) -> None:
        shutil.rmtree(self.root / path)
        (self.root / path).symlink_to(self.outside)


class ScanTests(InterferenceCase):
    """Tests for `FolderScan`."""

    @needs_links
    def test_directory_that_becomes_a_link_between_any_two_steps_is_not_followed(self) -> None:
        for number in range(1, 4):
            self.setUp()
            write_tree(self.root, {"a": b"", "dir/deep/file": b"inside"})
            write_tree(self.outside, {"secret": b"secret", "deep/secret": b"secret"})
            scan = FolderScan(str(self.root), ExcludePatterns([]))
            steps = scan.run()
            self.assertTrue(advance(steps, number))
            self.replace_with_link("dir")
            self.assertRaisesRegex(FileError, "replaced by a link", finish, steps)
            self.assertEqual([path for path in scan.files if "secret" in path], [])

    def test_mount_point_that_disappeared_with_its_disk_is_refused_unless_excluded(self) -> None:
        write_tree(self.root, {"a": b"", "media": None})

        def scan(*exclude: str) -> list[str]:
            steps = FolderScan(str(self.root), ExcludePatterns(exclude), previous_mounts=["media/usb"]).run()
            return [entry.path for entry in finish(steps).entries]

        self.assertRaisesRegex(FileError, "usb is no longer mounted", scan)
        self.assertEqual((scan("usb/"), scan("/media")), (["a", "media"], ["a"]))


class UpdateTests(InterferenceCase):
    """Tests for `FolderUpdate`."""

    def update_steps(self, tree: Tree) -> Steps[None]:
        """Apply a tree with `deletes`, one step at a time."""
        with contextlib.closing(TargetState(str(self.root))) as state:
            open_target(state, is_dry_run=False)
            update = FolderUpdate(state, manifest_for(tree), FolderResult(state.root), deletes=True)
            yield from update.compare()
            yield from update.prepare()
            for index, *_ in [*update.missing.values()]:
                yield from update.store_batch([index], tree[update.manifest.entries[index].path] or b"")
            yield from update.finish("unavailable")

    @contextlib.contextmanager
    def disk_full_at(self, content: bytes) -> Iterator[None]:
        """Expect an update to fail, because the disk is full when it stages `content`."""
        write = StagingArea.write

        def write_or_fail(staging: StagingArea, name: str, data: bytes) -> None:
            if data == content:
                raise OSError(errno.ENOSPC, "No space left on device")
            write(staging, name, data)

        with mock.patch.object(StagingArea, "write", write_or_fail), self.assertRaisesRegex(FileError, "disk is full"):
            yield

    @needs_links
    def test_directory_that_becomes_a_link_between_any_two_steps_is_not_followed(self) -> None:
        skip_fsync(self)
        large = bytes(2**20 + 1)
        old = {"dir/changed": large, "dir/gone": b"2", "dir/gone too": large, "dir/swapped": b"3"}
        new = {"dir/changed": b"4", "dir/copy": b"4", "dir/new/file": b"5", "dir/swapped": None}
        for number in range(1, 100):
            self.setUp()
            apply_tree(self.root, old)
            write_tree(self.outside, old)
            before, steps = read_tree(self.outside), self.update_steps(new)
            if not advance(steps, number):
                break
            self.replace_with_link("dir")
            finish(steps)
            self.assertTrue(read_tree(self.outside) == before, f"changed after step {number}")
        self.assertGreater(number, 10)

    def test_conflict_copy_of_an_interrupted_fetch_is_reported_once_by_the_next_fetch(self) -> None:
        write_tree(self.root, {"a": b"mine"})
        tree = {"a": b"1", "b": b"2"}
        with self.disk_full_at(b"2"):
            apply_tree(self.root, tree)
        self.assertEqual(apply_tree(self.root, tree).conflicts, {"a": "a.conflict-1"})
        self.assertEqual(apply_tree(self.root, tree).conflicts, {})

    def test_delete_leaves_local_files_that_an_interrupted_fetch_was_about_to_replace(self) -> None:
        local = {"found": b"1", "own": b"mine"}
        write_tree(self.root, local | {"replaced": b"1"})
        apply_tree(self.root, {"found": b"1", "replaced": b"1"})
        with self.disk_full_at(b"2"):
            apply_tree(self.root, {"found": b"3", "own": b"3", "z": b"2"})
        with crashing_when(lambda: (self.root / "replaced").read_bytes() == b"3"), self.assertRaises(InjectedCrash):
            apply_tree(self.root, {"replaced": b"3"})
        result = apply_tree(self.root, {}, delete=True)
        self.assertEqual((read_files(self.root), result.deleted), (local, ["replaced"]))

    def test_delete_succeeds_after_a_name_that_was_too_long_has_left_the_folder(self) -> None:
        long = "dir/" + "x" * 300
        self.assertEqual([*apply_tree(self.root, {long: b"1"}).failed], [long])
        self.assertEqual(apply_tree(self.root, {"dir": None}, delete=True).failed, {})

    def test_partial_downloads_of_other_versions_are_removed_before_the_download(self) -> None:
        staging = self.root / ".p2p-sync" / "staging"
        stale, needed = (f"{manifest_of(content).id}.part" for content in (b"1", b"2"))
        write_tree(staging, {stale: b"", needed: b""})
        with self.disk_full_at(b"2"):
            apply_tree(self.root, {"a": b"2"})
        self.assertEqual(os.listdir(staging), [needed])

    @posix_only("Windows has no file modes")
    def test_replaced_file_keeps_its_local_permissions(self) -> None:
        apply_tree(self.root, {"unedited": b"1", "edited": b"1"})
        write_tree(self.root, {"edited": b"mine"})
        paths = [self.root / "unedited", self.root / "edited"]
        for path in paths:
            path.chmod(0o700)
        apply_tree(self.root, {"unedited": b"2", "edited": b"2"})
        self.assertEqual([stat.S_IMODE(path.stat().st_mode) for path in paths], [0o600, 0o600])
