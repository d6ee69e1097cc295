"""A copy keeps its old version while no live peer has all of the new one."""

import random
from typing import Any

from tests.nodes.folders.small_disks import SmallDisks, bytes_used
from tests.nodes.folders.test_sharing import LARGE, FolderCase
from tests.nodes.folders.trees import read_files, write_tree
from twisted_p2p import FileError, FolderIncomplete, Node
from twisted_p2p.store.folders import staging_room
from twisted_p2p.store.folders.apply_manifest import AWAITS_PUBLISHER

NEWER = random.Random(1).randbytes(len(LARGE))


class OutageCase(FolderCase):
    """Bob has the first version."""

    def setUp(self) -> None:
        super().setUp()
        write_tree(self.source, {"large": LARGE})
        self.fetch(self.share())
        self.old = read_files(self.target)

    def interrupt(self, node: Node, folder: Any, target: Any) -> FolderIncomplete:
        """Let a node fetch the manifest and the small files, and then kill the publisher."""
        self.ann.set_upload_rate("50K")
        fetch = node.fetch(folder, target, delete=True, timeout=10)
        self.network.advance(3)
        self.network.kill(self.ann)
        error: FolderIncomplete = self.assertRaises(FolderIncomplete, self.network.result, fetch, 200)
        return error

    def restart_publisher(self) -> None:
        self.ann = self.network.restart(self.ann)
        self.network.advance(30)
        self.share()


class PostponedSwitchTests(OutageCase):
    def test_changed_file_waits_through_retries_and_new_files_arrive(self) -> None:
        write_tree(self.source, {"a.txt": b"second", "large": NEWER, "new": b"new"})
        folder = self.share()
        error = self.interrupt(self.bob, folder, self.target)
        self.assertEqual(error.result.failed["a.txt"], AWAITS_PUBLISHER)
        self.assertIn("Could not fetch 'large'", str(error))
        self.network.advance(60)
        for wanted in folder, folder["folder"]:
            self.assertRaises(FolderIncomplete, self.fetch, wanted, delete=True)
            self.assertEqual(read_files(self.target), self.old | {"new": b"new"})
        self.restart_publisher()
        self.fetch(delete=True)
        self.assert_equal_trees()

    def test_deletion_waits(self) -> None:
        (self.source / "a.txt").unlink()
        write_tree(self.source, {"large": NEWER})
        self.interrupt(self.bob, self.share(), self.target)
        self.assertEqual(read_files(self.target), self.old)

    def test_rename_waits(self) -> None:
        (self.source / "a.txt").rename(self.source / "b.txt")
        write_tree(self.source, {"newer": NEWER})
        self.interrupt(self.bob, self.share(), self.target)
        self.assertEqual(read_files(self.target)["a.txt"], b"first")

    def test_file_that_the_holder_of_an_id_denies_delays_no_other(self) -> None:
        write_tree(self.source, {"a.txt": b"second", "large": NEWER})
        folder = self.share()["folder"]
        (self.source / "large").unlink()
        self.assertRaises(FolderIncomplete, self.fetch, folder)
        self.assertEqual(read_files(self.target), self.old | {"a.txt": b"second"})

    def test_file_that_a_live_publisher_denies_delays_no_other(self) -> None:
        write_tree(self.source, {"a.txt": b"second", "large": NEWER})
        folder = self.share()
        (self.source / "large").unlink()
        self.assertRaises(FolderIncomplete, self.fetch, folder)
        self.assertEqual(read_files(self.target), self.old | {"a.txt": b"second"})


class TightDiskTests(OutageCase):
    """The large file is replaced by one with another name, and Bob's disk fits only one of them."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(staging_room, "HEADROOM", 0)
        (self.source / "large").unlink()
        write_tree(self.source, {"newer": NEWER})
        self.folder, self.eve, self.disks = self.share(), self.join(), SmallDisks()
        self.disks.sizes[self.target] = bytes_used(self.target) + len(LARGE) // 2

    def test_nothing_is_deleted_while_only_a_partial_copy_is_live(self) -> None:
        self.interrupt(self.eve, self.folder, self.root / "eve")
        self.network.advance(60)
        with self.disks.enforced():
            self.assertRaises(FileError, self.fetch, self.folder, delete=True)
        self.assertEqual(read_files(self.target), self.old)

    def test_whole_copy_on_the_same_peer_allows_the_deletion(self) -> None:
        self.network.result(self.bob.fetch(self.folder, self.root / "other"))
        self.network.kill(self.ann)
        self.network.advance(60)
        with self.disks.enforced():
            self.fetch(self.folder, delete=True)
        self.assert_equal_trees()

    def test_whole_copy_of_a_follower_allows_the_deletion(self) -> None:
        self.network.result(self.eve.fetch(self.folder, self.root / "eve"))
        self.network.kill(self.ann)
        self.network.advance(60)
        with self.disks.enforced():
            self.fetch(self.folder, delete=True)
        self.assert_equal_trees()
