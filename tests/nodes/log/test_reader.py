"""Tests for reading a peer's log from any cursor, including across crashes."""

import gc
from typing import Any

import attrs
import msgspec
from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged
from tests.scale import sized
from twisted_p2p import LAN, Config, Fork, Gap, Message, MessageReader, Node
from twisted_p2p.core.interfaces import LogEntry
from twisted_p2p.core.wire import bundle_line
from twisted_p2p.errors import LogDamaged, LogError
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.world import World


def values(items: list[Any]) -> list[Any]:
    """Summarise items: a message as its value, and a gap as its range."""
    return [(item.first, item.last) if isinstance(item, Gap) else item.message for item in items]


class Collector:
    """Collects all items of a reader."""

    def __init__(self, reader: MessageReader) -> None:
        self.reader = reader
        self.items: list[Message | Gap] = []
        self.done = Deferred.fromCoroutine(self._take())

    async def _take(self) -> None:
        async for item in self.reader:
            self.items.append(item)


class ReaderCase(SynchronousTestCase):
    """Two nodes in a simulated network: `one` broadcasts, and `two` reads."""

    def setUp(self) -> None:
        self.begin()

    def begin(self, config: Config = LAN) -> None:
        """Create a new network with `config`."""
        self.world = World(1, config)
        self.peer_one, self.peer_two = self.world.add(), self.world.add()
        self.one = Node(self.world, genesis=True, config=config, shell=lambda reactor, settings: self.peer_one)
        self.one.startService()
        self.two = self.make_two(config)
        self.two.startService()
        self.world.run(3)
        self.successResultOf(self.two.when_ready())

    def make_two(self, config: Config = LAN) -> Node:
        """Return a node for the reading peer, without starting it."""
        join = [self.peer_one.address]
        return Node(self.world, join=join, config=config, shell=lambda reactor, settings: self.peer_two)

    def restart_two(self) -> None:
        """Simulate kill -9 and a new process with the same log. The new node is not started yet."""
        peer: SimPeer = self.peer_two
        peer.kill()
        peer.core, peer.listeners = peer._make_core(), []
        self.two = self.make_two()

    def broadcast(self, *messages: Any) -> None:
        """Broadcast each message in its own bundle."""
        for message in messages:
            self.one.broadcast(message)
            self.world.run(0.01)
        self.world.run(1)

    def collect(self, *arguments: Any, **options: Any) -> Collector:
        """Start collecting the current and future items of a new reader."""
        collector = Collector(self.two.messages(*arguments, **options))
        self.world.run(1)
        return collector


