"""On a tight disk, a changed large file goes before the others, but must not keep them from arriving."""

import contextlib
import random
from unittest import SkipTest

from tests.nodes.folders.small_disks import SmallDisks, bytes_used
from tests.nodes.folders.test_sharing import FolderCase
from tests.nodes.folders.trees import write_tree
from twisted_p2p import P2PError
from twisted_p2p.store.partial_downloads import supports_holes

MB = 2**20


class FirstFileTests(FolderCase):
    def setUp(self):
        super().setUp()
        if not supports_holes(str(self.root)):
            raise SkipTest("needs a file system with sparse files")
        self.rng, self.disks = random.Random(1), SmallDisks()
        enforced = contextlib.ExitStack()
        enforced.enter_context(self.disks.enforced())
        self.addCleanup(enforced.close)

    def write(self, **megabytes):
        write_tree(self.source, {name: self.rng.randbytes(int(size * MB)) for name, size in megabytes.items()})

    def write_pages(self, count, megabytes):
        self.write(**{f"page{number}": megabytes for number in range(count)})

    def first_copy(self, free):
        self.fetch(self.share())
        self.disks.sizes[self.target] = bytes_used(self.target) + free * MB

    def fail_to_fetch(self, folder, times=3):
        for _ in range(times):
            self.assertRaises(P2PError, self.fetch, folder, delete=True)

    def assert_pages_arrived(self):
        pages = [*self.source.glob("page*")]
        copies = {each.name: each.read_bytes() for each in self.target.glob("page*")}
        self.assertEqual([each.name for each in pages if copies.get(each.name) != each.read_bytes()], [])

    def update_beside_a_file_that_cannot_fit(self, before, after, free):
        self.write(manual=before)
        self.write_pages(10, 0.001)
        self.first_copy(free)
        self.write(manual=after)
        self.write_pages(10, 0.001)
        self.fail_to_fetch(self.share())
        self.assert_pages_arrived()

    def test_pages_arrive_beside_a_file_that_does_not_fit_twice(self):
        self.update_beside_a_file_that_cannot_fit(before=9, after=9, free=6)

    def test_pages_arrive_beside_a_file_that_has_grown_too_large(self):
        self.update_beside_a_file_that_cannot_fit(before=5, after=9, free=7)

    def test_file_that_fits_after_the_deletions_goes_first(self):
        self.write(old=10, data=12)
        self.first_copy(free=5)
        (self.source / "old").unlink()
        self.write(data=12)
        self.write_pages(32, 1 / 8)
        self.fetch(self.share(), delete=True)
        self.assert_equal_trees()

    def test_sparse_image_goes_first_if_its_data_fits(self):
        def write_image():
            with (self.source / "image").open("wb") as file:
                file.write(self.rng.randbytes(6 * MB))
                file.truncate(40 * MB)

        write_image()
        self.first_copy(free=8)
        write_image()
        self.write_pages(40, 1 / 8)
        self.fetch(self.share(), delete=True)
        self.assert_equal_trees()

    def test_first_file_that_has_vanished_gives_up_its_room(self):
        self.write(database=10)
        self.first_copy(free=12)
        with (self.source / "database").open("r+b") as file:
            file.write(self.rng.randbytes(3 * MB))
        self.write_pages(24, 1 / 4)
        folder, self.network.world.bandwidth = self.share(), MB
        self.network.clock(self.ann).callLater(1, self.write, database=10)
        self.fail_to_fetch(folder)
        self.assert_pages_arrived()

    def test_first_file_resumes_after_retries_during_an_outage(self):
        self.write(database=10)
        self.first_copy(free=12)
        self.write(database=10, video=6)
        folder, self.network.world.bandwidth = self.share(), MB
        self.network.clock(self.bob).callLater(8, self.network.kill, self.ann)
        self.fail_to_fetch(folder)
        self.network.restart(self.ann)
        self.network.settle()
        self.assertLess(self.fetch(folder).transferred, 14 * MB)
        self.assert_equal_trees()

    def test_first_file_does_not_wait_for_the_partial_file_of_a_later_one(self):
        self.write(index=3, database=10)
        self.first_copy(free=14)
        self.write(index=3)
        self.network.world.bandwidth = MB
        interrupted = self.bob.fetch(self.share(), self.target).addErrback(lambda _: None)
        self.network.advance(2)
        interrupted.cancel()
        self.network.advance(1)
        self.assertTrue([*self.target.glob(".p2p-sync/staging/*")])
        self.write(database=10, video=5)
        self.fetch(self.share())
        self.assert_equal_trees()

    def update_beside_a_growing_file(self, before):
        self.write(archive=before, database=12)
        self.first_copy(free=14)
        self.write(archive=before + 8, database=12)
        self.write_pages(10, 1 / 16)
        self.fetch(self.share())
        self.assert_equal_trees()

    def test_growing_file_that_fits_last_does_not_take_the_room_of_a_first_file(self):
        self.update_beside_a_growing_file(before=5.36)

    def test_first_file_with_the_largest_old_version_precedes_a_growing_one(self):
        self.update_beside_a_growing_file(before=5.9)

    def test_pages_do_not_wait_for_a_file_that_fits_beside_them(self):
        self.write(database=10)
        self.write_pages(10, 0.001)
        self.first_copy(free=10.8)
        self.write(database=10)
        self.write_pages(10, 0.001)
        folder, self.network.world.bandwidth = self.share(), MB
        self.network.clock(self.bob).callLater(5, self.network.kill, self.ann)
        self.fail_to_fetch(folder, times=1)
        self.assert_pages_arrived()
