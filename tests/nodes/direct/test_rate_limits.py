"""A rate limit slows a caller down, and leaves its results as they are."""

from __future__ import annotations

from twisted.internet.defer import CancelledError, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.broadcast.scatter_gather import POLL_BURST, POLL_INTERVAL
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
        numbers, began = range(POLL_BURST + 5), self.network.world.now
        results = self.network.result(gatherResults([self.caller.ask_all(n, timeout=0.5) for n in numbers]))
        self.assertEqual(results, [{self.worker.peer: n} for n in numbers])
        self.assertGreater(self.network.world.now - began, 4 * POLL_INTERVAL)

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
