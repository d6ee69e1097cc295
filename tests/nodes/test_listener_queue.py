"""Tests for the bounded queue between a node and a slower listener."""

import threading
from typing import Any

from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p.core.actions import Changed, Gap, Kind
from twisted_p2p.nodes.codec.messages import Message
from twisted_p2p.nodes.listener_queue import EventBacklog

A, B = "a" * 64, "b" * 64
TIMEOUT = 20.0  # seconds to wait for a thread, so that a hang fails the test


def message(seq: int, origin: str = A, value: Any = "text") -> Message:
    return Message(value, 1.5, origin, 7, seq, "0" * 64)


def seqs(items: list[Any]) -> list[Any]:
    """Summarise items: a list of messages as its seqs, and a gap as (first, last)."""
    return [(i.first, i.last) if isinstance(i, Gap) else [m.seq for m in i] for i in items]


class BacklogTests(SynchronousTestCase):
    """Ordering, overflow and closing."""

    def setUp(self) -> None:
        self.items: list[Any] = []
        self.times: list[float] = []
        self.events = logged(self)
        self.clock = Clock()
        self.clock.advance(100.0)

    def take(self, entries: list[Any]) -> None:
        self.times += [at for at, _ in entries]
        self.items += [item for _, item in entries]

    def backlog(self, **settings: int) -> EventBacklog:
        return EventBacklog(self.take, self.clock.seconds, "test", **settings)

    def run_to_end(self, backlog: EventBacklog) -> int:
        backlog.start()
        return backlog.close(TIMEOUT)

    def test_items_are_delivered_in_order_with_their_enqueue_time(self) -> None:
        backlog = self.backlog()
        changed = Changed(Kind.LEFT, A)
        backlog.put_messages([message(1), message(2)])
        self.clock.advance(1.0)
        backlog.put(changed)
        backlog.put_messages([message(3)])
        self.assertEqual(self.run_to_end(backlog), 0)
        self.assertEqual(self.items, [[message(1), message(2)], changed, [message(3)]])
        self.assertEqual(self.times, [100.0, 101.0, 101.0])

    def test_listener_always_runs_in_the_same_separate_thread(self) -> None:
        called = threading.Semaphore(0)
        threads: set[threading.Thread] = set()

        def consume(entries: list[Any]) -> None:
            threads.add(threading.current_thread())
            called.release()

        backlog = EventBacklog(consume, self.clock.seconds, "test")
        backlog.start()
        for seq in range(3):
            backlog.put_messages([message(seq)])
            self.assertTrue(called.acquire(timeout=TIMEOUT))
        self.assertEqual(backlog.close(TIMEOUT), 0)
        self.assertEqual(len(threads), 1)
        self.assertNotIn(threading.current_thread(), threads)

    def test_overflow_is_reported_as_one_gap_per_stream_after_the_queued_items(self) -> None:
        backlog = self.backlog(limit=3)
        backlog.put_messages([message(1), message(1)])
        backlog.put_messages([message(2), message(1, B)])
        backlog.put_messages([message(3), message(2, B)])
        backlog.put_messages([message(4)])
        self.assertEqual(backlog.dropped, 3)
        self.run_to_end(backlog)
        self.assertEqual(seqs(self.items), [[1, 1], [2, 1], (3, 4), (2, 2)])
        self.assertEqual([item.origin for item in self.items[2:]], [A, B])
        self.assertEqual(self.items[2].epoch, 7)
        (text,) = texts(self.events)
        self.assertIn("messages are being dropped", text)

    def test_network_gap_is_merged_with_the_overflow_gap_of_its_stream(self) -> None:
        backlog = self.backlog(limit=1)
        backlog.put_messages([message(1)])
        backlog.put_messages([message(2)])
        backlog.put(Gap(A, 7, 3, 5, 9))
        backlog.put(Gap(B, 7, 1, 2, 10))
        backlog.put_messages([message(6)])
        self.run_to_end(backlog)
        self.assertEqual(seqs(self.items), [[1], (1, 2), (2, 6)])

    def test_listener_that_raises_still_gets_later_items(self) -> None:

        def consume(entries: list[Any]) -> None:
            self.take(entries)
            raise SystemExit

        backlog = EventBacklog(consume, self.clock.seconds, "test", batch=1)
        for seq in range(3):
            backlog.put_messages([message(seq)])
        self.run_to_end(backlog)
        self.assertEqual(seqs(self.items), [[0], [1], [2]])
        self.assertEqual(len(self.flushLoggedErrors(SystemExit)), 3)

    def test_byte_limit_also_causes_overflow(self) -> None:
        backlog = self.backlog(limit_bytes=1000)
        for seq in range(1, 5):
            backlog.put_messages([message(seq, value={"text": "x" * 600})])
        self.run_to_end(backlog)
        self.assertEqual(seqs(self.items), [[1], [2], (3, 4)])

    def test_delivery_resumes_once_the_listener_has_caught_up(self) -> None:
        seen = threading.Event()

        def consume(entries: list[Any]) -> None:
            self.take(entries)
            if any(isinstance(item, Gap) for _, item in entries):
                seen.set()

        backlog = EventBacklog(consume, self.clock.seconds, "test", limit=1)
        backlog.put_messages([message(1)])
        backlog.put_messages([message(2)])
        backlog.start()
        self.assertTrue(seen.wait(TIMEOUT))
        backlog.put_messages([message(3)])
        backlog.close(TIMEOUT)
        self.assertEqual(seqs(self.items), [[1], (2, 2), [3]])

    def test_close_by_the_listener_drops_the_rest_without_deadlock(self) -> None:
        closed = threading.Event()
        left: list[int] = []

        def consume(entries: list[Any]) -> None:
            self.take(entries)
            left.append(backlog.close(TIMEOUT))
            closed.set()

        backlog = EventBacklog(consume, self.clock.seconds, "test", batch=1)
        for seq in range(3):
            backlog.put_messages([message(seq)])
        backlog.start()
        self.assertTrue(closed.wait(TIMEOUT))
        self.assertEqual(left, [2])
        self.assertEqual(seqs(self.items), [[0]])

    def test_close_abandons_a_busy_listener_after_the_timeout(self) -> None:
        go, busy = threading.Event(), threading.Event()

        def consume(entries: list[Any]) -> None:
            busy.set()
            go.wait(TIMEOUT)

        backlog = EventBacklog(consume, self.clock.seconds, "test", batch=1)
        backlog.put_messages([message(1)])
        backlog.put_messages([message(2), message(3)])
        backlog.start()
        self.assertTrue(busy.wait(TIMEOUT))
        self.assertEqual(backlog.close(0.0), 2)
        self.assertTrue(backlog.abandoned)
        self.assertEqual(backlog.dropped, 2)
        go.set()

    def test_close_without_start_counts_the_queued_messages(self) -> None:
        backlog = self.backlog()
        backlog.put_messages([message(1)])
        self.assertEqual(backlog.close(TIMEOUT), 1)

    @settings(deadline=None, max_examples=50)
    @given(
        turns=st.lists(st.lists(st.sampled_from([A, B]), min_size=1, max_size=4), max_size=20),
        limit=st.integers(1, 10),
        batch=st.integers(1, 5),
    )
    @example(turns=[[A, B, A], [B, B], [A, A, B, A], [B]], limit=3, batch=2)
    def test_messages_and_gaps_cover_every_seq_once_and_in_order(
        self, turns: list[list[str]], limit: int, batch: int
    ) -> None:
        self.items = []
        backlog = self.backlog(limit=limit, batch=batch)
        counts = {A: 0, B: 0}
        for turn in turns:
            messages = []
            for origin in turn:
                counts[origin] += 1
                messages.append(message(counts[origin], origin))
            backlog.put_messages(messages)
        self.run_to_end(backlog)
        seen: dict[str, list[int]] = {A: [], B: []}
        for item in self.items:
            if isinstance(item, Gap):
                seen[item.origin] += range(item.first, item.last + 1)
            else:
                for each in item:
                    seen[each.origin].append(each.seq)
        self.assertEqual(seen, {origin: list(range(1, count + 1)) for origin, count in counts.items()})
