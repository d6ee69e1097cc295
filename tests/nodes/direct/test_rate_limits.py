"""A rate limit slows a caller down, and leaves its results as they are."""

from twisted.internet.defer import CancelledError, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p.core.broadcast.scatter_gather import MAX_POLL_RATE, POLL_BURST
from twisted_p2p.errors import AskError
from twisted_p2p.nodes import pending_queries
from twisted_p2p.testing import MemoryNetwork


class AskAllTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network, self.handled = MemoryNetwork(), list[int]()
        self.caller, self.worker = self.network.node(), self.network.node()
        self.worker.on_direct(lambda request: self.handled.append(request.value) or request.value)
        self.network.settle()

    def test_calls_that_are_queued_for_longer_than_their_timeout_get_all_responses(self) -> None:
        numbers, began = range(POLL_BURST + MAX_POLL_RATE), self.network.world.now
        results = self.network.result(gatherResults([self.caller.ask_all(n, timeout=0.5) for n in numbers]))
        self.assertEqual(results, [{self.worker.peer: n} for n in numbers])
        self.assertGreater(self.network.world.now - began, 0.9)

    def test_status_page_keeps_up_without_a_warning(self) -> None:
        events = logged(self)
        for n in range(3 * POLL_BURST):
            asked = self.caller.ask_all(n, timeout=1)
            self.network.advance(1 / 3)
            self.assertEqual(self.successResultOf(asked), {self.worker.peer: n})
        self.assertEqual([text for text in texts(events) if "ask_all" in text], [])

    def test_calls_that_wait_longer_than_their_timeout_cause_one_warning_per_minute(self) -> None:
        events = logged(self)
        for timeout, warnings in (5, 0), (0.2, 1), (0.2, 1), (0.2, 2):
            self.network.result(gatherResults([self.caller.ask_all(n, timeout=timeout) for n in range(POLL_BURST + 2)]))
            late = [text for text in texts(events) if "ask_all" in text]
            self.assertEqual(len(late), warnings)
            self.network.advance(pending_queries.LATE_WARNING_INTERVAL / 2)
        self.assertIn("longer than its timeout of 0.2 s (late calls since the last warning: 4)", late[-1])

    def test_call_that_is_cancelled_in_the_queue_is_not_sent(self) -> None:
        *_, cancelled, last = (self.caller.ask_all(n) for n in range(POLL_BURST + 2))
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.network.result(last)
        self.assertEqual(self.handled, [*range(POLL_BURST), POLL_BURST + 1])

    def test_calls_above_the_limit_of_the_queue_fail_until_there_is_room(self) -> None:
        """A program that does not wait for its calls, and makes one per received message, must not fill the memory."""
        self.patch(pending_queries, "MAX_OPEN_POLLS", POLL_BURST + 2)
        accepted = [self.caller.ask_all(n) for n in range(POLL_BURST + 2)]
        self.failureResultOf(self.caller.ask_all(-1), AskError)
        self.network.result(accepted[0])
        self.assertEqual(self.network.result(self.caller.ask_all(99)), {self.worker.peer: 99})
        self.assertNotIn(-1, self.handled)
