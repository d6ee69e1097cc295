"""Tests for what a publisher leaves out, for the options that it keeps, and for the status of a folder."""

import errno
import json
import os
import shutil
from pathlib import Path
from typing import Any
from unittest import mock

import attrs

from tests.nodes.folders.test_patterns import git, ignored_by_git
from tests.nodes.folders.test_sharing import FolderCase
from tests.nodes.folders.trees import finish, read_files, read_tree, write_tree
from tests.systems import posix_only
from twisted_p2p import FileAbsent, FileError
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.nodes.folders import publishing
from twisted_p2p.nodes.folders.publishing import ShareOptions, watch_pause
from twisted_p2p.store.folders import scanning
from twisted_p2p.store.folders.exclusions import ExcludePatterns
from twisted_p2p.store.folders.file_hashing import hash_path
from twisted_p2p.store.folders.scanning import FolderScan
from twisted_p2p.store.folders.served_folders import HeldFolderStore, SourceSettings


class ValidationTests(FolderCase):
    """A publisher signs only what its followers accept."""

    def assert_refused(self, text: str, owner: object, name: str, defect: object) -> None:
        first = self.share()
        write_tree(self.source, {"new": b"x"})
        self.patch(owner, name, defect)
        self.assertRaisesRegex(FileError, text, self.share)
        self.assertEqual([each["folder"] for each in self.ann.shared_folders], [first["folder"]])

    def test_invalid_manifest_fails_the_call_and_the_previous_version_stays_current(self) -> None:
        self.assert_refused("Cannot share .* manifest is invalid", scanning, "privacy_of", lambda mode: 1)

    def test_invalid_version_fails_the_call_and_the_previous_version_stays_current(self) -> None:
        self.assert_refused("would reject its version", publishing, "MAX_VERSION", 0)


