"""Tests for manifests, batch names, scanning a source, and updating a target, without a network."""

import os
import shutil
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.folders.trees import apply_manifest, apply_tree, finish, manifest_for, read_files, write_tree
from tests.systems import posix_only
from twisted_p2p.core.folders import manifest
from twisted_p2p.core.folders.batches import MAX_BATCH_BYTES, batch_name, parse_batch, split_into_batches
from twisted_p2p.core.folders.manifest import HEADER, MAX_DEPTH, FolderEntry, FolderManifest
from twisted_p2p.errors import FileError
from twisted_p2p.net.files.piece_protocol import LINE_MAX
from twisted_p2p.store.datadir import DataDir
from twisted_p2p.store.folders import scanning
from twisted_p2p.store.folders.file_hashing import hash_path, read_small_file
from twisted_p2p.store.folders.path_rules import PathRules
from twisted_p2p.store.folders.scanning import ExcludePatterns, FolderScan
from twisted_p2p.store.folders.target_state import TargetState

DATA_DIR = {"key": b"5e" * 32 + b"\n", "version": b"1", "lock": b""}
needs_links = posix_only("creating symbolic links needs a privilege on Windows")


class FormatTests(SynchronousTestCase):
    """Manifests and batch names are untrusted."""

    def test_unsafe_paths_are_rejected(self) -> None:
        for path in (
            "..",
            "../x",
            "a/../../x",
            "/etc/x",
            "a//b",
            "./a",
            "",
            "a\0",
            ".P2P-sync/state",
            "a/" * MAX_DEPTH + "a",
        ):
            self.assertRaises(FileError, FolderManifest.parse, manifest_for({path: b""}).data)

    def test_malformed_entries_are_rejected(self) -> None:
        file = b'"' + b"0" * 64 + b'"'
        for lines in (
            [b'["a"]', b'["a"]'],
            [b'["a/b"]'],
            [b'["a",%s,1]' % file, b'["a/b"]'],
            [b'["a",%s,1]' % file, b'["b",%s,2]' % file],
            [b'["a",%s,-1]' % file],
            [b'["a","../x"]'],
            [b'["\\ud800"]'],
            [b"[" * 10_000],
        ):
            self.assertRaises(FileError, FolderManifest.parse, HEADER + b"\n".join([*lines, b""]))

    def test_entry_limit_is_enforced(self) -> None:
        self.assertGreaterEqual(manifest.MAX_ENTRIES, 500_000)
        self.patch(manifest, "MAX_ENTRIES", 2)
        self.assertEqual(len(FolderManifest.parse(manifest_for({"a/b": b""}).data).entries), 2)
        self.assertRaisesRegex(FileError, "exceeds 2", FolderManifest.parse, manifest_for({"a/b/c": b""}).data)

    def test_every_batch_has_a_valid_name_that_fits_a_piece_link_line(self) -> None:
        entries = [FolderEntry("", "id", 1)] * 999_000 + [FolderEntry("", "id", 400_000)] * 10
        indexes = [*range(600), *range(990_000, 990_600, 2), *range(999_000, 999_010)]
        batches = [*split_into_batches(entries, indexes)]
        self.assertEqual([index for batch in batches for index in batch], indexes)
        for batch in batches:
            self.assertEqual(parse_batch(entries, batch_name(batch)), [entries[index] for index in batch])
            self.assertLess(len(batch_name(batch)), LINE_MAX - 120)

    def test_batch_names_beyond_the_limits_are_refused(self) -> None:
        entries = [FolderEntry("", "id", 1)] * 300 + [FolderEntry("", "id", MAX_BATCH_BYTES + 1)]
        for ranges in ("", "1", "2-1", "0-256", "0-200,0-200", "300-300", "301-301", "-1-2", ",".join(["0-0"] * 51)):
            self.assertIsNone(parse_batch(entries, f"files:{ranges}"), ranges)


class DiskCase(SynchronousTestCase):
    """Provides a folder, and a file outside it."""

    def setUp(self) -> None:
        base = Path(self.mktemp()).resolve()
        self.root, self.outside = base / "folder", base / "outside"
        write_tree(base, {"folder": None, "outside/file": b"outside"})


