"""A tunnel connection behaves like TCP, and Twisted's protocols run on it."""

from io import BytesIO
from unittest.mock import Mock

from twisted.internet import interfaces
from twisted.internet.endpoints import connectProtocol
from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.protocol import Factory
from twisted.internet.testing import StringTransport
from twisted.protocols import amp
from twisted.protocols.basic import FileSender
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.spread import pb
from twisted.web.client import Agent, readBody
from twisted.web.resource import Resource
from twisted.web.server import Site
from zope.interface.verify import verifyObject

from tests.nodes.tunnels.case import HalfCloser, Recorder, TunnelTestCase
from twisted_p2p import TunnelAddress
from twisted_p2p.core.trunks.tunnel_channel import MAX_WINDOW
from twisted_p2p.net.tls import TLSCredentials
from twisted_p2p.store.identity import Ed25519Signer

DATA = bytes(range(251)) * 2_000
MORE_THAN_A_WINDOW = DATA * 10


class CloseTests(TunnelTestCase):
    def test_transport_has_the_interfaces_of_tcp_and_authenticated_addresses(self):
        client, server = self.pair()
        for interface in interfaces.ITCPTransport, interfaces.IConsumer, interfaces.IPushProducer:
            verifyObject(interface, client.transport)
        self.assertEqual(server.transport.getPeer(), TunnelAddress(self.bob.id, "test"))
        self.assertEqual((client.transport.getPeer().host, server.transport.getHost().port), (self.ann.id, 80))
        self.assertRaises(TypeError, client.transport.write, "text")

    def test_close_delivers_more_than_a_window_and_releases_everything(self):
        client, server = self.pair()
        client.transport.writeSequence([MORE_THAN_A_WINDOW, b"end"])
        client.transport.loseConnection()
        self.assertIsNone(client.end)
        self.network.advance(5)
        self.assertTrue(server.data == MORE_THAN_A_WINDOW + b"end")
        self.assertEqual((client.end, server.end), (ConnectionDone, ConnectionDone))
        self.assert_released()

    def test_paused_reader_gets_everything_after_the_close_although_it_writes(self):
        client, server = self.pair()
        server.transport.pauseProducing()
        client.transport.write(DATA)
        client.transport.loseConnection()
        self.network.advance(1)
        server.transport.write(b"late")
        self.network.advance(70)
        self.assertEqual((server.data, server.end, client.data), (b"", None, b""))
        server.transport.resumeProducing()
        self.assertEqual(server.data, b"")
        self.network.advance(1)
        self.assertEqual((server.data == DATA, server.end), (True, ConnectionDone))
        self.assert_released()

    def test_complete_input_is_delivered_after_its_sender_has_crashed(self):
        client, server = self.pair()
        server.transport.pauseProducing()
        client.transport.write(DATA)
        client.transport.loseConnection()
        self.network.advance(1)
        self.network.kill(self.bob)
        self.network.advance(1)
        server.transport.resumeProducing()
        self.network.advance(1)
        self.assertEqual((server.data == DATA, server.end, self.table(self.ann).channels), (True, ConnectionDone, {}))

    def test_crash_is_a_reset_even_for_a_paused_reader(self):
        client, server = self.pair()
        server.transport.pauseProducing()
        client.transport.write(DATA)
        self.network.advance(1)
        self.network.kill(self.bob)
        self.network.advance(15)
        self.assertEqual((server.end, self.table(self.ann).unread), (ConnectionLost, 0))
        self.assertIn("link between the peers was lost", server.text)

    def test_protocol_that_pauses_at_its_start_receives_nothing(self):
        self.server_class = type("Pauser", (Recorder,), {"connectionMade": lambda it: it.transport.pauseProducing()})
        client, server = self.pair()
        client.transport.write(b"early")
        self.network.advance(1)
        self.assertEqual(server.data, b"")

    def test_protocol_that_fails_at_its_start_resets_the_connection(self):
        failing = type("Failing", (Recorder,), {"connectionMade": lambda it: 1 / 0})
        self.assertRaises(ZeroDivisionError, self.connect, failing)
        self.assert_released()
        self.assertIs(self.servers[0].end, ConnectionLost)

    def test_close_reports_the_data_that_a_half_closed_peer_has_lost_by_a_crash(self):
        for data in b"little", MORE_THAN_A_WINDOW:
            self.setUp()
            client, server = self.pair(HalfCloser)
            for each in client, server:
                each.transport.pauseProducing()
            client.transport.loseWriteConnection()
            server.transport.write(data)
            self.network.advance(2)
            if len(data) > MAX_WINDOW:
                server.transport.loseConnection()
            self.network.kill(self.bob)
            self.network.advance(15)
            if len(data) < MAX_WINDOW:
                server.transport.loseConnection()
                self.network.advance(0.1)
            self.assertEqual((server.end, self.table(self.ann).channels), (ConnectionLost, {}))

    def test_abort_is_a_reset(self):
        client, server = self.pair()
        client.transport.abortConnection()
        self.assert_released()
        self.assertEqual((client.end, server.end), (ConnectionAborted, ConnectionLost))

    def test_simultaneous_closes_release_the_connection(self):
        client, server = self.pair()
        for each in client, server:
            each.transport.write(b"bye")
            each.transport.loseConnection()
        self.assert_released()
        self.assertEqual((client.end, server.end), (ConnectionDone, ConnectionDone))

    def test_close_is_not_clean_if_the_remote_end_stops_reading_first(self):
        client, server = self.pair()
        server.transport.pauseProducing()
        client.transport.write(MORE_THAN_A_WINDOW)
        client.transport.loseConnection()
        self.network.advance(2)
        server.transport.loseConnection()
        self.assert_released()
        self.assertIs(client.end, ConnectionLost)

    def test_writer_that_never_reads_is_stopped_when_its_reader_has_gone(self):
        client, server = self.pair()
        client.transport.pauseProducing()
        server.transport.loseConnection()
        self.network.advance(1)
        client.transport.write(bytes(MAX_WINDOW))
        self.network.advance(1)
        self.assertIsNone(client.end)
        client.transport.write(b"x")
        self.assert_released()
        self.assertIs(client.end, ConnectionLost)

    def test_failing_protocol_resets_only_its_own_connection(self):
        (client, server), (other, other_server) = self.pair(), self.pair()
        server.dataReceived = lambda data: 1 / 0
        client.transport.write(b"x")
        other.transport.write(b"y")
        self.network.advance(1)
        self.assertEqual((client.end, server.end), (ConnectionLost, ZeroDivisionError))
        self.assertEqual(
            (other.end, other_server.data, len(self.flushLoggedErrors(ZeroDivisionError))), (None, b"y", 1)
        )

    def test_protocol_without_half_close_still_sends_its_whole_response(self):
        client, server = self.pair(HalfCloser)
        server.dataReceived = lambda data: server.transport.write(MORE_THAN_A_WINDOW)
        client.transport.write(b"request")
        client.transport.loseWriteConnection()
        self.network.advance(5)
        self.assertEqual((len(client.data), client.end, server.end), (len(MORE_THAN_A_WINDOW), *[ConnectionDone] * 2))