class ExclusionTests(FolderCase):
    """Private files stay private."""

    def setUp(self) -> None:
        super().setUp()
        shutil.rmtree(self.source)
        write_tree(self.source, dict.fromkeys([".cfg", "app/.cfg", "docs/a.pdf", "docs/old/b.pdf", "main"], b"x"))

    def published(self, **options: Any) -> list[str]:
        self.target = Path(self.mktemp()).resolve()
        self.fetch(self.share(**options))
        return [*read_files(self.target)]

    def test_double_star_includes_the_top_level_and_a_star_stops_at_a_slash(self) -> None:
        self.assertEqual(self.published(exclude=["**/.cfg", "./docs/*.pdf"]), ["docs/old/b.pdf", "main"])

    def test_sharing_again_keeps_each_option_until_it_is_changed(self) -> None:
        write_tree(self.root, {"patterns": b"# private\ndocs/\n"})
        self.share(exclude=[".cfg"], exclude_from=self.root / "patterns", watch=True)
        self.assertEqual((self.published(), self.ann.shared_folders[0]["watch"]), (["main"], True))
        self.assertEqual(self.share(exclude=[])["warnings"], ["The earlier exclusion '.cfg' no longer applies."])
        self.assertEqual(self.published(watch=False), [".cfg", "app/.cfg", "main"])
        self.assertFalse(self.ann.shared_folders[0]["watch"])

    def test_missing_or_undecodable_pattern_file_stops_the_publication(self) -> None:
        self.assertRaisesRegex(FileError, "cannot read the patterns", self.share, exclude_from=self.root / "patterns")
        write_tree(self.root, {"patterns": ".cfg".encode("utf-16-le")})
        self.assertRaisesRegex(FileError, "not UTF-8", self.share, exclude_from=[self.root / "patterns"])
        self.assertEqual(self.ann.shared_folders, [])

    def test_new_share_warns_about_unmatched_patterns_and_paths_that_only_the_old_meaning_excluded(self) -> None:
        unmatched, narrowed = self.share(exclude=["docs/*.pdf", "*.typo"])["warnings"]
        self.assertEqual(unmatched, "The pattern '*.typo' matches nothing.")
        self.assertIn("'docs/old/b.pdf' is not excluded", narrowed)

    def test_pattern_that_starts_with_the_path_of_the_folder_is_refused(self) -> None:
        for pattern in ("project/.cfg", "./project/.cfg", f"{self.source.as_posix()}/.cfg"):
            self.assertRaisesRegex(FileError, "Use '/.cfg'", self.share, exclude=[pattern])
        self.assertEqual(self.ann.shared_folders, [])

    def test_pattern_for_a_subdirectory_with_the_name_of_the_folder_is_accepted(self) -> None:
        write_tree(self.source, {"project/code": b"x"})
        self.assertEqual(len(self.share(exclude=["/project/main", "**/project/docs"])["warnings"]), 2)

    def test_invalid_pattern_is_refused_unless_release_1_2_has_stored_it(self) -> None:
        write_tree(self.source, {"notes[": b"x"})
        self.assertRaisesRegex(ValueError, "Invalid pattern", self.share, exclude=["notes["])
        self.assertEqual(self.ann.shared_folders, [])
        self.share()
        offers, stored = self.ann._Node__parts.folders._offers, ["notes[", "!", "a\\", "project/main", "docs", ".cfg"]
        offers.add(attrs.evolve(offers.current[str(self.source), True], source=SourceSettings(stored, True, [])))
        self.assertEqual((self.published(), self.published(exclude=stored)), (["main"], ["main"]))

    def test_exclusion_that_cannot_be_saved_is_an_error_until_it_is_saved(self) -> None:
        store = self.ann._Node__parts.folders._offers.store = HeldFolderStore(self.root / "store")
        self.share(watch=True)
        with mock.patch.object(HeldFolderStore, "save", side_effect=OSError(errno.ENOSPC, "No space left")):
            self.assertRaisesRegex(FileError, "restart", self.share, exclude=[".cfg"])
            self.network.advance(3)
            self.assertIn("No space left", self.ann.shared_folders[0]["status"]["error"])
        self.network.advance(3)
        self.assertEqual([held.exclude for held in store.load()], [[".cfg"]])
        self.assertEqual(self.ann.shared_folders[0]["status"]["error"], "")

    def test_watcher_does_not_publish_files_while_their_pattern_file_is_being_rewritten(self) -> None:
        write_tree(self.root, {"patterns": b".cfg"})
        self.share(exclude_from=self.root / "patterns", watch=True)
        for content, files in ((b"*.o", 3), (b".cfg", 3), (b"*.o", 3), (b"*.o", 5)):
            write_tree(self.root, {"patterns": content})
            self.network.advance(1.01)
            self.assertEqual(self.ann.shared_folders[0]["files"], files)

    def test_patterns_that_release_1_2_has_stored_keep_their_meaning_also_when_repeated(self) -> None:
        store = HeldFolderStore(self.root / "store")
        old = {"exclude": ["docs/*.pdf"], "watch": True, "mounts": []}
        self.share()
        (held,) = self.ann._Node__parts.folders._offers.current.values()
        store.save(held)
        (path,) = store.directory.iterdir()
        head, _, rest = path.read_bytes().partition(b"\n")
        path.write_bytes(json.dumps(json.loads(head) | {"source": old}).encode() + b"\n" + rest)
        (loaded,) = store.load()
        self.ann._Node__parts.folders._offers.add(loaded)
        self.assertEqual(self.published(), [".cfg", "app/.cfg", "main"])
        self.assertEqual(self.published(exclude=["docs/*.pdf", ".cfg", "!b.pdf"]), ["main"])
        self.assertEqual(ShareOptions(exclude=["*.o"]).apply_to(loaded.source).legacy, [])

    def test_edit_of_a_pattern_file_withdraws_the_previous_version(self) -> None:
        write_tree(self.source, {".gitignore": b"*.o"})
        old = self.share(gitignore=True)
        write_tree(self.source, {".gitignore": b".cfg"})
        self.share()
        self.assertRaises(FileAbsent, self.fetch, old, timeout=2)

    def test_gitignore_leaves_out_what_git_ignores_in_a_repository_and_in_its_subdirectory(self) -> None:
        git(self.source, "init", "-q", "--template=")
        write_tree(self.source, {".gitignore": b".cfg\n*.pdf\nrefs\n", "docs/.gitignore": b"!/a.pdf\n"})
        write_tree(self.source, {".git/info/exclude": b"main\n"})
        for root in (self.source, self.source / "docs"):
            paths, self.source = [*read_tree(root)], root
            ignored = ignored_by_git(root, [path for path in paths if not path.startswith(".git/")])
            listed = self.share(gitignore=True, exclude=["!.git"], dry_run=True)["paths"]
            self.assertEqual({path.rstrip("/") for path in listed}, {*paths} - ignored)
            self.assertTrue(ignored)

    def test_gitignore_in_a_linked_worktree_includes_the_exclusions_of_its_repository(self) -> None:
        git(self.source, "init", "-q", "--template=")
        git(self.source, "-c", "user.name=a", "-c", "user.email=a@b", "commit", "-q", "--allow-empty", "-m", "first")
        git(self.source, "worktree", "add", "-q", "../linked")
        write_tree(self.source, {".git/info/exclude": b".cfg"})
        self.source = self.root / "linked"
        write_tree(self.source, {".cfg": b"x", "main": b"x"})
        self.assertEqual(ignored_by_git(self.source, [".cfg", "main"]), {".cfg"})
        self.assertEqual(self.share(gitignore=True, dry_run=True)["paths"], [".git", "main"])

    def test_folder_whose_saved_options_are_damaged_is_shared_only_with_explicit_exclusions(self) -> None:
        offers = self.ann._Node__parts.folders._offers
        offers.store = HeldFolderStore(self.root / "store")
        self.share(exclude=[".cfg"])
        (path,) = offers.store.directory.iterdir()
        path.write_bytes(path.read_bytes()[:20])
        self.ann = self.join()
        restarted = self.ann._Node__parts.folders._offers
        restarted.store = offers.store
        restarted.restore()
        self.assertRaisesRegex(FileError, "--no-exclude", self.share)
        self.assertEqual(self.share(exclude=[".cfg"])["files"], 3)
        self.ann.unshare(self.source)
        self.assertEqual(self.share()["files"], 5)

    def test_dry_run_lists_the_paths_and_changes_neither_the_version_nor_the_options(self) -> None:
        self.share(exclude=["docs"])
        before = self.ann.shared_folders
        preview = self.share(exclude=["docs", "/.cfg"], dry_run=True)
        self.assertEqual(preview, {"name": "project", "files": 2, "size": 2, "paths": ["app/", "app/.cfg", "main"]})
        self.assertEqual(self.ann.shared_folders, before)


