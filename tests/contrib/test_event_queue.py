"""Tests for the limit of the Socket.IO managers' queue."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.contrib import event_queue
from twisted_p2p.contrib.event_queue import EVENT_OVERHEAD, EventQueue


class EventQueueTests(SynchronousTestCase):
    def test_burst_of_small_events_fits(self) -> None:
        events = EventQueue()
        for _ in range(25_000):
            events.put(bytes(200))
        self.assertEqual(len(events), 25_000)

    def test_event_beyond_the_limit_is_dropped_with_a_warning_until_there_is_room(self) -> None:
        events, warnings = EventQueue(2 * (1 + EVENT_OVERHEAD)), []
        self.patch(event_queue, "warn", lambda *arguments: warnings.append(arguments))
        for payload in b"a", b"b", b"c":
            events.put(payload)
        self.assertEqual(events.get(), "a")
        events.put(b"d")
        self.assertEqual(([events.get() for _ in range(len(events))], len(warnings)), (["b", "d"], 1))

    def test_empty_queue_takes_an_event_above_the_limit(self) -> None:
        events = EventQueue(1)
        events.put(b"large")
        self.assertEqual(len(events), 1)

    def test_get_waits_for_an_event_and_returns_text_even_for_a_pickle(self) -> None:
        events = EventQueue()
        events._changed.wait = lambda timeout: events.put(b"\x80\x04N.")
        self.assertEqual(events.get(), "\ufffd\x04N.")
