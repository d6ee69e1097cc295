"""A direct message is confirmed only once every reader that wants it has it."""

from typing import Any

from twisted.internet.defer import Deferred, succeed

from tests.logs import logged, texts
from tests.web.client import HttpTestConnection
from tests.web.test_routing_table import StreamCase
from twisted_p2p import AskError, Node
from twisted_p2p.nodes.wire_errors import NO_HANDLER
from twisted_p2p.web.event_stream import DISMISSED
from twisted_p2p.web.monitor import direct_fanout
from twisted_p2p.web.monitor.direct_fanout import READER_BUSY, READER_FAILED, READER_LATE, WRITE_TIMEOUT


class DirectMessageTests(StreamCase):
    """Ann serves the API, and has no handler unless the test adds one."""

    def send(self, value: Any, topic: str = "", sender: Node | None = None) -> Deferred[None]:
        sent = (sender or self.bob).send(self.ann.peer, value, topic)
        self.network.advance(0.1)
        return sent

    def error_of(self, sent: Deferred[None]) -> str:
        return str(self.failureResultOf(sent, AskError).value)

    def received(self, client: HttpTestConnection) -> list[Any]:
        return [event["message"] for event in self.events(client) if event["event"] == "direct"]

    def paused_client(self, path: str = "/api/events") -> tuple[HttpTestConnection, Any]:
        client = self.follow(path)
        producer: Any = client.transport.producer
        producer.pauseProducing()
        return client, producer

    def choking_client(self) -> tuple[HttpTestConnection, Any]:
        """Return a client whose buffer is full after every write, as after a large message."""
        client = self.follow()
        producer: Any = client.transport.producer
        write = client.transport.writeSequence
        self.patch(client.transport, "writeSequence", lambda data: (write(data), producer.pauseProducing()))
        return client, producer

    def test_message_without_a_reader_and_any_request_are_refused(self) -> None:
        self.assertIn(NO_HANDLER, self.error_of(self.send("psst")))
        client = self.follow()
        self.successResultOf(self.send("psst", "t"))
        (event,) = self.events(client)
        self.assertEqual((event["event"], event["nick"], event["message"]), ("direct", "bob", "psst"))
        self.assertRaises(AskError, self.network.result, self.bob.ask(self.ann.peer, "what?"))

    def test_clients_get_only_messages_for_which_the_program_has_no_handler(self) -> None:
        client, handled = self.follow(), list[Any]()
        self.ann.on_direct(lambda direct: handled.append(direct.value), topic="mine")
        self.successResultOf(self.send(1, "mine"))
        self.successResultOf(self.send(2, "other"))
        self.assertEqual((handled, self.received(client)), ([1], [2]))

    def test_message_that_the_program_rejects_reaches_no_client(self) -> None:
        def reject(direct: object) -> None:
            raise AskError("no")

        client = self.follow()
        self.ann.on_direct(reject)
        self.assertEqual((self.error_of(self.send(1)), self.received(client)), ("no", []))

    def test_burst_reaches_a_client_that_pauses_after_each_message(self) -> None:
        client, producer = self.choking_client()
        sends = [self.send(number, sender=(self.bob, self.other)[number % 2]) for number in range(10)]
        for done in range(10):
            self.assertEqual(sum(sent.called for sent in sends), done)
            producer.resumeProducing()
            self.network.advance(0.1)
        self.assertEqual([self.successResultOf(sent) for sent in sends], [None] * 10)
        self.assertEqual(self.received(client), [*range(10)])

    def test_confirmation_waits_for_the_slowest_client_that_wants_the_topic(self) -> None:
        fast, (slow, producer) = self.follow(), self.paused_client("/api/events?topic=job")
        self.successResultOf(self.send(1, "chat"))
        sent = self.send(2, "job")
        self.assertNoResult(sent)
        producer.resumeProducing()
        self.network.result(sent)
        self.assertEqual((self.received(fast), self.received(slow)), ([1, 2], [2]))

    def test_stalled_client_blocks_other_readers_only_once_and_misses_nothing(self) -> None:
        fast, (slow, producer) = self.follow(), self.paused_client()
        first = self.send(1)
        self.network.advance(WRITE_TIMEOUT)
        self.assertEqual([self.successResultOf(sent) for sent in (first, self.send(2))], [None, None])
        producer.resumeProducing()
        self.assertEqual((self.received(fast), self.received(slow)), ([1, 2], [1, 2]))

    def test_stalled_client_with_a_full_queue_gets_that_queue_and_then_an_error(self) -> None:
        self.patch(direct_fanout, "MAX_PENDING_BYTES", 5_000)
        fast, (slow, producer) = self.follow(), self.paused_client()
        self.send(1)
        self.network.advance(WRITE_TIMEOUT)
        for number in (2, 3, 4):
            self.successResultOf(self.send(number))
        producer.resumeProducing()
        self.assertEqual([event.get("message") or event["error"] for event in self.events(slow)], [1, 2, DISMISSED])
        self.assertEqual(self.received(fast), [1, 2, 3, 4])

    def test_stalled_events_file_causes_errors_although_a_client_reads(self) -> None:
        self.follow()
        self.overview.inbox.add(lambda direct: Deferred())
        late = self.send(1)
        self.network.advance(WRITE_TIMEOUT)
        self.assertEqual((self.error_of(late), self.error_of(self.send(2))), (READER_LATE, READER_BUSY))

    def test_only_reader_causes_errors_while_it_is_stalled(self) -> None:
        events, (slow, producer) = logged(self), self.paused_client()
        late = self.send(1)
        self.network.advance(WRITE_TIMEOUT)
        self.assertEqual((self.error_of(late), self.error_of(self.send(2))), (READER_LATE, READER_BUSY))
        self.assertIn("does not keep up", texts(events)[-1])
        producer.resumeProducing()
        self.successResultOf(self.send(3))
        self.assertEqual(self.received(slow), [1, 3])

    def test_messages_that_wait_for_a_client_are_limited(self) -> None:
        self.patch(direct_fanout, "MAX_PENDING_BYTES", 10_000)
        _, producer = self.paused_client()
        waiting = self.send("x" * 10_000)
        self.assertEqual(self.error_of(self.send(2, sender=self.other)), READER_BUSY)
        producer.resumeProducing()
        self.network.result(waiting)
        self.successResultOf(self.send(3, sender=self.other))

    def test_client_that_disconnects_before_it_has_the_message_causes_an_error(self) -> None:
        self.follow()
        client, _ = self.choking_client()
        sent = self.send(1)
        client.lose()
        self.network.advance(0.1)
        self.assertEqual(self.error_of(sent), READER_FAILED)
        self.successResultOf(self.send(2))

    def test_closed_console_counts_as_absent(self) -> None:
        self.overview.inbox.add(lambda direct: succeed(False), may_fail=True)
        self.assertIn(NO_HANDLER, self.error_of(self.send(1)))
        self.follow()
        self.successResultOf(self.send(2))
