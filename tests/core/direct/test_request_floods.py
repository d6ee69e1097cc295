"""A peer that floods requests, responses or cancellations is paused, and neither starves others nor grows memory."""

from collections.abc import Callable
from itertools import count

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet, Stage
from twisted_p2p.core.actions import Reason, RequestCancelled, RequestReceived
from twisted_p2p.core.config import LAN
from twisted_p2p.core.direct.request_server import MAX_OPEN_PER_PEER
from twisted_p2p.core.wire import Answer, Ask, Cancel, Frame

ONE = msgspec.Raw(b"1")
CONFIG = attrs.evolve(LAN, lines_burst=200, lines_rate=1_000.0, requests_burst=200)
READ, LINES = 100, 1_200
"""The lines in one read, and in a whole flood. A flood exceeds the size of each table that it could fill."""
NO_HANDLER, RESPONSE = (b"null", "No handler."), (b"9" * 1_000, "")


class NeighbourFloodTests(SynchronousTestCase):
    """The flooding peer sends as fast as its link is read. After each read, an honest neighbour sends a request."""

    connect = staticmethod(Stage.befriend)

    def setUp(self) -> None:
        self.stage = Stage(CONFIG)
        self.honest, self.flooder = self.stage.befriend(Puppet(0x10)), self.connect(self.stage, Puppet(0x20))
        self.running: set[int] = set()
        """The flooding peer's requests that the application is handling."""

    def flood(self, frames: Callable[[int], Frame], response: tuple[bytes, str] | None = None) -> None:
        """Send a flood, and check the limits. Without `response`, the handler never returns."""
        stage, began, numbers = self.stage, self.stage.now, count(1)
        for read in range(1, 1 + LINES // READ):
            self.flooder.send(*(frames(next(numbers)) for _ in range(READ)))
            self.handle(response)
            self.check_honest_neighbour_is_served(read)
            self.check_memory()
            if self.flooder.ended:
                return
            while stage.pauses:
                self.assertEqual(stage.pauses[-1].link, self.flooder.number)
                stage.pass_time(stage.pauses.pop().seconds)
        self.assertGreater(stage.now - began, 0.99 * (LINES - CONFIG.lines_burst) / CONFIG.lines_rate)

    def handle(self, response: tuple[bytes, str] | None) -> None:
        stage = self.stage
        for event in stage.direct_events:
            if isinstance(event, RequestReceived):
                self.running.add(event.number)
            elif isinstance(event, RequestCancelled):
                self.running.remove(event.number)
        stage.direct_events.clear()
        while response and self.running:
            stage.perform(stage.core.answer(self.flooder.puppet.peer, self.running.pop(), *response, stage.now))

    def check_honest_neighbour_is_served(self, number: int) -> None:
        stage, peer = self.stage, self.honest.puppet.peer
        self.honest.send(Ask(number, ONE))
        self.assertEqual(stage.direct_events.pop(), RequestReceived(peer, number, "", b"1", True))
        stage.perform(stage.core.answer(peer, number, b"2", "", stage.now))
        self.assertEqual(self.honest.take_kind(Answer), [Answer(number, msgspec.Raw(b"2"))])

    def check_memory(self) -> None:
        server = self.stage.core.responder
        self.assertLessEqual(len(self.running), MAX_OPEN_PER_PEER)
        self.assertLessEqual(sum(map(len, server.open.values())), MAX_OPEN_PER_PEER)
        self.assertLessEqual(len(server._cache), 1_000)
        self.assertLessEqual(max(len(seen.last) for seen in server._seen.values()), 2 * MAX_OPEN_PER_PEER)
        queued = [frame.line for queue in server.send_queues._queues.values() for frame in queue.frames]
        self.assertLessEqual(len(queued), 1_000)
        self.assertLessEqual(sum(RESPONSE[0] in line for line in queued), MAX_OPEN_PER_PEER)

    def end(self) -> Reason | None:
        return self.flooder.ended and self.flooder.ended.reason

    def test_requests_to_a_missing_handler_are_paused(self) -> None:
        self.flood(lambda n: Ask(n, ONE) if n % 2 else Cancel(10**6), NO_HANDLER)
        self.assertEqual((self.end(), len(self.flooder.take_kind(Answer))), (None, LINES // 2))

    def test_requests_to_a_slow_handler_close_the_link(self) -> None:
        self.flood(lambda n: Ask(n, ONE))
        self.assertEqual((self.end(), self.running), (Reason.FLOODING, set()))

    def test_requests_whose_responses_are_not_read_close_the_link(self) -> None:
        self.flooder.congest()
        self.flood(lambda n: Ask(n, ONE), RESPONSE)
        self.assertEqual(self.end(), Reason.FLOODING)

    def test_repeats_of_one_request_whose_response_is_not_read_are_paused(self) -> None:
        self.flooder.congest()
        self.flood(lambda n: Ask(1, ONE, again=True), RESPONSE)
        self.assertIsNone(self.end())

    def test_cancelled_requests_to_a_slow_handler_are_paused(self) -> None:
        self.flood(lambda n: Ask(n, ONE) if n % 2 else Cancel(n - 1))
        self.assertEqual((self.end(), self.running), (None, set()))

    def test_cancelling_unread_responses_frees_them(self) -> None:
        """Each read cancels the requests of the previous one, whose responses are queued by then."""
        self.flooder.congest()
        self.flood(
            lambda n: Cancel(10**6 + n - READ // 2) if (n - 1) % READ < READ // 2 else Ask(10**6 + n, ONE), RESPONSE
        )
        self.assertIsNone(self.end())

    def test_unsolicited_responses_and_cancellations_are_paused(self) -> None:
        self.flood(lambda n: Answer(n, ONE) if n % 2 else Cancel(n))
        self.assertEqual((self.stage.counts["answer_unasked"], self.flooder.take_kind(Answer)), (LINES // 2, []))


class NonNeighbourFloodTests(NeighbourFloodTests):
    connect = staticmethod(Stage.meet)
