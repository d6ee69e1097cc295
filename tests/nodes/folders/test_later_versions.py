"""A receipt for a folder counts a later version of it, but never one that lacks an awaited file."""

import shutil

from twisted.internet.defer import Deferred

from tests.nodes.files.peers import files_of, intercept
from tests.nodes.folders.test_interference import needs_links
from tests.nodes.folders.test_sharing import FolderCase
from tests.nodes.folders.trees import write_tree
from twisted_p2p.nodes.files.serving import WHOLE


class LaterVersionTests(FolderCase):
    def wait_for(self, folder):
        self.waiting = self.ann.who_has(folder, timeout=4)

    def publish(self, tree, *removed):
        write_tree(self.source, tree)
        for path in removed:
            (self.source / path).unlink()
        return self.share()

    def counts(self, folder="project/"):
        self.fetch(folder)
        return self.network.result(self.waiting).complete

    def share_twin(self, name="twin"):
        return self.network.result(self.ann.share(shutil.copytree(self.source, self.root / name)))

    def test_version_with_newer_content_counts_although_one_between_had_other_files(self):
        self.wait_for(self.share()["folder"].removeprefix("folder:"))
        self.publish({"temporary": b"1"})
        self.publish({"a.txt": b"first, and more"}, "temporary")
        self.assertTrue(self.counts())

    def test_wait_outlasts_a_shorter_one_for_the_same_version(self):
        self.wait_for(first := self.share())
        self.network.result(self.ann.who_has(first, timeout=0.5))
        self.publish({"new": b"new"})
        self.assertTrue(self.counts())

    @needs_links
    def test_version_with_a_further_link_counts(self):
        self.wait_for(self.share())
        (self.source / "current").symlink_to("sub")
        self.share()
        self.assertTrue(self.counts())

    def test_notice_counts_at_once_although_its_version_is_no_longer_the_newest(self):
        self.wait_for(self.share())
        second = self.publish({"second": b"2"})
        self.publish({"third": b"3"})
        self.assertTrue(self.counts(second))

    def test_version_from_before_the_call_counts(self):
        first = self.share()
        self.fetch(self.publish({"new": b"new"}))
        self.network.advance(1)
        self.assertTrue(self.successResultOf(self.ann.who_has(first)).complete)

    def test_poll_finds_a_later_version_whose_notice_was_lost(self):
        self.wait_for(self.share())
        self.publish({"new": b"new"})
        intercept(self.ann, lambda request: {} if request.get(WHOLE) else None)
        self.assertTrue(self.counts())

    def test_poll_asks_for_the_newest_of_several_later_versions(self):
        self.wait_for(self.share())
        for content in b"second", b"third version", b"the fourth version":
            self.publish({"a.txt": content})
        intercept(self.ann, lambda request: {} if request.get(WHOLE) else None)
        self.assertTrue(self.counts())

    def test_earlier_version_does_not_count_even_if_the_publisher_fetches_it_too(self):
        self.fetch(first := self.share())
        self.wait_for(self.publish({"a.txt": b"second"}))
        self.network.result(self.ann.fetch(first, self.root / "own"))
        self.assertFalse(self.network.result(self.waiting).complete)
        self.assertEqual(files_of(self.ann).serving.folders._awaited, [])

    def test_notice_from_before_a_revert_does_not_count(self):
        self.fetch(first := self.share())
        (self.source / "a.txt").rename(self.root / "a.txt")
        self.fetch(self.share(), delete=True)
        (self.root / "a.txt").rename(self.source / "a.txt")
        self.wait_for(reverted := self.share())
        self.assertEqual(reverted["folder"], first["folder"])
        self.assertFalse(self.network.result(self.waiting).complete)
        self.wait_for(reverted)
        self.assertTrue(self.counts())

    def test_notice_still_counts_after_an_unchanged_folder_is_shared_again(self):
        self.fetch(self.share())
        self.network.advance(1)
        self.wait_for(self.share(watch=True))
        self.assertTrue(self.successResultOf(self.waiting).complete)

    @needs_links
    def test_copy_whose_link_was_redirected_does_not_count_after_a_rollback(self):
        def point_to(target):
            (link := self.source / "current").unlink(missing_ok=True)
            link.symlink_to(target)
            return self.share()

        self.fetch(first := point_to("sub"))
        self.fetch(point_to("nothing"))
        self.wait_for(reverted := point_to("sub"))
        self.assertEqual(reverted["folder"], first["folder"])
        self.assertFalse(self.network.result(self.waiting).complete)
        self.wait_for(reverted)
        self.assertTrue(self.counts())

    @needs_links
    def test_previous_version_of_a_copy_is_whole_unless_a_link_was_redirected(self):
        (link := self.source / "current").symlink_to("sub")
        folders = files_of(self.bob).serving.folders

        def is_partial_after(change):
            self.fetch(previous := self.share())
            change()
            self.fetch(self.share())
            file = previous["folder"].removeprefix("folder:")
            self.assertTrue(folders.versions_with(file))
            return self.network.result(Deferred.fromCoroutine(folders.is_partial(file)))

        self.assertFalse(is_partial_after(lambda: write_tree(self.source, {"new": b"new"})))
        self.assertFalse(is_partial_after(lambda: (self.source / "further").symlink_to("sub")))
        self.assertTrue(is_partial_after(lambda: link.unlink() or link.symlink_to("nothing")))

    def test_copy_on_a_stuck_disk_does_not_count(self):
        folder = self.share()
        intercept(self.ann, lambda request: {} if request.get(WHOLE) else None)
        self.fetch(folder)
        self.patch(type(files_of(self.bob).serving.disks), "is_stuck", lambda disks, place: place == str(self.target))
        self.wait_for(folder)
        self.assertFalse(self.network.result(self.waiting).complete)

    def test_version_that_lacks_an_awaited_file_does_not_count(self):
        self.wait_for(self.share())
        self.publish({"new": b"new"})
        self.publish({}, "a.txt")
        self.assertFalse(self.counts())

    @needs_links
    def test_version_that_lacks_an_awaited_link_does_not_count(self):
        (self.source / "current").symlink_to("sub")
        self.wait_for(self.share())
        self.publish({}, "current")
        self.assertFalse(self.counts())

    def test_successor_of_an_equal_folder_does_not_count(self):
        self.share()
        self.wait_for(self.share_twin())
        self.publish({"new": b"new"})
        self.assertFalse(self.counts())

    def test_no_successor_counts_for_an_id_that_two_folders_have(self):
        self.share()
        self.wait_for(self.share_twin()["folder"].removeprefix("folder:"))
        self.publish({"new": b"new"})
        self.assertFalse(self.counts())

    def test_descriptor_tells_equal_folders_apart(self):
        for name in "double", "twin":
            self.share_twin(name)
        self.wait_for(self.share())
        self.publish({"new": b"new"})
        self.assertTrue(self.counts())

    def test_other_folder_that_equals_a_successor_does_not_count(self):
        self.wait_for(self.share())
        self.publish({"new": b"new"})
        self.share_twin()
        self.assertFalse(self.counts("twin/"))
