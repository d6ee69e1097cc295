"""Tests for the links, skipped paths and private entries of a folder, and for the download of its manifest."""

import errno
import os
import shutil
import stat

from tests.nodes.folders.test_sharing import FolderCase
from tests.nodes.folders.trees import manifest_for, read_files, write_tree
from tests.systems import posix_only
from twisted_p2p import FileError
from twisted_p2p.core.folders.manifest import EXTENDED_HEADER, HEADER, FolderEntry, FolderManifest


@posix_only("Windows has no links and no modes.")
class LinkTests(FolderCase):
    """Links arrive, and nothing is written through one."""

    def links(self) -> dict[str, str]:
        paths = [path for path in self.target.rglob("*") if path.is_symlink()]
        return {path.relative_to(self.target).as_posix(): os.readlink(path) for path in paths}

    def test_inner_links_arrive_and_the_others_are_reported_to_the_receiver(self) -> None:
        inner = {"file": "a.txt", "sub/up": "../a.txt", "directory": "./sub/", "dangling": "none", "root": "."}
        outer = {"absolute": str(self.source / "a.txt"), "sub/out": "../../project", "detour": "root/.."}
        for path, target in (inner | outer).items():
            os.symlink(target, self.source / path)
        self.share()
        predicted, result = self.fetch(dry_run=True), self.fetch()
        self.assertEqual((self.links(), sorted(result.skipped), predicted), (inner, sorted(outer), result))
        self.assertEqual(str(self.fetch(delete=True)), "0 written, 9 unchanged")
        self.assertEqual(self.bob.shared_folders[0]["status"]["skipped"], result.skipped)

    def test_link_is_retargeted_and_deleted_but_a_local_one_is_kept(self) -> None:
        for name in ("moved", "gone", "edited"):
            os.symlink("a.txt", self.source / name)
        self.fetch(self.share())
        for path in (self.source / "moved", self.source / "gone", self.target / "edited"):
            path.unlink()
        os.symlink("sub", self.source / "moved")
        os.symlink("mine", self.target / "edited")
        result = self.fetch(self.share(), delete=True)
        self.assertEqual(self.links(), {"moved": "sub", "edited": "a.txt", "edited.conflict-1": "mine"})
        self.assertEqual(result.deleted, ["gone"])

    def test_file_and_directory_that_replace_links_are_not_written_through_them(self) -> None:
        os.symlink("a.txt", self.source / "file")
        os.symlink("sub", self.source / "directory")
        self.fetch(self.share())
        (self.source / "file").unlink()
        (self.source / "directory").unlink()
        write_tree(self.source, {"file": b"new", "directory/empty": b"not empty"})
        self.assertEqual(self.fetch(self.share(), delete=True).conflicts, {})
        self.assertEqual(self.links(), {})
        self.assert_equal_trees()

    def test_directory_that_is_moved_and_replaced_by_a_link_needs_no_download(self) -> None:
        self.fetch(self.share())
        (self.source / "sub").rename(self.source / "store")
        os.symlink("store", self.source / "sub")
        result = self.fetch(self.share(), delete=True)
        self.assertEqual((self.links(), result.transferred, result.conflicts), ({"sub": "store"}, 0, {}))

    def test_nothing_below_a_skipped_path_is_deleted_until_the_path_is_gone(self) -> None:
        self.fetch(self.share())
        before = read_files(self.target)
        shutil.move(self.source / "sub", self.root / "other disk")
        os.symlink(self.root / "other disk", self.source / "sub")
        result = self.fetch(self.share(), delete=True)
        self.assertEqual((read_files(self.target), [*result.skipped]), (before, ["sub"]))
        (self.source / "sub").unlink()
        self.assertEqual(self.fetch(self.share(), delete=True).deleted, ["sub/deep/copy", "sub/empty"])

    def test_file_system_without_links_reports_them_and_gets_the_files(self) -> None:
        def refuse(target: str, path: str) -> None:
            raise OSError(errno.EPERM, "Operation not permitted")

        os.symlink("a.txt", self.source / "link")
        self.patch(os, "symlink", refuse)
        result = self.fetch(self.share())
        self.assertEqual(([*result.skipped], len(result.written)), (["link"], 4))

    def test_private_entries_arrive_private_and_existing_ones_become_private(self) -> None:
        self.addCleanup(os.umask, os.umask(0o022))
        modes = {"a.txt": 0o600, ".hidden": 0o750, "sub": 0o700, "sub/empty": 0o644}
        self.fetch(self.share())
        for path, mode in modes.items():
            (self.source / path).chmod(mode)
        for target in (self.target, self.root / "fresh"):
            self.target = target
            self.fetch(self.share())
            self.assertEqual({path: stat.S_IMODE((self.target / path).stat().st_mode) for path in modes}, modes)


class ManifestTests(FolderCase):
    """The encoding and the transfer of manifests."""

    def test_new_format_is_used_only_where_it_is_needed(self) -> None:
        plain = manifest_for({"a/b": b""})
        self.assertEqual(
            plain.data, b'%s["a"]\n["a/b","%s",0,%d,false]\n' % (HEADER, plain.entries[1].file.encode(), 10**18)
        )
        for manifest in (
            FolderManifest.of(plain.entries, links={"a/c": "b"}),
            FolderManifest.of(plain.entries, skipped={"c": "reason"}),
            FolderManifest.of([FolderEntry("a", private=0o077)]),
        ):
            parsed = FolderManifest.parse(manifest.data)
            self.assertTrue(manifest.data.startswith(EXTENDED_HEADER))
            self.assertEqual(FolderManifest.of(parsed.entries, parsed.links, parsed.skipped).data, manifest.data)

    def test_unsafe_links_are_rejected(self) -> None:
        entries = manifest_for({"a/b": b""}).entries
        for links in (
            *({"a/c": target} for target in ("/etc", "../..", "b/../..", "./.././..", "../.p2p-sync", "\0", "")),
            *({path: "x"} for path in ("../c", "a", "a/b", "a/b/c", "none/c", ".p2p-sync")),
            {"c": "a", "c/d": "x"},
        ):
            self.assertRaises(FileError, FolderManifest.parse, FolderManifest.of(entries, links).data)
