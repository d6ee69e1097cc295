"""A follower that keeps failing for a busy file rarely asks all peers, but still gets what one of them has caught."""

import contextlib
import itertools

from twisted.internet.task import LoopingCall

from tests.nodes.folders.test_sharing import LARGE, FolderCase
from tests.nodes.folders.trees import write_tree
from twisted_p2p import FolderIncomplete
from twisted_p2p.nodes.node import internals_of


class SmallFileTests(FolderCase):
    """Ann rewrites a file right after each version. Only Cid may be quick enough to get it."""

    size = 2_000

    def setUp(self):
        super().setUp()
        self.cid, self.numbers, self.searches = self.join(), itertools.count(), 0
        finder = type(internals_of(self.bob).files.finder)
        find_all = finder.find_all

        def counted(instance, *arguments, **options):
            self.searches += instance is internals_of(self.bob).files.finder
            return find_all(instance, *arguments, **options)

        self.patch(finder, "find_all", counted)
        self.begin_minute()
        for _ in range(2):
            self.publish()
            self.assertFalse(self.follow())

    def begin_minute(self):
        self.network.advance(61 - self.network.world.seconds() % 60)

    def rewrite(self):
        write_tree(self.source, {"status": (b"%d" % next(self.numbers) + LARGE)[: self.size]})

    def publish(self, is_caught=False):
        self.rewrite()
        folder = self.share()
        if is_caught:
            self.network.result(self.cid.fetch(folder, self.root / "caught"))
        self.rewrite()

    def follow(self):
        """Fetch the newest version as a follower does, and return whether it has arrived completely."""
        with contextlib.suppress(FolderIncomplete):
            self.fetch(newer_than=0, timeout=86_400)
            return True
        return False

    def test_further_versions_of_the_minute_cause_no_search_and_deliver_the_other_files(self):
        self.assertGreater(self.searches, 0)
        self.searches = 0
        for number in range(3):
            write_tree(self.source, {"page": b"%d" % number})
            self.publish()
            self.assertFalse(self.follow())
            self.assertEqual((self.target / "page").read_bytes(), b"%d" % number)
        self.assertEqual(self.searches, 0)

    def test_fetch_that_tries_several_versions_searches_for_only_two(self):
        self.begin_minute()
        self.publish()
        self.searches = 0
        self.assertFalse(self.follow())
        for_one_version = self.searches

        def publish_again():
            self.rewrite()
            return self.ann.share(self.source).addCallback(lambda _: self.rewrite())

        self.begin_minute()
        loop = LoopingCall(publish_again)
        loop.clock = self.network.clock(self.ann)
        loop.start(0.1)
        self.addCleanup(loop.stop)
        self.network.advance(1)
        self.searches = 0
        self.assertFalse(self.follow())
        self.assertIn(self.searches, range(1, 2 * for_one_version + 1))

    def test_retry_of_a_version_gets_the_file_from_another_follower(self):
        self.publish(is_caught=True)
        self.assertTrue(self.follow() or self.follow())

    def test_first_version_of_a_minute_gets_the_file_from_another_follower(self):
        self.begin_minute()
        self.publish(is_caught=True)
        self.assertTrue(self.follow())

    def test_second_version_of_a_minute_gets_the_file_from_another_follower(self):
        self.begin_minute()
        self.publish()
        self.assertFalse(self.follow())
        self.publish(is_caught=True)
        self.assertTrue(self.follow())

    def test_search_of_each_minute_continues_after_the_publishers_clock_was_set_back(self):
        internals_of(self.ann).folders._publisher.date = lambda: self.network.world.seconds() - 3600
        self.begin_minute()
        self.publish(is_caught=True)
        self.assertTrue(self.follow())

    def test_single_fetch_gets_the_file_from_another_follower(self):
        self.publish(is_caught=True)
        self.assertIn("status", self.fetch().written)

    def test_file_comes_from_another_follower_at_once_if_the_publisher_has_crashed(self):
        self.publish(is_caught=True)
        self.network.kill(self.ann)
        self.assertTrue(self.follow())


class LargeFileTests(SmallFileTests):
    size = len(LARGE)
