"""`ask_all` collects the responses that are too long for an echo."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p import LAN, AskError, NotRunning
from twisted_p2p.core.wire import REPLY_MAX
from twisted_p2p.nodes import long_responses
from twisted_p2p.nodes.long_responses import COLLECT_TOPIC, HOLD_SECONDS
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.testing import MemoryNetwork

LONG = "x" * 4_998
"""5,000 bytes as JSON."""


class LongResponseTests(SynchronousTestCase):
    def setUp(self):
        self.network = MemoryNetwork()
        self.caller, self.ann, self.bob = (self.network.node() for _ in range(3))
        self.network.settle()
        self.ann.on_direct(lambda request: LONG)
        self.bob.on_direct(lambda request: "short")
        self.events = logged(self)

    def ask(self, **options):
        return self.network.result(self.caller.ask_all(None, **options))

    def warnings(self):
        return [text for text in texts(self.events) if "ask_all" in text]

    def assert_warning(self, part):
        (warning,) = self.warnings()
        self.assertIn(part, warning)

    def stall_collection(self):
        """Make ann leave the requests for its responses open, and return a list of their values and Deferreds."""
        stalled = []
        self.ann.directs.set_internal_handler(
            COLLECT_TOPIC, lambda request: stalled.append((request.value, Deferred())) or stalled[-1][1]
        )
        return stalled

    def offer_only(self):
        """Send a poll, and return ann's offer without collecting it."""
        offers = []
        self.network.result(internals_of(self.caller).inquiries.poll(b"1", "", 5, lambda *_: None, offers.append))
        return offers[0]

    def collect(self, offer, node=None):
        outcome = self.network.result((node or self.caller).directs.request(offer.peer, offer.poll, COLLECT_TOPIC))
        return outcome.fault is None

    def test_collected_response_does_not_expire_later(self):
        self.patch(long_responses, "HOLD_SECONDS", 1)
        self.assertEqual(self.ask()[self.ann.id], LONG)
        self.network.advance(2)
        self.assertEqual(self.warnings(), [])

    def test_responses_up_to_message_max_arrive_without_a_warning(self):
        for value in "x" * (REPLY_MAX - 2), "x" * (REPLY_MAX - 1), bytes(100_000), "x" * (LAN.message_max - 1_000):
            self.ann.on_direct(lambda request, value=value: value)
            self.assertEqual(self.ask(), {self.ann.id: value, self.bob.id: "short"})
        self.ann.stopService()
        self.network.advance(1)
        self.assertEqual(self.warnings(), [])

    def test_long_response_is_converted_to_the_type(self):
        self.ann.on_direct(lambda request: [1] * 5_000)
        self.assertEqual(self.ask(type=tuple[int, ...]), {self.ann.id: (1,) * 5_000})

    def test_short_response_that_looks_like_an_offer_is_returned_as_it_is(self):
        self.ann.on_direct(lambda request: {"size": 5_000})
        self.assertEqual(self.ask()[self.ann.id], {"size": 5_000})

    def test_collection_ends_at_the_timeout_of_the_call(self):
        self.stall_collection()
        began = self.network.world.now
        self.assertEqual(self.ask(timeout=2), {self.bob.id: "short"})
        self.assertAlmostEqual(self.network.world.now - began, 2, delta=0.1)
        self.assert_warning("Its 5,000 bytes could not be collected")

    def test_cancelling_the_call_cancels_the_collection_during_or_after_the_poll(self):
        stalled = self.stall_collection()
        for handler in (lambda request: 1), (lambda request: Deferred()):
            self.bob.on_direct(handler)
            asked = self.caller.ask_all(None)
            self.network.advance(1)
            asked.cancel()
            self.failureResultOf(asked, CancelledError)
            self.network.advance(0.1)
            self.assertTrue(stalled.pop()[1].called)

    def test_stopping_the_caller_fails_a_call_that_is_collecting(self):
        self.stall_collection()
        asked = self.caller.ask_all(None)
        self.network.advance(1)
        self.caller.stopService()
        self.assertRaises(NotRunning, self.network.result, asked)

    def test_response_beyond_the_memory_limit_of_the_call_is_logged(self):
        self.bob.on_direct(lambda request: LONG)
        for limit, count in (10_000, 2), (9_999, 1):
            self.patch(long_responses, "MAX_COLLECTED_BYTES", limit)
            self.assertEqual(len(self.ask()), count)
        self.assert_warning("would exceed")

    def test_response_that_is_longer_than_its_offer_is_discarded(self):
        self.ann.directs.set_internal_handler(COLLECT_TOPIC, lambda request: LONG + "x")
        self.assertEqual(self.ask(), {self.bob.id: "short"})
        self.assert_warning("longer than the 5,000 bytes")

    def test_only_the_caller_can_collect_a_response_and_only_once(self):
        offer = self.offer_only()
        self.assertEqual([self.collect(offer, node) for node in (self.bob, None, None)], [False, True, False])
        self.assertRaises(AskError, self.network.result, self.caller.directs.ask_raw(offer.peer, [], COLLECT_TOPIC, 1))

    def test_responder_logs_a_response_that_is_not_collected_in_time(self):
        offer = self.offer_only()
        self.network.advance(HOLD_SECONDS)
        self.assert_warning("has not collected it")
        self.assertFalse(self.collect(offer))

    def test_responder_logs_a_response_that_it_holds_when_it_stops(self):
        self.offer_only()
        self.network.result(self.ann.stopService())
        self.assert_warning("stopped before")

    def test_responder_drops_its_oldest_response_at_its_memory_limit(self):
        self.patch(long_responses, "MAX_HELD_BYTES", 10_000)
        offers = [self.offer_only() for _ in range(3)]
        self.assertEqual([*map(self.collect, offers)], [False, True, True])
        self.assert_warning("too many long responses")