class ScanTests(DiskCase):
    """Tests for `FolderScan`."""

    def scan(self, *exclude: str, **previous: Any) -> FolderScan:
        scan = FolderScan(str(self.root), ExcludePatterns(exclude), **previous)
        finish(scan.run())
        return scan

    def test_second_scan_hashes_only_changed_files(self) -> None:
        write_tree(self.root, {"a": b"1", "b": b"2"})
        self.patch(scanning, "CTIME_GRANULARITY_NS", 0)
        cache, hashed = self.scan().files, list[str]()
        write_tree(self.root, {"b": b"22"})

        def record(path: str) -> Any:
            hashed.append(os.path.basename(path))
            return hash_path(path)

        self.patch(scanning, "hash_path", record)
        self.scan(cache=cache)
        self.assertEqual(hashed, ["b"])

    def test_exclude_patterns_match_names_anchored_paths_and_directories(self) -> None:
        write_tree(self.root, dict.fromkeys(["a.tmp", "x/b.tmp", "build/c", "x/build/d", "log", "x/log/e"], b""))
        self.assertEqual(sorted(self.scan("*.tmp", "/build", "log/").files), ["log", "x/build/d"])

    @needs_links
    def test_links_special_files_and_data_directories_are_skipped(self) -> None:
        write_tree(self.root, {"a": b"", ".p2p-sync/state": b""})
        write_tree(self.root / "peer", DATA_DIR)
        (self.root / "dir").symlink_to(self.outside)
        (self.root / "file").symlink_to(self.outside / "file")
        os.mkfifo(self.root / "fifo")
        scan = self.scan()
        self.assertEqual(([*scan.files], sorted(scan.skipped)), (["a"], ["dir", "fifo", "file", "peer"]))
        self.root /= "peer"
        self.assertRaisesRegex(FileError, "private key", self.scan)

    def test_ordinary_folder_with_the_file_names_of_a_data_directory_is_shared(self) -> None:
        write_tree(self.root / "door", {"key": b"brass", "version": b"1", "lock": b""})
        self.assertEqual(sorted(self.scan().files), ["door/key", "door/lock", "door/version"])
        self.root /= "door"
        self.assertEqual(sorted(self.scan().files), ["key", "lock", "version"])

    def test_new_or_damaged_data_directory_is_skipped(self) -> None:
        write_tree(self.root, {"a": b""})
        DataDir.open(self.root / "new").close()
        write_tree(self.root / "bad-version", DATA_DIR | {"version": b"?"})
        write_tree(self.root / "bad-key", DATA_DIR | {"key": b"?", "messages.sqlite": b""})
        write_tree(self.root / "edited-key", DATA_DIR | {"key": b" 5E" * 32 + b"\r\n"})
        write_tree(self.root / "truncated-key", DATA_DIR | {"key": b"5e" * 30})
        self.assertEqual([*self.scan().files], ["a"])

    @needs_links
    def test_file_behind_a_directory_that_became_a_link_is_not_served(self) -> None:
        write_tree(self.root, {"sub/file": b"inside!"})
        known = self.scan().files["sub/file"]
        (self.root / "sub").rename(self.root / "old")
        (self.root / "sub").symlink_to(self.outside)
        os.utime(self.outside / "file", ns=(0, known.stamp.modified))
        self.assertIsNone(read_small_file(str(self.root / "sub" / "file"), known))

    def test_missing_empty_and_unmounted_sources_are_refused(self) -> None:
        self.assertRaisesRegex(FileError, "no files", self.scan)
        write_tree(self.root, {"a": b"", "disk": None})
        self.assertRaisesRegex(FileError, "no longer mounted", self.scan, previous_mounts=["disk"])
        self.assertRaisesRegex(FileError, "no longer mounted", self.scan, previous_mounts=[""])
        shutil.rmtree(self.root)
        self.assertRaisesRegex(FileError, "is mounted", self.scan)

    def test_folder_above_the_limit_of_entries_is_refused_before_any_file_is_hashed(self) -> None:
        write_tree(self.root, dict.fromkeys(["a", "b", "sub/c", "sub/excluded"], b"1"))
        self.patch(manifest, "MAX_ENTRIES", 4)
        self.assertEqual(len(self.scan("excluded").files), 3)
        self.patch(scanning, "hash_path", lambda path: self.fail(f"{path} was hashed"))
        self.assertRaisesRegex(FileError, "more than 4 files and directories", self.scan)

    @needs_links
    def test_file_that_becomes_a_link_between_the_listing_and_the_hashing_is_skipped(self) -> None:
        write_tree(self.root, {"a": b"1", "b": b"2"})
        scan = FolderScan(str(self.root), ExcludePatterns([]))
        self.patch(scanning, "_ENTRIES_PER_STEP", 1)
        steps = scan.run()
        next(steps), next(steps)
        (self.root / "b").unlink()
        (self.root / "b").symlink_to(self.outside / "file")
        self.assertEqual(([entry.path for entry in finish(steps).entries], [*scan.skipped]), (["a"], ["b"]))

    def test_read_error_fails_the_scan(self) -> None:
        write_tree(self.root, {"a": b""})

        def deny(path: str) -> None:
            raise OSError(5, "Input/output error")

        self.patch(scanning, "hash_path", deny)
        self.assertRaisesRegex(FileError, "cannot read .*a: Input/output error", self.scan)


