"""Tests for calls from other threads into the reactor thread, with a fake node."""

import gc
from typing import Any

from tests.fakenode import PATIENCE, NetworkCase
from twisted_p2p.errors import NotRunning, WrongThread
from twisted_p2p.nodes.messages import Message


class NodeThreadTests(NetworkCase):
    """Calls and iterators that cross threads."""

    def test_blocking_call_in_the_reactor_thread_raises_wrong_thread(self) -> None:
        self.peer.start()
        items = self.peer.messages(0)
        for call in (
            self.peer.stop,
            self.peer.start,
            self.peer.join_network,
            lambda: self.peer.broadcast("x"),
            lambda: self.peer.nodes_in_network,
            self.peer.messages,
            lambda: next(items),
        ):
            self.assertRaises(WrongThread, self.in_reactor, call)

    def test_stop_succeeds_if_the_reactor_thread_ends_before_it_is_woken(self) -> None:
        self.peer.start()
        life = self.life
        wake = life.thread.reactor.waker.wakeUp

        def wake_slowly() -> None:
            wake()
            life.thread._thread.join(0.2)
            wake()

        self.patch(life.thread.reactor.waker, "wakeUp", wake_slowly)
        self.peer.stop()
        self.assertFalse(life.thread._thread.is_alive())

    def test_call_from_thread_after_stop_is_ignored(self) -> None:
        """This happens when a callback returns after the peer has stopped."""
        self.peer.start()
        life = self.life
        self.peer.stop()
        life.thread.reactor.callFromThread(self.fail, "the reactor has stopped")

    def test_messages_yields_stored_messages_after_the_cursor_and_then_new_ones(self) -> None:
        self.peer.start()
        self.in_reactor(lambda: self.node.keep("a", "b"))
        items = self.peer.messages(after=0)
        first = next(items)
        assert isinstance(first, Message)
        self.assertEqual(first.message, "a")
        after = self.peer.messages(after=first.cursor)
        for reading in (items, after):
            self.assertEqual(self.said(next(reading)), "b")
        result = self.in_thread(lambda: [self.said(next(after)), self.said(next(items))])
        self.in_reactor(lambda: self.node.keep("c"))
        self.assertEqual(result.get(timeout=PATIENCE), ["c", "c"])

    def said(self, item: Any) -> Any:
        return item.message

    def test_messages_without_cursor_starts_at_the_call_not_at_the_first_next(self) -> None:
        self.peer.start()
        self.in_reactor(lambda: self.node.keep("before"))
        items = self.peer.messages()
        self.in_reactor(lambda: self.node.keep("after"))
        self.assertEqual(self.said(next(items)), "after")

    def test_messages_ends_at_the_timeout_and_can_resume_from_the_cursor(self) -> None:
        self.peer.start()
        self.in_reactor(lambda: self.node.keep("a"))
        items = [*self.peer.messages(0, timeout=0.05)]
        self.assertEqual([self.said(item) for item in items], ["a"])
        self.assertEqual(self.in_reactor(lambda: len(self.node.waiters._waiting)), 0)
        self.in_reactor(lambda: self.node.keep("b"))
        self.assertEqual(self.said(next(self.peer.messages(items[-1].cursor, timeout=PATIENCE))), "b")

    def test_messages_with_zero_timeout_returns_everything_available(self) -> None:
        """A GUI timer polls in this way."""
        self.peer.start()
        self.assertEqual([*self.peer.messages(0, timeout=0)], [])
        self.in_reactor(lambda: self.node.keep(*range(10)))
        for _ in range(100):
            self.assertEqual([self.said(item) for item in self.peer.messages(0, timeout=0)], list(range(10)))

    def test_concurrent_iterators_each_get_all_messages(self) -> None:
        self.peer.start()

        def read() -> list[Any]:
            found = []
            for item in self.peer.messages(after=0):
                found.append(self.said(item))
                if found[-1] == 199:
                    return found
            return found

        results = [self.in_thread(read) for _ in range(4)]
        for number in range(200):
            self.in_reactor(lambda number=number: self.node.keep(number))
        for result in results:
            self.assertEqual(result.get(timeout=PATIENCE), list(range(200)))

    def test_stop_ends_iterations_in_all_threads(self) -> None:
        """The loop body may call `stop` itself."""
        self.peer.start()
        waiting = self.in_thread(lambda: [*self.peer.messages()])
        self.in_reactor(lambda: self.node.keep("a", "b"))
        said = []
        for item in self.peer.messages(after=0):
            said.append(self.said(item))
            self.peer.stop()
        self.assertEqual(said, ["a", "b"])
        self.assertLessEqual(len(waiting.get(timeout=PATIENCE)), 2)
        self.assertRaises(NotRunning, self.peer.messages)

    def test_abandoned_iterator_leaves_no_pending_call(self) -> None:
        self.peer.start()
        self.in_reactor(lambda: self.node.keep("a"))
        for item in self.peer.messages(after=0):
            self.assertEqual(self.said(item), "a")
            break
        gc.collect()
        self.in_reactor(lambda: None)
        life = self.life
        self.assertEqual((len(life.thread._pending), self.node.waiters._waiting), (0, []))