class ReadingTests(ReaderCase):
    """How a reader starts, continues and ends."""

    def test_reader_without_cursor_gets_the_same_new_messages_as_callbacks(self) -> None:
        self.broadcast("before")
        received: list[Message] = []
        self.two.on_message(received.append)
        collector = self.collect()
        self.broadcast("a", "b")
        self.assertEqual(values(collector.items), ["a", "b"])
        messages = [item for item in collector.items if isinstance(item, Message)]
        self.assertEqual(list(map(msgspec.structs.astuple, messages)), list(map(msgspec.structs.astuple, received)))
        self.assertNoResult(collector.done)

    def test_cursor_zero_starts_at_the_oldest_message(self) -> None:
        self.broadcast("a", "b")
        self.assertEqual(values(self.collect(0).items), ["a", "b"])

    def test_reader_resumes_after_any_cursor_even_inside_a_bundle(self) -> None:
        self.one.broadcast_all(range(3))
        self.world.run(0.1)
        self.one.broadcast_all(range(3, 7))
        self.broadcast(7)
        items = self.collect(0).items
        self.assertEqual(values(items), list(range(8)))
        cursors = [item.cursor for item in items]
        self.assertEqual(cursors, sorted(set(cursors)))
        self.assertLess(cursors[-1], 2**53)
        for number, cursor in enumerate(cursors):
            self.assertEqual(values(self.collect(cursor).items), list(range(number + 1, 8)))

    def test_own_messages_are_included_in_log_order_only_on_request(self) -> None:
        without, with_own = self.collect(), self.collect(own=True)
        self.broadcast("a")
        self.two.broadcast("ours")
        self.world.run(1)
        self.broadcast("b")
        self.assertEqual(values(without.items), ["a", "b"])
        self.assertEqual(values(with_own.items), ["a", "ours", "b"])

    def test_own_messages_of_a_lone_peer_are_read(self) -> None:
        reading = Collector(self.one.messages(own=True))
        self.two.stopService()
        self.world.run(5)
        self.broadcast("ours")
        self.assertEqual(values(reading.items), ["ours"])

    def test_next_batch_can_be_mixed_with_single_reads(self) -> None:
        self.one.broadcast_all(range(100))
        self.world.run(1)
        reader = self.two.messages(0)
        first = Deferred.fromCoroutine(reader.__anext__())
        self.world.run(0.1)
        self.assertEqual(values([self.successResultOf(first)]), [0])
        rest = self.successResultOf(Deferred.fromCoroutine(reader.next_batch()))
        self.assertEqual(values(rest), list(range(1, 100)))
        more = Deferred.fromCoroutine(reader.next_batch())
        self.world.run(1)
        self.assertNoResult(more)
        self.broadcast("more")
        self.assertEqual(values(self.successResultOf(more)), ["more"])

    def test_zero_timeout_returns_available_items_even_after_many_skipped_entries(self) -> None:
        for _ in range(20):
            self.two.broadcast("x" * 100_000)
            self.world.run(0.01)
        self.broadcast("a")
        reader = self.two.messages(after=0)
        for expected in (["a"], []):
            batch = Deferred.fromCoroutine(reader.next_batch(timeout=0))
            self.world.run(0.001)
            self.assertEqual(values(self.successResultOf(batch)), expected)

    def test_next_batch_returns_an_empty_list_at_the_timeout_and_loses_nothing(self) -> None:
        reader = self.two.messages()
        batch = Deferred.fromCoroutine(reader.next_batch(timeout=5))
        self.world.run(1)
        self.two.broadcast("own, and so left out")
        self.world.run(3.9)
        self.assertNoResult(batch)
        self.world.run(0.2)
        self.assertEqual(self.successResultOf(batch), [])
        batch = Deferred.fromCoroutine(reader.next_batch(timeout=5))
        self.broadcast("a")
        self.assertEqual(values(self.successResultOf(batch)), ["a"])

    def test_long_read_yields_to_the_reactor(self) -> None:
        for number in range(20):
            self.broadcast(f"{number}".rjust(100_000))
        turns: list[int] = []
        collector = Collector(self.two.messages(0))

        def turn() -> None:
            turns.append(len(collector.items))
            if len(collector.items) < 20:
                self.world.callLater(0, turn)

        turn()
        self.world.run(1)
        self.assertEqual([int(text) for text in values(collector.items)], list(range(20)))
        self.assertGreater(len(set(turns)), 5)

    def test_reader_created_before_the_start_begins_at_the_start_or_its_cursor(self) -> None:
        self.broadcast("a", "b")
        cursor = self.collect(0).items[0].cursor
        self.restart_two()
        now, oldest, behind = self.collect(), self.collect(0), self.collect(cursor)
        self.assertEqual(oldest.items, [])
        self.two.startService()
        self.world.run(3)
        self.broadcast("c")
        self.assertEqual(values(now.items), ["c"])
        self.assertEqual(values(oldest.items), ["a", "b", "c"])
        self.assertEqual(values(behind.items), ["b", "c"])

    def test_cursor_beyond_the_log_warns_and_gets_a_gap_and_the_messages_of_this_run(self) -> None:
        events = logged(self)
        self.broadcast("a")
        cursor = self.collect(0).items[-1].cursor
        collector = self.collect(cursor + 1)
        self.assertEqual([str(e["log_format"])[:11] for e in events if e.get("after") == cursor + 1], ["The cursor "])
        self.broadcast("b")
        gap, *_, again = collector.items
        self.assertEqual((type(gap), values(collector.items[1:])), (Gap, ["a", "b"]))
        self.assertEqual(collector.reader.cursor, again.cursor)

    def test_negative_cursor_is_rejected(self) -> None:
        self.assertRaises(ValueError, self.two.messages, -1)

    def test_reader_drains_and_ends_at_the_stop_and_a_stopped_node_is_readable(self) -> None:
        self.broadcast("a")
        collector = self.collect()
        for number in range(10):
            self.one.broadcast(f"{number}".rjust(100_000))
        self.two.stopService()
        self.world.run(10)
        self.successResultOf(collector.done)
        after = self.collect(0)
        self.successResultOf(after.done)
        self.assertEqual(values(after.items)[1:], values(collector.items))

    def test_close_ends_a_waiting_buffered_or_starting_reader(self) -> None:
        self.one.broadcast_all(range(10))
        self.world.run(1)
        waiting = self.collect()
        waiting.reader.close()
        self.successResultOf(waiting.done)
        reader = self.two.messages(0)
        first = Deferred.fromCoroutine(reader.__anext__())
        self.world.run(1)
        self.successResultOf(first)
        reader.close()
        self.assertEqual(self.successResultOf(Deferred.fromCoroutine(reader.next_batch())), [])
        reading = Collector(self.two.messages(0))
        reading.reader.close()
        self.world.run(1)
        self.successResultOf(reading.done)
        self.assertEqual(reading.items, [])

    def test_cancelled_wait_loses_nothing_and_does_not_affect_other_readers(self) -> None:
        other = self.collect()
        reader = self.two.messages()
        for has_something in (False, True):
            waiting = Deferred.fromCoroutine(reader.next_batch())
            if not has_something:
                self.world.run(1)
            waiting.cancel()
            self.failureResultOf(waiting, CancelledError)
            self.broadcast("a")
        batch = Deferred.fromCoroutine(reader.next_batch())
        self.world.run(1)
        self.assertEqual(values(self.successResultOf(batch)), ["a", "a"])
        self.assertEqual(values(other.items), ["a", "a"])

    def test_unreferenced_reading_loop_survives_garbage_collection(self) -> None:
        items: list[Any] = []

        async def run() -> None:
            async for item in self.two.messages():
                items.append(item)  # the loop itself is under test

        Deferred.fromCoroutine(run())
        gc.collect()
        self.broadcast("a")
        self.assertEqual(values(items), ["a"])

    def test_messages_from_before_the_join_are_marked_as_replayed(self) -> None:
        self.broadcast("a")
        log = self.peer_two.log
        [entry] = log.entries(0, 10_000)
        # The entry is a bundle, so it has a line
        log.append(entry.stream, 2, entry.line, self.world.now, replayed=True)  # type: ignore[arg-type]
        items = self.collect(0).items
        self.assertEqual([item.replayed for item in items if isinstance(item, Message)], [False, True])


