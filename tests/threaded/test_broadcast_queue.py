"""Tests for broadcasts from other threads, with a fake node."""

import asyncio
import queue
import sys
from itertools import count
from typing import Any

from twisted.logger import formatEvent

from tests.fakenode import THREAD_TIMEOUT, NetworkCase, threaded
from twisted_p2p.errors import LogError, MessageTooBig, NotRunning
from twisted_p2p.threaded.async_network import AsyncNetwork
from twisted_p2p.threaded.broadcast_queue import UNACCEPTED_BYTES, UNACCEPTED_MAX


class PublishingTests(NetworkCase):
    """Ordering, backpressure and error reporting."""

    def test_broadcast_returns_the_id_and_passes_all_messages_in_order(self) -> None:
        self.peer.start()
        ids = [self.peer.broadcast(f"{number}") for number in range(5000)]
        self.assertEqual(ids[17], "id of 17" + "0" * 16)
        got: list[bytes] = []
        batches = 0
        while len(got) < 5000:
            got += self.node.batches.get(timeout=THREAD_TIMEOUT)[0]
            batches += 1
        self.assertEqual(got, [b"%d" % number for number in range(5000)])

    def test_broadcast_all_keeps_the_call_order_and_sends_nothing_if_one_value_is_invalid(self) -> None:
        self.peer.start()
        self.peer.broadcast("a")
        self.assertRaises(MessageTooBig, self.peer.broadcast_all, ["lost", "big"])
        self.assertRaises(TypeError, self.peer.broadcast_all, "text")
        self.assertEqual(self.peer.broadcast_all([]), [])
        self.assertEqual(self.peer.broadcast_all(iter("bc")), [f"id of {each}" + "0" * 16 for each in "bc"])
        self.peer.broadcast("d")
        got: list[bytes] = []
        while b"d" not in got:
            got += self.node.batches.get(timeout=THREAD_TIMEOUT)[0]
        self.assertEqual(got, [b"a", b"b", b"c", b"d"])

    def test_broadcast_all_passes_one_batch_and_counts_towards_backpressure(self) -> None:
        self.peer.start()
        self.node.accepts = False
        self.peer.broadcast_all(["x"] * (UNACCEPTED_MAX + 1))
        messages, accepted = self.node.batches.get(timeout=THREAD_TIMEOUT)
        self.assertEqual(len(messages), UNACCEPTED_MAX + 1)
        blocked, _ = self.node_thread.publishing.begin_all([self.node.prepare("y")])
        self.in_reactor(lambda: None)
        self.assertFalse(blocked.done())
        self.in_reactor(lambda: accepted.callback(None))
        blocked.result(THREAD_TIMEOUT)

    def test_oversized_message_raises_immediately(self) -> None:
        self.peer.start()
        self.assertRaises(MessageTooBig, self.peer.broadcast, "big")

    def fill(self, size: int, number: int) -> queue.Queue[Any]:
        """Broadcast `number` messages of `size` bytes in a thread, to a node that does not accept them yet."""
        self.peer.start()
        self.node.accepts = False
        return self.in_thread(lambda: [self.peer.broadcast("x" * size) for _ in range(number)])

    def accept_all(self) -> tuple[int, int]:
        """Accept batches until none is pending, and return the total number of messages and the largest batch size."""
        total = most = 0
        while True:
            try:
                messages, accepted = self.node.batches.get(timeout=THREAD_TIMEOUT if not total else 0.0)
            except queue.Empty:
                return total, most
            total += len(messages)
            most = max(most, len(messages))
            self.in_reactor(lambda accepted=accepted: accepted.callback(None))

    def test_broadcast_blocks_under_backpressure_and_resumes(self) -> None:
        for size, limit in ((1, UNACCEPTED_MAX), (UNACCEPTED_BYTES // 4, 4)):
            result = self.fill(size, 3 * limit)
            total = most = 0
            while total < 3 * limit:
                more, batch = self.accept_all()
                total += more
                most = max(most, batch)
            self.assertEqual(len(result.get(timeout=THREAD_TIMEOUT)), 3 * limit)
            self.assertLessEqual(most, limit)
            self.peer.stop()

    def test_blocked_async_broadcasts_keep_their_order(self) -> None:
        self.peer.start()
        self.node.accepts = False
        publishing, count = self.node_thread.publishing, 3 * UNACCEPTED_MAX
        begun = [publishing.begin(self.node.prepare(f"{number}")) for number in range(count)]
        waiting = [each for each in begun if each is not None]
        self.assertEqual(len(waiting), count - UNACCEPTED_MAX)
        later = self.in_thread(lambda: self.peer.broadcast("later"))
        got: list[bytes] = []
        while len(got) <= count:
            messages, accepted = self.node.batches.get(timeout=THREAD_TIMEOUT)
            got += messages
            self.assertLessEqual(len(messages), UNACCEPTED_MAX)
            self.in_reactor(lambda accepted=accepted: accepted.callback(None))
        self.assertEqual([each for each in got if each != b"later"], [b"%d" % number for number in range(count)])
        later.get(timeout=THREAD_TIMEOUT)
        self.assertEqual({future.result(THREAD_TIMEOUT) for future, _ in waiting}, {None})

    def post(self, count: int) -> None:
        """Post messages to a node that does not accept them yet."""
        self.peer.start()
        self.node.accepts = False
        for number in range(count):
            self.node_thread.publishing.post(self.node.prepare(f"{number}"))

    def test_stop_sends_the_blocked_messages_of_calls_that_have_returned(self) -> None:
        self.post(3 * UNACCEPTED_MAX)
        node = self.node
        self.peer.stop()
        got = [each for _ in range(node.batches.qsize()) for each in node.batches.get()[0]]
        self.assertEqual(got, [b"%d" % number for number in range(3 * UNACCEPTED_MAX)])

    def test_log_error_counts_the_blocked_messages_of_calls_that_have_returned(self) -> None:
        self.post(UNACCEPTED_MAX + 5)
        refused = 0
        while refused < UNACCEPTED_MAX + 5:
            messages, accepted = self.node.batches.get(timeout=THREAD_TIMEOUT)
            refused += len(messages)
            self.in_reactor(lambda accepted=accepted: accepted.errback(LogError("The disk is full.")))
        self.assertIn(f"not broadcast: {refused}.", str(self.assertRaises(LogError, self.peer.stop)))

    def test_cancelled_blocked_broadcast_is_not_sent_and_blocks_no_other(self) -> None:
        result = self.fill(1, UNACCEPTED_MAX)
        result.get(timeout=THREAD_TIMEOUT)
        publishing = self.node_thread.publishing
        given_up, waiting = (publishing.begin(self.node.prepare(text)) for text in ("given up", "waiting"))
        assert given_up is not None and waiting is not None
        given_up[1]()
        got: list[bytes] = []
        while b"waiting" not in got:
            messages, accepted = self.node.batches.get(timeout=THREAD_TIMEOUT)
            got += messages
            self.in_reactor(lambda accepted=accepted: accepted.callback(None))
        self.assertNotIn(b"given up", got)
        self.assertIsNone(waiting[0].result(THREAD_TIMEOUT))

    def test_keyboard_interrupt_at_any_point_does_not_block_later_broadcasts(self) -> None:
        self.peer.start()
        went_on = 0
        for point in count(1):
            is_over = self.broadcast_until(point)
            self.in_thread(lambda: self.peer.broadcast("next")).get(timeout=THREAD_TIMEOUT)
            went_on += 1
            if is_over:
                break
        self.assertGreater(went_on, 5)
        arrived: list[bytes] = []
        while arrived.count(b"next") < went_on:
            arrived += self.node.batches.get(timeout=THREAD_TIMEOUT)[0]

    def broadcast_until(self, point: int) -> bool:
        """Broadcast, with an interrupt at function call number `point`. Return whether the broadcast finished first."""
        calls = count(1)

        def interrupt(_: Any, event: str, __: Any) -> None:
            if event == "call" and next(calls) == point:
                raise KeyboardInterrupt

        sys.settrace(interrupt)
        try:
            self.peer.broadcast("interrupted")
        except KeyboardInterrupt:
            return False
        finally:
            sys.settrace(None)
        return True

    def test_log_failure_is_logged_with_a_count_and_raised_once_by_the_next_broadcast(self) -> None:
        self.peer.start()
        self.lose(10)
        entries = [event for event in self.log if event.get("why")]
        self.assertEqual(sum(event["n"] for event in entries), 10)
        self.assertIn("are lost, although broadcast() had returned: The disk is full.", formatEvent(entries[0]))
        self.assertFalse([event for event in entries if "log_failure" in event])
        error = self.assertRaises(LogError, self.peer.broadcast, "next")
        self.assertEqual(str(error), "The disk is full. 10 earlier messages were not broadcast either.")
        self.node.accepts = True
        self.peer.broadcast("again")
        self.assertEqual(self.node.batches.get(timeout=THREAD_TIMEOUT)[0], [b"again"])

    def test_every_broadcast_raises_while_the_log_is_unwritable(self) -> None:
        self.peer.start()
        self.node.failure = LogError("The disk is full.")
        for _ in range(5):
            self.assertEqual(str(self.assertRaises(LogError, self.peer.broadcast, "a")), "The disk is full.")
        self.node.failure = None
        self.peer.broadcast("b")
        self.assertEqual(self.node.batches.get(timeout=THREAD_TIMEOUT)[0], [b"b"])
        self.assertEqual([event for event in self.log if event.get("why")], [])

    def test_broadcast_waits_for_its_commit_after_a_failure_and_raises_its_own_error(self) -> None:
        """The log seems to have recovered, but the disk is still too full for a message."""
        self.peer.start()
        self.lose(1)
        self.assertRaises(LogError, self.peer.broadcast, "next")
        for _ in range(3):
            result = self.in_thread(lambda: self.peer.broadcast("again"))
            _, accepted = self.node.batches.get(timeout=THREAD_TIMEOUT)
            self.in_reactor(lambda accepted=accepted: accepted.errback(LogError("The disk is full.")))
            self.assertIsInstance(result.get(timeout=THREAD_TIMEOUT), LogError)
        self.assertEqual(len([event for event in self.log if event.get("why")]), 1)
        unanswered = self.in_thread(lambda: self.peer.broadcast("last"))
        self.node.batches.get(timeout=THREAD_TIMEOUT)
        self.peer.stop()
        self.assertIsInstance(unanswered.get(timeout=THREAD_TIMEOUT), NotRunning)

    def lose(self, count: int = 3) -> None:
        """Broadcast `count` messages, and have the log reject them all."""
        self.node.accepts = False
        for number in range(count):
            self.peer.broadcast(f"{number}")
        refused = 0
        while refused < count:
            messages, accepted = self.node.batches.get(timeout=THREAD_TIMEOUT)
            refused += len(messages)
            self.in_reactor(lambda accepted=accepted: accepted.errback(LogError("The disk is full.")))

    def test_log_failure_of_the_last_messages_is_raised_once_by_stop(self) -> None:
        self.peer.start()
        self.lose()
        error = self.assertRaises(LogError, self.peer.stop)
        self.assertEqual(str(error), "The disk is full. Messages that were not broadcast: 3.")
        self.assertRaises(NotRunning, self.peer.broadcast, "next")
        self.peer.stop()
        with self.assertRaises(LogError), self.peer:
            self.lose()
        self.peer.start()

    def test_log_failure_does_not_mask_an_exception_in_the_with_block(self) -> None:
        with self.assertRaises(KeyError), self.peer:
            self.lose()
            raise KeyError

    def test_async_network_reports_a_log_failure_in_the_same_way(self) -> None:
        peer = AsyncNetwork()
        threaded(peer).make_node = threaded(self.peer).make_node

        async def run(error: type[BaseException] | None) -> None:
            async with peer:
                self.node.accepts = False
                await peer.broadcast("last")
                _, accepted = await asyncio.to_thread(self.node.batches.get, timeout=THREAD_TIMEOUT)
                self.node.reactor.callFromThread(accepted.errback, LogError("The disk is full."))
                if error is not None:
                    raise error

        with self.assertRaisesRegex(LogError, "not broadcast: 1"):
            asyncio.run(run(None))
        with self.assertRaises(KeyError):
            asyncio.run(run(KeyError))

    def test_stop_from_another_thread_fails_a_blocked_broadcast_with_not_running(self) -> None:
        result = self.fill(1, UNACCEPTED_MAX + 1)
        self.node.batches.get(timeout=THREAD_TIMEOUT)
        self.peer.stop()
        self.assertIsInstance(result.get(timeout=THREAD_TIMEOUT), NotRunning)