class StatusTests(FolderCase):
    """A folder that is not up to date says so."""

    def test_failing_watch_has_an_error_and_its_last_success_until_it_recovers(self) -> None:
        self.share(watch=True)
        healthy = self.ann.shared_folders[0]["status"]
        self.source.rename(self.root / "away")
        self.network.advance(3)
        status = self.ann.shared_folders[0]["status"]
        self.assertIn("Check that its disk is mounted", status["error"])
        self.assertEqual(status["updated"], healthy["updated"])
        (self.root / "away").rename(self.source)
        self.network.advance(3)
        status = self.ann.shared_folders[0]["status"]
        self.assertEqual(status["error"], "")
        self.assertGreater(status["updated"], healthy["updated"])

    def test_file_without_permission_does_not_stop_other_changes(self) -> None:
        def deny(path: str) -> Any:
            if os.path.basename(path) == "root-only":
                raise PermissionError(errno.EACCES, "Permission denied")
            return hash_path(path)

        self.patch(scanning, "hash_path", deny)
        self.share(watch=True)
        write_tree(self.source, {"root-only": b"1", "new": b"2"})
        self.network.advance(3)
        self.assertIn("new", self.fetch().written)
        self.assertEqual(self.ann.shared_folders[0]["status"]["skipped"], {"root-only": scanning.UNREADABLE})

    @posix_only("Only Linux lists bind mounts.")
    def test_bind_mount_that_has_gone_is_refused(self) -> None:
        for path, point in (("sub", self.source / "sub"), ("", self.source)):
            self.patch(scanning, "listed_mount_points", lambda point=point: {str(point)})
            scan = FolderScan(str(self.source), ExcludePatterns([]))
            finish(scan.run())
            self.assertEqual(scan.mounts, [path])
            self.patch(scanning, "listed_mount_points", set)
            again = FolderScan(str(self.source), ExcludePatterns([]), previous_mounts=scan.mounts)
            self.assertRaisesRegex(FileError, "no longer mounted", finish, again.run())

    @posix_only("Only Linux lists mounts.")
    def test_subvolume_is_no_mount_even_if_an_earlier_release_has_stored_it_as_one(self) -> None:
        self.patch(scanning, "listed_mount_points", lambda: {"/"})
        scan = FolderScan(str(self.source), ExcludePatterns([]), previous_mounts=["sub"])
        scan._mount_points = {"/"}
        scan._add_directory("sub", device=2, parent_device=1)
        self.assertEqual((scan.mounts, scan.previous_mounts), ([], []))

    def test_slow_scan_of_a_small_folder_does_not_lengthen_the_pause(self) -> None:
        pauses = [watch_pause(60.0, 10), watch_pause(2.0, 200_000), watch_pause(60.0, 10**6)]
        self.assertEqual(pauses, [1.0, 40.0, 300.0])

    def test_fetch_warns_once_the_publisher_no_longer_confirms_the_version(self) -> None:
        self.share()
        self.assertEqual((self.fetch().warnings, self.fetch().unconfirmed), ([], False))
        self.network.result(self.join().fetch("project/", self.root / "mirror"))
        self.network.result(self.ann.stopService())
        self.assertIn("may be outdated", self.fetch().warnings[0])
        self.assertFalse(self.bob.shared_folders[0]["status"]["confirmed"])

    def test_waiting_fetch_updates_the_confirmation(self) -> None:
        self.share()
        self.bob.fetch("project/", self.target, newer_than=self.fetch().version).addErrback(lambda _: None)
        self.assertTrue(self.bob.shared_folders[0]["status"]["confirmed"])
        self.ann.unshare("project/")
        self.network.advance(10)
        self.assertFalse(self.bob.shared_folders[0]["status"]["confirmed"])

    def test_failed_fetch_is_in_the_status_of_the_copy(self) -> None:
        self.share()
        write_tree(self.source, {"a.txt": b"changed"})
        self.assertRaises(FileError, self.fetch)
        self.assertEqual([*self.bob.shared_folders[0]["status"]["failed"]], ["a.txt"])

    def test_failing_watch_counts_as_paused(self) -> None:
        self.share(watch=True)
        folders = self.ann._Node__parts.folders
        self.assertEqual(folders.count_paused(), 0)
        self.source.rename(self.root / "away")
        self.network.advance(3)
        self.assertEqual(folders.count_paused(), 1)

    def test_sharing_a_published_folder_that_is_missing_points_to_its_disk(self) -> None:
        self.share()
        self.source.rename(self.root / "away")
        self.assertRaisesRegex(FileError, "Check that its disk is mounted", self.share)