class MissingMessageCase(ReaderCase):
    """The fixture of `MissingMessageTests`, which the long tests share."""

    def drain(self, reader: MessageReader) -> list[Any]:
        """Return the items that are available now."""
        batch = Deferred.fromCoroutine(reader.next_batch())
        self.world.run(1)
        return self.successResultOf(batch)


class MissingMessageTests(MissingMessageCase):
    """Messages that cannot be read are reported."""

    def test_network_gap_is_read_in_order_and_its_cursor_can_be_resumed(self) -> None:
        self.begin(attrs.evolve(LAN, retention_count=5))
        collector = self.collect()
        self.world.cut(self.peer_one, self.peer_two)
        self.broadcast(*range(20))
        self.world.run(30)
        self.world.heal()
        self.world.run(120)
        gap = next(item for item in collector.items if isinstance(item, Gap))
        self.assertEqual((gap.origin, gap.last), (self.one.peer, 15))
        self.assertEqual(values(collector.items), [*range(gap.first - 1), (gap.first, 15), *range(15, 20)])
        self.assertEqual(values(self.collect(gap.cursor).items), list(range(15, 20)))

    def test_entries_dropped_before_they_are_read_become_a_gap_without_a_stream(self) -> None:
        """A reader that has finished an entry gets no gap for it."""
        self.begin(attrs.evolve(LAN, retention_count=5))
        self.broadcast(*range(3))
        items = self.collect(0).items
        slow, fast = self.two.messages(items[0].cursor), self.two.messages(items[-1].cursor)
        self.broadcast(*range(3, 7))
        self.assertEqual(values(self.drain(slow)), [(2, 2), *range(2, 7)])
        self.assertEqual(values(self.drain(fast)), list(range(3, 7)))
        self.broadcast(*range(7, 20))
        [gap, *rest] = self.drain(slow)
        self.assertEqual(gap, Gap("", 0, 8, 15))
        self.assertEqual(values(rest), list(range(15, 20)))
        self.assertEqual(values(self.collect(gap.cursor).items), list(range(15, 20)))
        self.assertEqual(values(self.collect(0).items), list(range(15, 20)))

    def test_own_messages_advance_the_cursor_and_cause_no_gap_for_a_current_reader(self) -> None:
        self.begin(attrs.evolve(LAN, retention_count=5, retention_share=1.0))
        collector = self.collect()
        for number in range(20):
            self.two.broadcast(number)
            self.world.run(1)
        self.broadcast("a")
        self.assertEqual(values(collector.items), ["a"])
        for number in range(20):
            self.two.broadcast(number)
            self.world.run(1)
        self.assertEqual(values(self.collect(collector.items[0].cursor).items), [])
        self.assertEqual(values(self.collect(collector.items[0].cursor, own=True).items)[0], (22, 37))
        self.assertEqual(self.collect(collector.reader.cursor).items, [])

    def test_flood_evicts_only_its_own_stream_and_a_slow_reader_gets_that_gap(self) -> None:
        """Evicted messages of the reader's own peer cause no gap."""
        self.begin(attrs.evolve(LAN, retention_count=8))
        self.broadcast(*"ab")
        [a, b] = self.collect(0).items
        self.two.broadcast("c")
        self.world.run(1)
        self.broadcast(*range(3))
        cursor = self.collect(b.cursor).items[0].cursor
        self.broadcast(*range(3, 20))
        stream = a.origin, a.epoch
        self.assertEqual(self.collect(cursor).items[0], Gap(*stream, 4, 15))
        self.assertEqual(values(self.collect(0).items), [(3, 15), *range(13, 20)])
        self.assertEqual(self.collect(self.collect(cursor).items[0].cursor).items[0].message, 13)
        collector = self.collect(cursor)
        for number in range(20):
            self.two.broadcast(number)
            self.world.run(1)
        self.assertEqual(values(collector.items), [(4, 15), *range(13, 20)])
        self.assertEqual(self.collect(collector.reader.cursor).items, [])

    def test_skipped_bundles_become_a_gap_and_own_ones_only_on_request(self) -> None:
        log = self.peer_two.log
        for number, origin in enumerate((self.one.peer, self.two.peer), 1):
            log.skip((origin, 7), number, number + 1, self.world.now)
        self.assertEqual(self.collect(0).items, [Gap(self.one.peer, 7, 1, 2)])
        self.assertEqual(self.collect(0, own=True).items, [Gap(self.one.peer, 7, 1, 2), Gap(self.two.peer, 7, 2, 3)])

    def test_undecodable_bundle_is_skipped(self) -> None:
        self.broadcast("a")
        stream = (self.one.peer, 7)
        line = bundle_line(*stream, 1, "0" * 128, b"[5]")
        self.peer_two.log.append(stream, 1, line, self.world.now)
        self.broadcast("b")
        self.assertEqual(values(self.collect(0).items), ["a", "b"])

    def test_withdrawn_bundle_is_neither_read_nor_a_gap(self) -> None:
        self.broadcast("a")
        log, stream = self.peer_two.log, (self.two.peer, 7)
        log.append(stream, 1, bundle_line(*stream, 1, "0" * 128, b"[]"), self.world.now)
        log.withdraw(stream, 1)
        collector = self.collect(0, own=True)
        self.broadcast("b")
        self.assertEqual(values(collector.items), ["a", "b"])

    def test_reader_waits_during_a_log_failure_and_resumes_with_the_new_log(self) -> None:
        collector = self.collect()
        log = self.peer_two.log
        self.peer_two.core.log = UnreadableLog(log)
        self.broadcast("a")
        self.assertEqual(collector.items, [])
        self.peer_two.core.log = log
        self.broadcast("b")
        self.assertEqual(values(collector.items), ["a", "b"])

    def test_corrupt_log_raises_once_and_reading_resumes_after_the_repair(self) -> None:
        self.broadcast("a")
        log = self.peer_two.core.log
        reader = self.two.messages(after=0)
        self.peer_two.core.log = UnreadableLog(log, LogDamaged())
        self.world.run(0.1)
        first = Deferred.fromCoroutine(reader.next_batch())
        self.world.run(1)
        self.failureResultOf(first, LogDamaged)
        second = Deferred.fromCoroutine(reader.next_batch())
        self.world.run(5)
        self.assertNoResult(second)
        self.peer_two.core.log = log
        self.world.run(1.5)
        self.assertEqual(values(self.successResultOf(second)), ["a"])


