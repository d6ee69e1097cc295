"""Tests for fetch targets that lie inside a published folder, or contain one."""

import shutil

from tests.logs import logged, texts
from tests.nodes.folders.test_sharing import FolderCase
from tests.nodes.folders.trees import read_files, read_tree, write_tree
from twisted_p2p import FileError


class NestedFolderTests(FolderCase):
    """A fetch never feeds back into the source of the same folder."""

    def test_copy_inside_its_own_watched_source_is_not_published(self) -> None:
        first = self.share(watch=True)
        for node, name in ((self.ann, "own"), (self.bob, "other")):
            versions = []
            for _ in range(4):
                versions.append(self.network.result(node.fetch("project/", self.source / "sub" / name)).version)
                self.network.advance(5)
            # One new version reports the copy as skipped.
            self.assertEqual((len({*versions[1:]}), self.share()["files"]), (1, first["files"]))
        self.assertEqual(sorted(self.share()["skipped"]), ["sub/other", "sub/own"])

    def test_copy_of_another_folder_inside_a_source_is_published(self) -> None:
        write_tree(self.target, {"b.txt": b"from Bob"})
        self.network.result(
            self.ann.fetch(self.network.result(self.bob.share(self.target, "project")), self.source / "b")
        )
        self.assertEqual(self.share()["files"], len(read_files(self.source)))

    def test_fetch_to_a_parent_of_its_own_source_is_refused(self) -> None:
        write_tree(self.source, {"project/a.txt": b"would replace the source's a.txt"})
        folder, before = self.share(watch=True), read_tree(self.root)
        for wanted in ("project/", folder["folder"]):
            fetching = self.ann.fetch(wanted, self.root)
            self.assertRaisesRegex(FileError, "is the source", self.network.result, fetching)
        self.assertEqual(read_tree(self.root), before)

    def test_up_to_date_copy_that_is_republished_can_be_fetched_again(self) -> None:
        folder = self.share()
        self.fetch()
        self.network.result(self.bob.share(self.target, "mirror"))
        for wanted in ("project/", folder["folder"]):
            result = self.fetch(wanted)
            self.assertEqual((result.written, result.warnings), ([], []))

    def test_id_can_be_fetched_into_a_source_with_equal_content(self) -> None:
        folder = self.share()
        shutil.copytree(self.source, self.target)
        self.network.result(self.bob.share(self.target, "mine", watch=True))
        result = self.fetch(folder["folder"])
        self.assertEqual((result.written, ["not two-way sync" in each for each in result.warnings]), ([], [True]))

    def test_own_id_fetched_into_the_source_keeps_unpublished_changes(self) -> None:
        write_tree(self.source, {"plan.txt": b"published"})
        folder = self.share()
        self.fetch()
        write_tree(self.source, {"plan.txt": b"edited since", "new.txt": b"added since"})
        self.network.result(self.ann.fetch(folder["folder"], self.source, delete=True))
        self.assertLessEqual({b"published", b"edited since", b"added since"}, {*read_files(self.source).values()})

    def test_follower_is_warned_once_if_its_target_becomes_a_watched_source(self) -> None:
        self.share()
        result = self.fetch()
        self.network.result(self.bob.share(self.target, "mine", watch=True))
        for count in 1, 0:
            write_tree(self.source, {f"{count}.txt": b"new"})
            self.share()
            events = logged(self)
            result = self.fetch(newer_than=result.version)
            for warnings in (result.warnings, texts(events)):
                self.assertEqual(sum("not two-way sync" in each for each in warnings), count)

    def test_fetch_into_a_watched_source_warns_that_it_is_not_two_way_sync(self) -> None:
        self.share()
        shutil.copytree(self.source, self.target)
        self.network.result(self.bob.share(self.target, "mine", watch=True, exclude=["private"]))
        for inner, count in (("", 1), ("ann", 1), ("private", 0)):
            events = logged(self)
            result = self.network.result(self.bob.fetch("project/", self.target / inner))
            for warnings in (result.warnings, texts(events)):
                self.assertEqual(sum("not two-way sync" in each for each in warnings), count, inner)