class RestoreTests(FolderCase):
    """The publisher's state goes back to an earlier version, while the follower has a later one."""

    def setUp(self) -> None:
        super().setUp()
        self.share()
        self.folders = self.ann._Node__parts.folders
        (backup,) = self.folders._offers.current.values()
        self.before = (self.source / "a.txt").stat()
        write_tree(self.source, {"a.txt": b"broken"})
        self.share()
        self.fetch()
        self.folders._offers.add(backup)
        self.folders._publisher.statuses.clear()

    def restore_source(self) -> None:
        write_tree(self.source, {"a.txt": b"first"})
        os.utime(self.source / "a.txt", ns=(self.before.st_atime_ns, self.before.st_mtime_ns))

    def test_first_share_after_the_start_signs_a_new_version(self) -> None:
        self.restore_source()
        self.share()
        self.assertEqual(self.fetch().written, ["a.txt"])

    def test_look_up_by_the_follower_makes_the_publisher_sign_a_new_version(self) -> None:
        self.restore_source()
        self.assertIn("restored from a backup", self.fetch().warnings[0])
        self.network.advance(1)
        self.assertEqual(self.fetch().warnings, [])
        self.assert_equal_trees()

    def test_restored_state_that_does_not_match_the_folder_is_reported_instead_of_signed(self) -> None:
        version = self.fetch().version
        self.network.advance(1)
        self.assertEqual(self.fetch().version, version)
        self.assertIn("share it again", self.ann.shared_folders[0]["status"]["error"])


class RevisionTests(FolderCase):
    """Storing a revision of a folder's options blocks the peer for several fsyncs."""

    def setUp(self) -> None:
        super().setUp()
        self.stored, store = list[int](), PeerCore.store_revision

        def record(core: PeerCore, folder: str, revision: int, now: float) -> Any:
            self.stored.append(revision)
            return store(core, folder, revision, now)

        self.patch(PeerCore, "store_revision", record)

    def test_revision_is_stored_for_new_options_but_not_for_new_content(self) -> None:
        self.share()
        self.share(exclude=["a.txt"])
        write_tree(self.source, {"new": b"x"})
        self.share()
        self.network.settle()
        self.assertEqual(self.stored, [1])

    def test_peer_without_a_data_directory_publishes_and_stores_no_revision(self) -> None:
        self.patch(self.ann.shell, "create_disk", lambda: None)
        self.share()
        self.share(exclude=["a.txt"])
        self.network.settle()
        self.assertEqual((self.ann.shared_folders[0]["durable"], self.stored), (False, []))