class HalfCloseTests(TunnelTestCase):
    server_class = HalfCloser

    def test_server_responds_after_the_end_of_its_input(self):
        client, server = self.pair(HalfCloser)
        client.transport.write(DATA)
        client.transport.loseWriteConnection()
        self.network.advance(1)
        client.transport.write(b"ignored")
        self.assertEqual((server.has_read_all, client.has_written_all, client.has_read_all), (True, True, False))
        server.transport.write(b"response")
        server.transport.loseWriteConnection()
        self.assert_released()
        self.assertEqual((server.data == DATA, client.data), (True, b"response"))
        self.assertEqual((client.end, server.end), (ConnectionDone, ConnectionDone))

    def test_close_after_a_half_close_ends_the_remote_writer(self):
        client, server = self.pair(HalfCloser)
        client.transport.loseWriteConnection()
        self.network.advance(1)
        client.transport.loseConnection()
        self.assert_released()
        self.assertIs(server.end, ConnectionDone)

    def test_data_that_the_closed_end_has_not_read_is_reported(self):
        client, server = self.pair(HalfCloser)
        server.transport.pauseProducing()
        client.transport.write(b"unread")
        self.network.advance(1)
        server.transport.loseConnection()
        self.assert_released()
        self.assertEqual((client.has_read_all, client.end), (True, ConnectionLost))

    def test_reset_after_a_half_close_is_not_a_clean_end(self):
        client, server = self.pair(HalfCloser)
        client.transport.loseWriteConnection()
        self.network.advance(1)
        client.transport.abortConnection()
        self.assert_released()
        self.assertEqual((server.has_read_all, server.end), (True, ConnectionLost))


