"""Tests for the arguments of `share`, `fetch` and `unshare` that apply to folders."""

import os

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.folders.test_sharing import FolderCase
from twisted_p2p import FileError
from twisted_p2p.core.folders.signed_versions import FolderVersion
from twisted_p2p.nodes.folders import manifest_download
from twisted_p2p.nodes.folders.fetching import FolderFetchOptions, read_only_patterns
from twisted_p2p.nodes.folders.manager import read_share_options
from twisted_p2p.nodes.folders.publishing import ShareOptions


def share_options(**given):
    return read_share_options(
        **dict.fromkeys(["exclude", "exclude_from", "gitignore", "watch"]) | {"dry_run": False} | given
    )


class OptionTests(SynchronousTestCase):
    def test_single_pattern_or_path_counts_as_a_list_and_omitted_options_stay_unset(self):
        self.assertEqual(share_options(), ShareOptions())
        self.assertEqual(
            share_options(exclude="*.tmp", exclude_from="rules"), ShareOptions(["*.tmp"], [os.path.abspath("rules")])
        )

    def test_invalid_exclusions_are_rejected(self):
        self.assertRaises(TypeError, share_options, exclude=["a", 7])
        for given in {"exclude": ["a", "/"]}, {"exclude": "a\nb"}, {"exclude_from": "a\0b"}, {"exclude_from": ["a\nb"]}:
            self.assertRaises(ValueError, share_options, **given)

    def test_limits_of_a_fetch_are_checked(self):
        self.assertEqual(
            (FolderFetchOptions(delete=True, max_delete=0).max_delete, read_only_patterns("a")), (0, ("a",))
        )
        self.assertRaises(ValueError, FolderFetchOptions, delete=True, max_delete=-1)


class CallTests(FolderCase):
    def error_of(self, call, kind=FileError):
        return str(self.assertRaises(kind, lambda: self.network.result(call())))

    def test_copy_is_unshared_by_its_id_or_its_path_and_by_no_other(self):
        folder = self.share()["folder"]
        for reference, other in (folder, "folder:" + "0" * 64), (self.target, "other/"):
            self.fetch()
            self.assertEqual([self.bob.unshare(each) for each in (other, reference)], [False, True])
            self.assertEqual(self.bob.shared_folders, [])

    def test_invalid_name_path_version_or_manifest_size_is_refused(self):
        descriptor, unnamed = self.share(), self.root / "zero\u200bwidth"
        unnamed.mkdir()
        self.assertIn("under its own name", self.error_of(lambda: self.ann.share(unnamed)))
        self.assertIn("Cannot fetch the folder", self.error_of(lambda: self.bob.fetch(descriptor, "a\0b")))
        self.error_of(lambda: self.bob.fetch(descriptor, self.target, newer_than="1"), TypeError)
        self.patch(manifest_download, "MAX_MANIFEST_BYTES", 10)
        self.assertIn("manifest is larger", self.error_of(lambda: self.bob.fetch(descriptor, self.target)))

    def test_version_is_raised_just_above_one_that_another_peer_holds(self):
        descriptor, publisher = self.share(), self.ann._Node__parts.folders._publisher
        for distance in 10**6, 10**6 + 5:
            shown = FolderVersion(descriptor["folder"], "project", self.ann.id, descriptor["version"] + distance, "")
            self.assertEqual([publisher.note_own_version(shown) for _ in range(2)], [str(self.source), None])
            self.assertEqual(self.share()["version"], shown.version + 1)

    def test_sharing_again_without_watch_ends_the_watcher(self):
        self.share(watch=True)
        self.share(watch=False)
        (self.source / "a.txt").write_bytes(b"changed")
        before = self.ann.shared_folders
        self.network.advance(3)
        self.assertEqual(self.ann.shared_folders, before)

    def test_each_change_gets_a_higher_version_although_the_clock_stands_still(self):
        versions = []
        for content in b"1", b"22", b"333":
            (self.source / "a.txt").write_bytes(content)
            sharing = self.ann.share(self.source)
            self.network.advance(0)
            versions.append(self.successResultOf(sharing)["version"])
        self.assertEqual(versions, [versions[0] + step for step in range(3)])
