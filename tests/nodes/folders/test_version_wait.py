"""Tests that a follower waits for a new version without polling, and that held requests harm nothing else."""

from typing import Any

from twisted.internet.defer import CancelledError, Deferred

from tests.nodes.folders.test_sharing import FolderCase
from tests.nodes.folders.trees import write_tree
from twisted_p2p import AskError, Node, NotRunning
from twisted_p2p.core.direct import request_server
from twisted_p2p.core.direct.channel import MAX_PER_TOPIC
from twisted_p2p.core.directory.metadata import FOLDER_WAIT_TOPIC
from twisted_p2p.nodes.folders import version_wait


class WaitCase(FolderCase):
    def follow(self, node: Node, descriptor: dict[str, Any]) -> Deferred[Any]:
        target = self.root / f"{node.id[:8]}-{descriptor['name']}"
        following = node.fetch(f"{descriptor['name']}@{self.ann.id}", target, newer_than=descriptor["version"])
        return following.addErrback(lambda failure: failure.trap(CancelledError, NotRunning))

    def count_requests(self, seconds: float) -> int:
        self.network.advance(5)
        lines = list[bytes]()
        self.network.world.on_write = lambda action: lines.extend(action.lines)
        self.network.advance(seconds)
        return sum(b"p2p-folder" in line for line in lines)

    def check_update(self, *following: Deferred[Any], limit: float = 2) -> None:
        write_tree(self.source, {"new": b"new"})
        version = self.share()["version"]
        self.assertEqual({self.network.result(each, limit).version for each in following}, {version})

    @property
    def held(self) -> int:
        return sum(map(len, self.ann.shell.core.responder.open.values()))


class WaitTests(WaitCase):
    def setUp(self) -> None:
        super().setUp()
        self.descriptor = self.share()
        self.following = self.follow(self.bob, self.descriptor)

    def test_idle_follower_only_renews_its_request_and_is_updated_at_once(self) -> None:
        self.assertEqual(self.count_requests(version_wait.HOLD_TIME + 10), 1)
        self.check_update(self.following, limit=0.5)

    def test_second_folder_replaces_the_request_only_once(self) -> None:
        self.network.advance(5)
        write_tree(self.root / "second", {"a": b"a"})
        self.follow(self.bob, self.network.result(self.ann.share(self.root / "second")))
        self.assertEqual((self.count_requests(10), self.held), (0, 1))

    def test_older_publisher_is_polled(self) -> None:
        self.ann.directs.remove_internal_handler(FOLDER_WAIT_TOPIC)
        self.assertIn(self.count_requests(10), (9, 10))
        self.check_update(self.following)

    def test_follower_beyond_the_limit_polls(self) -> None:
        self.patch(version_wait, "MAX_FOLLOWERS", 1)
        second = self.follow(self.join(), self.descriptor)
        self.assertIn(self.count_requests(10), (9, 10))
        self.check_update(self.following, second)

    def test_held_request_takes_no_place_from_the_application(self) -> None:
        self.patch(request_server, "MAX_OPEN_REQUESTS", MAX_PER_TOPIC)
        self.ann.on_direct(lambda _: Deferred(), topic="job")
        self.network.advance(3)
        for _ in range(MAX_PER_TOPIC):
            self.bob.ask(self.ann.id, 1, topic="job")
        self.network.advance(1)
        self.assertEqual(self.held, 1 + MAX_PER_TOPIC)

    def test_cancellation_releases_the_request(self) -> None:
        self.network.advance(3)
        self.assertEqual(self.held, 1)
        self.following.cancel()
        self.assertEqual((self.count_requests(5), self.held), (0, 0))

    def test_follower_stops_at_once(self) -> None:
        self.network.advance(3)
        self.network.result(self.bob.stopService(), 0.5)
        self.assertIs(self.successResultOf(self.following), NotRunning)

    def test_publisher_stops_at_once_and_is_followed_after_its_restart(self) -> None:
        self.network.advance(3)
        self.network.result(self.ann.stopService(), 0.5)
        self.ann = self.network.restart(self.ann)
        self.network.settle()
        self.assertEqual(self.count_requests(10), 0)
        self.check_update(self.following)

    def test_each_peer_has_one_held_request_and_invalid_ones_are_refused(self) -> None:
        def ask(value: object) -> Deferred[Any]:
            return self.bob.directs.ask(self.ann.id, value, FOLDER_WAIT_TOPIC, True, None)

        self.following.cancel()
        first, second = (ask({"project": self.descriptor["version"]}) for _ in range(2))
        for invalid in None, {}, {"project": "1"}:
            self.assertRaises(AskError, self.network.result, ask(invalid))
        self.assertEqual((self.network.result(first), self.held), ([], 1))
        self.ann.unshare(self.descriptor)
        self.assertEqual(self.network.result(second, 1), ["project"])


class TwoCallerTests(WaitCase):
    def test_caller_gets_a_version_that_another_caller_has_looked_up_during_its_pause(self) -> None:
        following = []
        for target in ("first", "second"):
            following.append(self.bob.fetch(f"project@{self.ann.id}", self.root / target, newer_than=0))
            self.network.advance(0.4)
        self.check_update(*following, limit=30)