class ProducerTests(TunnelTestCase):
    def test_push_producer_is_paused_while_the_reader_is_and_stopped_at_the_end(self):
        (client, server), producer = self.pair(), StringTransport()
        client.transport.registerProducer(producer, True)
        self.assertRaises(RuntimeError, client.transport.registerProducer, producer, True)
        server.transport.pauseProducing()
        written = 0
        while producer.producerState == "producing":
            client.transport.write(DATA)
            written += len(DATA)
        self.network.advance(5)
        self.assertEqual((producer.producerState, written // len(DATA)), ("paused", MAX_WINDOW // len(DATA) + 1))
        server.transport.resumeProducing()
        self.network.advance(5)
        self.assertEqual((producer.producerState, len(server.data)), ("producing", written))
        server.transport.abortConnection()
        self.network.advance(1)
        late = StringTransport()
        client.transport.registerProducer(late, True)
        self.assertEqual((producer.producerState, late.producerState), ("stopped", "stopped"))

    def test_close_does_not_wait_for_a_push_producer(self):
        client, server = self.pair()
        client.transport.registerProducer(StringTransport(), True)
        client.transport.write(DATA)
        client.transport.loseConnection()
        self.assert_released()
        self.assertEqual((server.data == DATA, server.end), (True, ConnectionDone))

    def test_pull_producer_is_resumed_once_the_earlier_data_is_sent(self):
        (client, _), producer = self.pair(), StringTransport()
        client.transport.write(DATA)
        client.transport.registerProducer(producer, False)
        producer.producerState = "paused"
        self.network.advance(2)
        self.assertEqual(producer.producerState, "producing")

    def test_close_stops_a_pull_producer_whose_reader_has_gone(self):
        client, server = self.pair()
        client.transport.pauseProducing()
        server.transport.loseConnection()
        self.network.advance(1)
        client.transport.registerProducer(producer := StringTransport(), False)
        client.transport.write(b"x")
        client.transport.loseConnection()
        self.network.advance(1)
        self.assertEqual((producer.producerState, client.end), ("stopped", ConnectionLost))

    def test_members_that_tcp_has_beyond_its_interfaces_work(self):
        client, server = self.pair()
        server.transport.stopReading()
        client.transport.registerProducer(producer := StringTransport(), True)
        client.transport.bufferSize = 2
        for data, state in (b"ab", "producing"), (b"cde", "paused"):
            client.transport.write(data)
            self.assertEqual(producer.producerState, state)
        self.network.advance(1)
        self.assertEqual((producer.producerState, server.data), ("producing", b""))
        self.assertEqual(client.transport.logPrefix(), f"Recorder,test,{self.ann.id[:8]}")
        self.assertEqual(str(self.assertRaises(TypeError, client.transport.writeSequence, ["a"])), "Data must be bytes")
        client.transport.stopConsuming()
        server.transport.startReading()
        self.network.advance(1)
        self.assertEqual((server.data, server.end), (b"abcde", ConnectionDone))

    def test_close_waits_for_a_pull_producer(self):
        client, server = self.pair()
        FileSender().beginFileTransfer(BytesIO(DATA), client.transport)
        client.transport.loseConnection()
        self.network.advance(2)
        self.assertEqual((server.data == DATA, server.end), (True, ConnectionDone))


class Who(amp.Command):
    response = ((b"peer", amp.Unicode()),)


class WhoServer(amp.AMP):
    @Who.responder
    def who(self):
        return {"peer": self.transport.getPeer().peer}


class TwistedProtocolTests(TunnelTestCase):
    def test_amp_call_sees_the_id_of_its_caller(self):
        self.listen(Factory.forProtocol(WhoServer), "amp")
        client = self.network.result(connectProtocol(self.endpoint("amp"), amp.AMP()))
        self.assertEqual(self.network.result(client.callRemote(Who)), {"peer": self.bob.id})

    def test_perspective_broker_call_returns_its_result(self):
        class Root(pb.Root):
            def remote_double(self, value):
                return 2 * value

        self.listen(pb.PBServerFactory(Root()), "pb")
        factory = pb.PBClientFactory()
        self.network.result(self.endpoint("pb").connect(factory))
        root = self.network.result(factory.getRootObject())
        self.assertEqual(self.network.result(root.callRemote("double", 21)), 42)

    def test_web_server_builds_urls_without_a_port(self):
        class Page(Resource):
            isLeaf = True

            def render_GET(self, request):
                return request.prePathURL() + DATA

        self.listen(Site(Page(), reactor=self.network.clock(self.ann)), "web")
        self.endpointForURI = lambda uri: self.endpoint("web")
        agent = Agent.usingEndpointFactory(self.network.clock(self.bob), self)
        body = self.network.result(agent.request(b"GET", b"http://home/").addCallback(readBody))
        self.assertTrue(body == b"http://home/" + DATA, body[:30])

    def test_tls_wrappers_exchange_data_and_close_cleanly(self):
        credentials, inner = TLSCredentials(Ed25519Signer()), Factory.forProtocol(self.make_server)
        self.listen(TLSMemoryBIOFactory(credentials, False, inner, self.network.clock(self.ann)), "tls")
        wrapped = TLSMemoryBIOFactory(credentials, True, Factory.forProtocol(Recorder), self.network.clock(self.bob))
        client = self.network.result(self.endpoint("tls").connect(wrapped)).wrappedProtocol
        client.transport.write(DATA)
        client.transport.loseConnection()
        self.assert_released()
        self.assertEqual((self.servers[0].data == DATA, self.servers[0].end), (True, ConnectionDone))


class ClosingProducerTests(TunnelTestCase):
    def setUp(self):
        super().setUp()
        self.client, self.server = self.pair()
        self.transport, self.producer = self.client.transport, Mock()

    def test_pull_producer_delays_the_close_and_is_not_resumed_by_an_empty_write(self):
        self.transport.registerProducer(self.producer, False)
        self.transport.write(b"")
        self.assertRaises(TypeError, self.transport.write, "")
        self.transport.loseConnection()
        self.network.advance(1)
        self.assertEqual((self.server.end, self.producer.resumeProducing.call_count), (None, 1))

    def test_pull_producer_is_not_resumed_after_an_abort(self):
        self.transport.registerProducer(self.producer, False)
        self.transport.write(b"x")
        self.transport.abortConnection()
        self.network.advance(1)
        self.producer.resumeProducing.assert_called_once()

    def test_push_producer_is_paused_by_a_write_after_an_abort(self):
        self.transport.registerProducer(self.producer, True)
        self.transport.abortConnection()
        self.transport.write(b"x")
        self.producer.pauseProducing.assert_called_once()

    def test_close_stops_the_input_at_once(self):
        self.transport.loseConnection()
        self.transport._channel.receive(b"late")
        self.assertEqual(self.client.data, b"")

    def test_write_and_half_close_after_the_end_have_no_effect(self):
        self.server.transport.abortConnection()
        self.network.advance(1)
        self.transport._channel = channel = Mock(is_congested=False)
        self.transport.write(b"late")
        self.transport.loseWriteConnection()
        self.network.advance(1)
        self.assertEqual((channel.write.called, channel.send_fin.called), (False, False))