class TargetTests(DiskCase):
    """Tests for `FolderUpdate`."""

    def test_edit_with_unchanged_size_and_mtime_is_kept_as_a_conflict_copy(self) -> None:
        apply_tree(self.root, {"a.txt": b"1"})
        write_tree(self.root, {"a.txt": b"!"})
        os.utime(self.root / "a.txt", ns=(0, 10**18))
        result = apply_tree(self.root, {"a.txt": b"2", "a.conflict-1.txt": b"3"})
        self.assertEqual(result.conflicts, {"a.txt": "a.conflict-2.txt"})
        self.assertEqual(read_files(self.root), {"a.txt": b"2", "a.conflict-1.txt": b"3", "a.conflict-2.txt": b"!"})

    def test_delete_removes_only_unchanged_files_that_a_fetch_wrote(self) -> None:
        write_tree(self.root, {"found": b"1", "own": b"2"})
        apply_tree(self.root, {"found": b"1", "dir/written": b"3", "edited": b"4"})
        write_tree(self.root, {"edited": b"5"})
        self.assertEqual(apply_tree(self.root, {}).deleted, [])
        self.assertEqual(apply_tree(self.root, {}, delete=True).deleted, ["dir/written"])
        self.assertEqual(read_files(self.root), {"found": b"1", "own": b"2", "edited.conflict-1": b"5"})
        self.assertFalse((self.root / "dir").exists())

    def test_damaged_state_turns_replaced_files_into_conflict_copies(self) -> None:
        apply_tree(self.root, {"a": b"1", "b": b"1"})
        write_tree(self.root, {".p2p-sync/state": b"{", ".p2p-sync/journal": b"\xff["})
        apply_tree(self.root, {"a": b"2"}, delete=True)
        self.assertEqual(read_files(self.root), {"a": b"2", "a.conflict-1": b"1", "b": b"1"})

    def test_state_with_a_path_outside_the_target_deletes_nothing(self) -> None:
        file = manifest_for({"x": b"outside"}).entries[0].file
        write_tree(self.root, {".p2p-sync/journal": f'[["../outside/file","{file}"]]'.encode()})
        apply_tree(self.root, {}, delete=True)
        self.assertEqual(read_files(self.outside), {"file": b"outside"})

    @needs_links
    def test_links_in_the_target_are_never_followed(self) -> None:
        apply_tree(self.root, {"old/file": b"outside"})
        shutil.rmtree(self.root / "old")
        for name, destination in {"old": self.outside, "dir": self.outside, "link": self.outside / "file"}.items():
            (self.root / name).symlink_to(destination)
        result = apply_tree(self.root, {"dir/file": b"1", "dir/new/x": b"2", "link": b"3"}, delete=True)
        self.assertEqual((sorted(result.conflicts), result.failed), (["dir", "link"], {}))
        self.assertEqual(read_files(self.outside), {"file": b"outside"})

    def test_data_directory_in_the_target_is_neither_written_nor_moved(self) -> None:
        write_tree(self.root / "a" / "peer", DATA_DIR)
        self.assertEqual([*apply_tree(self.root, {"a/peer/key": b"x"}).failed], ["a/peer", "a/peer/key"])
        self.assertEqual([*apply_tree(self.root, {"a": b"x"}).failed], ["a"])
        self.assertRaisesRegex(FileError, "data directory", apply_tree, self.root / "a" / "peer" / "sub", {})
        self.assertEqual(read_files(self.root / "a" / "peer"), DATA_DIR)

    def test_illegal_and_colliding_names_are_reported_and_the_rest_arrives(self) -> None:
        bad = ["C:", "C:/x", "..\\x", "nul.txt", "a:stream", "dot.", ".. ", "readme", "\u00e9", "x" * 300]
        tree = dict.fromkeys([*bad, "README", "e\u0301"], b"1") | {"C:": None}
        result = apply_tree(self.root, tree, rules=PathRules(True, True, is_windows=True))
        self.assertEqual((sorted(result.failed), sorted(result.written)), (sorted(bad), ["README", "e\u0301"]))
        self.assertEqual(result.failed["readme"], "The name collides with README on this file system")

    def test_manifest_larger_than_the_disk_is_refused_before_any_change(self) -> None:
        huge = FolderManifest.of(FolderEntry(f"{number}", "0" * 64, 2**44) for number in range(1000))
        self.assertRaisesRegex(FileError, "Not enough disk space", apply_manifest, self.root, huge.data, [])

    def test_second_fetch_to_a_locked_target_is_refused(self) -> None:
        state = TargetState(str(self.root))
        self.addCleanup(state.close)
        state.lock()
        self.assertRaisesRegex(FileError, "Another fetch", apply_tree, self.root, {})
