"""Tests held look-ups with many folders and many followers."""

from tests.nodes.folders.test_version_wait import WaitCase
from tests.nodes.folders.trees import write_tree
from tests.scale import sized


class ScaleTests(WaitCase):
    def test_hundred_folders_share_one_request(self) -> None:
        following = self.follow(self.bob, self.share())
        for number in range(99):
            write_tree(source := self.root / f"other{number}", {"a": b"a"})
            self.follow(self.bob, self.network.result(self.ann.share(source)))
        self.assertEqual((self.count_requests(60), self.held), (0, 1))
        self.check_update(following)

    def test_many_followers_wait_without_requests(self) -> None:
        nodes, descriptor = [self.network.node() for _ in range(sized(20, 100))], self.share()
        self.network.settle()
        following = [self.follow(node, descriptor) for node in nodes]
        self.assertEqual((self.count_requests(20), self.held), (0, len(nodes)))
        self.check_update(*following, limit=10)