class UnreadableLog:
    """A log whose entries cannot be read."""

    def __init__(self, log: Any, error: LogError | None = None) -> None:
        self._log = log
        self._error = error or LogError()

    def entries(self, after: int, max_bytes: int) -> list[LogEntry]:
        raise self._error

    def __getattr__(self, name: str) -> Any:
        return getattr(self._log, name)


class ForkTests(ReaderCase):
    """Two processes with one key."""

    def test_fork_is_passed_to_callbacks_and_logged(self) -> None:
        forks: list[Fork] = []
        self.two.on_fork(forks.append)
        self.two.on_fork(lambda fork: 1 / 0)
        events = logged(self)
        fork = Fork(self.one.peer, 7, 3, b"kept", b"other")
        self.peer_two.listeners[0](fork)
        self.assertEqual(forks, [fork])
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        [text] = [e["log_format"].format(**e) for e in events if "two processes" in str(e.get("log_format"))]
        self.assertIn(self.one.peer, text)


@attrs.define
class Store:
    """An application's storage, in which the state and the cursor are updated atomically."""

    state: list[Any] = attrs.field(factory=list)
    cursor: int = 0


class CrashCase(ReaderCase):
    """The fixture of `CrashTests`, which the long tests share."""

    async def run_application(self, reader: MessageReader, store: Store, lives_for: int, in_batches: bool) -> None:
        """Process `lives_for` items, and then crash."""
        while lives_for:
            items = await reader.next_batch() if in_batches else [await reader.__anext__()]
            for item in items[:lives_for]:
                store.state.append(item.message if isinstance(item, Message) else item)
                store.cursor = item.cursor
                lives_for -= 1


