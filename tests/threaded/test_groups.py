"""Tests for the lifecycle of a group of the blocking API, with fake nodes."""

from typing import Any

from twisted.internet.defer import fail

from tests.fakenode import THREAD_TIMEOUT, FakeNode, NetworkCase, threaded
from twisted_p2p.errors import AskError, NotRunning
from twisted_p2p.nodes.groups.options import GroupOptions
from twisted_p2p.threaded.groups import ThreadedGroup, open_group
from twisted_p2p.threaded.lifecycle import ThreadedPeer
from twisted_p2p.threaded.thread_callbacks import ThreadCaller

LEFT = "This peer has left the group video."


class FakeGroup(ThreadedGroup):
    """A group that runs a `FakeNode` in a thread of its own."""

    make_node = FakeNode
    _make_node_thread = ThreadedPeer._make_node_thread


class GroupTests(NetworkCase):
    def setUp(self) -> None:
        super().setUp()
        self.peer.start()
        self.group = self.open()

    def open(self) -> Any:
        parent, options = threaded(self.peer), GroupOptions("video")

        def make() -> FakeGroup:
            group = FakeGroup(parent, options, ThreadCaller, None)
            group.facade = group
            return group

        return open_group(parent, options, make)

    def test_running_group_is_returned_and_a_stopped_one_is_replaced(self) -> None:
        self.assertIs(self.open(), self.group)
        self.group.stop()
        self.assertIsNotNone(self.open().node_thread)

    def test_call_after_leaving_names_the_group(self) -> None:
        self.group.stop()
        self.assertEqual(str(self.assertRaises(NotRunning, self.group.current)), LEFT)

    def test_call_after_the_stop_of_the_peer_gives_the_reason_for_that_stop(self) -> None:
        threaded(self.peer).stop(why_not="Stopped by a command.")
        self.assertEqual(str(self.assertRaises(NotRunning, self.group.current)), "Stopped by a command.")

    def test_reason_for_leaving_replaces_only_the_text_of_not_running(self) -> None:
        thread = self.group.current().thread
        for reason, error, text in (
            ("", NotRunning("Own text."), "Own text."),
            (LEFT, NotRunning("Own text."), LEFT),
            (LEFT, AskError("Own text."), "Own text."),
        ):
            thread.stop_reason = reason
            raised = thread.call(lambda error=error: fail(error)).exception(THREAD_TIMEOUT)
            self.assertEqual((type(raised), str(raised)), (type(error), text))
