"""Tests for calls from other threads into the reactor thread, with a fake node."""

import gc
from concurrent.futures import Future
from typing import Any

from twisted.internet.defer import CancelledError, Deferred

from tests.fakenode import THREAD_TIMEOUT, NetworkCase
from twisted_p2p.errors import NotRunning, WrongThread
from twisted_p2p.nodes.codec.messages import Message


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

    def test_call_into_passes_a_cancellation_to_the_outcome_and_refuses_the_reactor_thread(self) -> None:
        self.peer.start()
        node_thread, outcome = self.node_thread, Future[None]()
        self.assertRaises(WrongThread, self.in_reactor, lambda: node_thread.call_into(lambda _: Deferred(), outcome))
        cancel = node_thread.call_into(lambda _: Deferred(), outcome)
        cancel()
        self.assertIsInstance(outcome.exception(THREAD_TIMEOUT), CancelledError)

    def test_future_of_a_call_cannot_be_cancelled_while_the_call_continues(self) -> None:
        self.peer.start()
        future, _ = self.node_thread.call_async(lambda _: Deferred())
        self.assertFalse(future.cancel())

    def test_stop_succeeds_if_the_reactor_thread_ends_before_it_is_woken(self) -> None:
        self.peer.start()
        node_thread = self.node_thread
        wake = node_thread.thread.reactor.waker.wakeUp

        def wake_slowly() -> None:
            wake()
            if not node_thread.thread.is_current:  # the reactor also wakes itself if calls are left in its queue
                node_thread.thread._thread.join(0.2)
            wake()

        self.patch(node_thread.thread.reactor.waker, "wakeUp", wake_slowly)
        self.peer.stop()
        self.assertFalse(node_thread.thread._thread.is_alive())

    def test_call_from_thread_after_stop_is_ignored(self) -> None:
        """This happens when a callback returns after the peer has stopped."""
        self.peer.start()
        node_thread = self.node_thread
        self.peer.stop()
        node_thread.thread.reactor.callFromThread(self.fail, "the reactor has stopped")

    def test_messages_yields_stored_messages_after_the_cursor_and_then_new_ones(self) -> None:
        self.peer.start()
        self.in_reactor(lambda: self.node.append_bundle("a", "b"))
        items = self.peer.messages(after=0)
        first = next(items)
        assert isinstance(first, Message)
        self.assertEqual(first.message, "a")
        after = self.peer.messages(after=first.cursor)
        for reading in (items, after):
            self.assertEqual(self.value_of(next(reading)), "b")
        result = self.in_thread(lambda: [self.value_of(next(after)), self.value_of(next(items))])
        self.in_reactor(lambda: self.node.append_bundle("c"))
        self.assertEqual(result.get(timeout=THREAD_TIMEOUT), ["c", "c"])

    def value_of(self, item: Any) -> Any:
        return item.message

    def test_messages_without_cursor_starts_at_the_call_not_at_the_first_next(self) -> None:
        self.peer.start()
        self.in_reactor(lambda: self.node.append_bundle("before"))
        items = self.peer.messages()
        self.in_reactor(lambda: self.node.append_bundle("after"))
        self.assertEqual(self.value_of(next(items)), "after")

    def test_messages_ends_at_the_timeout_and_can_resume_from_the_cursor(self) -> None:
        self.peer.start()
        self.in_reactor(lambda: self.node.append_bundle("a"))
        items = [*self.peer.messages(0, timeout=0.05)]
        self.assertEqual([self.value_of(item) for item in items], ["a"])
        self.assertEqual(self.in_reactor(lambda: len(self.node.waiters.waiting)), 0)
        self.in_reactor(lambda: self.node.append_bundle("b"))
        self.assertEqual(self.value_of(next(self.peer.messages(items[-1].cursor, timeout=THREAD_TIMEOUT))), "b")

    def test_messages_with_zero_timeout_returns_everything_available(self) -> None:
        """A GUI timer polls in this way."""
        self.peer.start()
        self.assertEqual([*self.peer.messages(0, timeout=0)], [])
        self.in_reactor(lambda: self.node.append_bundle(*range(10)))
        for _ in range(100):
            self.assertEqual([self.value_of(item) for item in self.peer.messages(0, timeout=0)], list(range(10)))

    def test_concurrent_iterators_each_get_all_messages(self) -> None:
        self.peer.start()

        def read() -> list[Any]:
            found = []
            for item in self.peer.messages(after=0):
                found.append(self.value_of(item))
                if found[-1] == 199:
                    return found
            return found

        results = [self.in_thread(read) for _ in range(4)]
        for number in range(200):
            self.in_reactor(lambda number=number: self.node.append_bundle(number))
        for result in results:
            self.assertEqual(result.get(timeout=THREAD_TIMEOUT), list(range(200)))

    def test_stop_ends_iterations_in_all_threads(self) -> None:
        """The loop body may call `stop` itself."""
        self.peer.start()
        waiting = self.in_thread(lambda: [*self.peer.messages()])
        self.in_reactor(lambda: self.node.append_bundle("a", "b"))
        said = []
        for item in self.peer.messages(after=0):
            said.append(self.value_of(item))
            self.peer.stop()
        self.assertEqual(said, ["a", "b"])
        self.assertLessEqual(len(waiting.get(timeout=THREAD_TIMEOUT)), 2)
        self.assertRaises(NotRunning, self.peer.messages)

    def test_abandoned_iterator_leaves_no_pending_call(self) -> None:
        self.peer.start()
        self.in_reactor(lambda: self.node.append_bundle("a"))
        for item in self.peer.messages(after=0):
            self.assertEqual(self.value_of(item), "a")
            break
        gc.collect()
        self.in_reactor(lambda: None)
        node_thread = self.node_thread
        self.assertEqual((len(node_thread.thread._pending), self.node.waiters.waiting), (0, []))