class CrashTests(CrashCase):
    """An application that stores its cursor with its state processes each message exactly once."""

    @settings(deadline=None, max_examples=sized(10, 30))
    @given(
        bundles=st.lists(st.integers(1, 4), min_size=1, max_size=6),
        lives=st.lists(st.tuples(st.integers(1, 3), st.booleans(), st.booleans()), min_size=1, max_size=25),
    )
    @example(bundles=[3, 1, 4], lives=[(2, True, False), (1, False, True), (3, True, True)])
    def test_each_message_is_processed_once_in_order_despite_any_crashes(
        self, bundles: list[int], lives: list[tuple[int, bool, bool]]
    ) -> None:
        """The application crashes alone or together with its peer, while another peer broadcasts."""
        self.begin()
        store, sent = Store(), 0
        running: Deferred[None] | None = None
        for lives_for, in_batches, peer_crashes in lives:
            if bundles:
                count = bundles.pop()
                self.one.broadcast_all(range(sent, sent + count))
                sent += count
            if peer_crashes:
                if running is not None:
                    running.cancel()
                    running.addErrback(lambda failure: None)
                self.world.run(0.003)
                self.restart_two()
                self.two.startService()
            reader = self.two.messages(after=store.cursor)
            running = Deferred.fromCoroutine(self.run_application(reader, store, lives_for, in_batches))
            self.world.run(0.02)
            running.cancel()
            running.addErrback(lambda failure: None)
        self.world.run(30)
        self.assertEqual(store.state, list(range(len(store.state))))
        rest = Deferred.fromCoroutine(self.run_application(self.two.messages(store.cursor), store, 1000, False))
        self.world.run(1)
        self.assertNoResult(rest)
        rest.cancel()
        self.failureResultOf(rest, CancelledError)
        self.assertEqual(store.state, list(range(sent)))

    def test_cursors_from_callbacks_can_be_used_with_a_reader(self) -> None:
        delivered: list[Message] = []
        self.two.on_messages(delivered.extend)
        self.one.broadcast_all(range(5))
        self.broadcast(5)
        for number, message in enumerate(delivered):
            self.assertEqual(values(self.collect(message.cursor).items), list(range(number + 1, 6)))
        self.assertEqual(len(delivered), 6)
