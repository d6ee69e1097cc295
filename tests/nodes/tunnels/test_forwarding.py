"""Served tunnels and forwarded ports release their connections, with simulated peers and sockets in memory."""

from twisted.internet.error import ConnectionRefusedError
from twisted.internet.protocol import Factory
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure

from tests.nodes.tunnels.case import Recorder, TunnelTestCase
from tests.nodes.tunnels.test_splice import BufferedSocket
from twisted_p2p import BadAddress, CannotListen, TunnelClientEndpoint, TunnelRefused, TunnelServerEndpoint
from twisted_p2p.net.listen_address import count_sockets
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.tunnels.access import find_server
from twisted_p2p.nodes.tunnels.forwarding import ForwardedPort, ServedTunnel
from twisted_p2p.nodes.tunnels.sockets import LocalSockets


class ForwardingCase(TunnelTestCase):
    def manager_of(self, node):
        self.reactor, manager = MemoryReactorClock(), internals_of(node).tunnel_manager()
        self.sockets = manager.sockets = LocalSockets(self.reactor)
        return manager

    def attach(self, factory):
        """Return the socket of a new TCP connection."""
        protocol, sock = factory.buildProtocol(None), BufferedSocket()
        self.addCleanup(protocol.connectionLost, Failure(ConnectionError()))
        protocol.makeConnection(sock)
        self.network.advance(0)
        return sock


class WebPortTests(ForwardingCase):
    def setUp(self):
        super().setUp()
        self.manager = self.manager_of(self.ann)
        internals_of(self.ann).owner_ports.add(("127.0.0.1", 8080))

    def test_every_address_of_a_web_port_without_a_token_is_refused(self):
        for host in "localhost", "127.0.0.1", "[::ffff:127.0.0.1]", "0.0.0.0", "[::]":
            error = self.assertRaises(CannotListen, ServedTunnel, self.manager, "web", f"{host}:8080", [self.bob.id])
            self.assertIn("--web-token-file", str(error))

    def test_other_ports_and_machines_are_served(self):
        for name, target in ("port", "127.0.0.1:8081"), ("host", "10.0.0.5:8080"), ("name", "printer:8080"):
            ServedTunnel(self.manager, name, target, [self.bob.id])


class ServedTunnelTests(ForwardingCase):
    def setUp(self):
        super().setUp()
        self.served = ServedTunnel(self.manager_of(self.ann), "web", "127.0.0.1:8000", [self.bob.id])
        self.served.on_event = bool

    def dial(self):
        """Return Bob's pending connection, and the factory with which Ann connects to the server."""
        connecting = self.endpoint("web").connect(Factory.forProtocol(Recorder))
        self.network.advance(1)
        return connecting, self.reactor.tcpClients.pop()[2]

    def test_close_resets_both_ends_of_an_open_connection(self):
        connecting, factory = self.dial()
        sock = self.attach(factory)
        client = self.network.result(connecting)
        self.served.close()
        self.assert_released()
        self.assertEqual(sock.end, "reset")
        self.assertIn("has closed the tunnel", client.text)

    def test_command_is_notified_of_a_reset_that_no_program_has_caused(self):
        self.served.on_event = (events := []).append
        connecting, factory = self.dial()
        self.attach(factory)
        self.network.result(connecting)
        self.bob.ban(self.ann.id)
        self.network.advance(1)
        self.assertEqual([each["event"] for each in events], ["connected", "error"])
        self.assertIn("no longer admits", events[1]["error"])

    def test_node_serves_a_port_but_no_handler(self):
        self.served.close()
        self.assertRaises(TypeError, self.ann.serve_tunnel, "web", print, allow=[])
        self.assertRaises(BadAddress, self.ann.serve_tunnel, "web", "127.0.0.1:0", allow=[])
        self.ann.serve_tunnel("web", 8000, allow=[self.bob.id])
        connecting, factory = self.dial()
        self.attach(factory)
        self.assertIsNone(self.network.result(connecting).end)

    def test_draining_close_gives_up_a_dial_at_once(self):
        connecting, _ = self.dial()
        self.served.close(drains=True)
        self.assertTrue(self.reactor.connectors[0].stoppedConnecting)
        self.network.advance(1)
        self.failureResultOf(connecting, TunnelRefused)

    def test_failed_dial_leaves_room_and_no_task(self):
        self.sockets.limit = 1
        for _ in range(2):
            connecting, factory = self.dial()
            factory.clientConnectionFailed(None, Failure(ConnectionRefusedError()))
            self.network.advance(1)
            self.failureResultOf(connecting, TunnelRefused)
        self.assertEqual(self.served._opening, set())


class ForwardedPortTests(ForwardingCase):
    def setUp(self):
        super().setUp()
        manager = self.manager_of(self.bob)
        self.sockets.listen = self.listen_in_memory
        self.forward = ForwardedPort(manager, self.ann.id, "test", "127.0.0.1:8000")

    def listen_in_memory(self, host, port, on_connection):
        self.factory = Factory.forProtocol(lambda: self.sockets._build(on_connection))
        return self.reactor.listenTCP(port, self.factory, interface=host)

    def test_close_resets_a_client_whose_connection_is_still_opening(self):
        sock = self.attach(self.factory)
        self.forward.close()
        self.assertEqual((sock.end, self.forward._opening), ("reset", set()))
        self.assert_released()

    def test_port_is_forwarded_only_once(self):
        self.bob.serve_tunnel("web", 8000, allow=[])
        self.assertRaises(CannotListen, self.bob.forward_tunnel, self.ann.id, "web", "127.0.0.1:8000")
        self.assertEqual(self.bob.forward_tunnel(self.ann.id, "web", "127.0.0.1:8001").port, 8001)

    def test_only_an_unexpected_error_is_logged_with_its_traceback(self):
        self.attach(self.factory)
        [task] = self.forward._opening
        self.network.result(task)
        self.forward.find_server = lambda: 1 / 0
        self.assertEqual((self.attach(self.factory).end, len(self.flushLoggedErrors(ZeroDivisionError))), ("reset", 1))

    def test_client_beyond_the_limit_on_sockets_is_reset(self):
        self.sockets.limit, self.forward.on_event = 1, (events := []).append
        socks = [self.attach(self.factory) for _ in range(2)]
        self.network.advance(1)
        self.assertEqual(([each.end == "reset" for each in socks], len(self.servers)), ([False, True], 1))
        self.assertIn("limit on open files", events[0]["error"])

    def test_client_waits_for_an_absent_peer_only_if_asked_to_and_not_for_ever(self):
        for waits, seconds, is_reset in (False, 15, True), (True, 15, False), (True, 31, True):
            self.forward.waits_for_peer, self.forward.find_server = waits, lambda: find_server(self.bob.shell, "home")
            sock = self.attach(self.factory)
            self.network.advance(seconds)
            self.forward.find_server, self.servers = lambda: self.ann.id, []
            self.network.advance(3)
            self.assertEqual((sock.end == "reset", len(self.servers)), (is_reset, not is_reset))

    def test_node_forwards_a_port_until_it_is_closed(self):
        listener = self.bob.forward_tunnel(self.ann.id, "test", "127.0.0.1:0")
        sock = self.attach(self.factory)
        self.network.advance(1)
        self.assertEqual((len(self.servers), self.network.result(listener.close())), (1, None))
        self.network.advance(1)
        self.assertEqual(sock.end, "reset")
        self.assertRaises(BadAddress, self.bob.forward_tunnel, self.ann.id, "test", "127.0.0.1:1:0")

    def test_lost_socket_no_longer_counts_towards_the_reactors_limit(self):
        before = count_sockets(self.reactor)
        self.attach(self.factory)
        self.assertEqual(count_sockets(self.reactor), before + 1)
        [splice] = self.sockets.splices
        splice.connectionLost()
        splice.on_lost.clear()
        self.assertEqual(count_sockets(self.reactor), before)


class FailedListenTests(TunnelTestCase):
    def test_endpoints_need_a_node(self):
        self.assertRaises(TypeError, TunnelServerEndpoint, MemoryReactorClock(), "web", allow=[])
        self.assertRaises(TypeError, TunnelClientEndpoint, MemoryReactorClock(), self.ann.id, "web")

    def test_name_is_free_again_if_the_factory_fails_to_start(self):
        broken = Factory()
        broken.startFactory = lambda: 1 / 0
        self.failureResultOf(TunnelServerEndpoint(self.ann, "web", allow=[self.bob.id]).listen(broken))
        self.assertEqual(self.listen(Factory(), "web").getHost().name, "web")
