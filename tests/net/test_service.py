"""Tests for starting, using and stopping a `PeerService`, without sockets."""

import errno
import random
from unittest.mock import Mock

from twisted.internet.error import CannotListenError
from twisted.internet.testing import RaisingMemoryReactor
from zope.interface.verify import verifyObject

from tests.net.memory import Net, NullDiscovery, ServiceCase, Wire, encoded
from twisted_p2p.core.actions import Kind
from twisted_p2p.core.config import LAN
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.errors import CannotListen
from twisted_p2p.net import service as service_module
from twisted_p2p.net.link import CLOSE_TIMEOUT, LinkFactory
from twisted_p2p.net.service import PeerService
from twisted_p2p.settings import Settings


class StartTests(ServiceCase):
    """Starting a service."""

    def test_service_provides_ipeershell(self) -> None:
        self.assertTrue(verifyObject(IPeerShell, self.one))

    def test_core_uses_an_unpredictable_random_source(self) -> None:
        self.assertIsInstance(self.one.core.turn.rng, random.SystemRandom)

    def test_service_listens_on_its_port_and_interface_and_advertises_them(self) -> None:
        self.one.start()
        [(port, _, backlog, interface)] = self.net.reactor.tcpServers
        self.assertEqual((port, interface, self.one.address), (5050, "127.0.0.1", ("127.0.0.1", 5050)))
        self.assertGreaterEqual(backlog, 1024)

    def test_advertise_overrides_the_host_and_optionally_the_port(self) -> None:
        for advertise, address in ((("peer.example", 99), ("peer.example", 99)), (("1.2.3.4", None), ("1.2.3.4", 7))):
            service = PeerService(self.net.reactor, Settings(port=7, advertise=advertise), surroundings=NullDiscovery())
            service.start()
            self.assertEqual(service.address, address)
            self.assertEqual((service.core.membership.own.ip_addr, service.core.membership.own.port), address)

    def test_port_in_use_raises_an_error_with_the_port_and_advice(self) -> None:
        taken = CannotListenError("127.0.0.1", 5050, OSError(errno.EADDRINUSE, "Address already in use"))
        service = PeerService(RaisingMemoryReactor(listenException=taken), Settings(port=5050))
        error = self.assertRaises(CannotListen, service.start)
        for words in ("127.0.0.1 port 5050", "Address already in use", "Choose another port"):
            self.assertIn(words, str(error))

    def test_metadata_is_published_whether_it_is_set_before_or_after_the_start(self) -> None:
        self.one.describe("nick=ann")
        self.join()
        self.two.describe("nick=bob")
        self.net.run(1)
        for service, nick in (self.one, "nick=bob"), (self.two, "nick=ann"):
            [record] = service.core.membership.others()
            self.assertIn(nick, record.more)

    def test_two_services_in_one_process_are_independent_peers(self) -> None:
        self.one.start()
        self.two.start()
        self.assertNotEqual(self.one.peer, self.two.peer)
        self.assertEqual(list(self.two.core.membership.entries), [self.two.peer])


class MessagingTests(ServiceCase):
    """Two joined services."""

    def test_broadcasts_are_delivered_in_both_directions(self) -> None:
        self.join()
        self.assertIn(Kind.READY, self.net.kinds(self.two))
        self.one.broadcast([encoded("a"), encoded("b")])
        self.two.broadcast([encoded("c")])
        self.net.run()
        self.assertEqual(self.net.delivered(self.two), [b"[%b,%b]" % (encoded("a"), encoded("b"))])
        self.assertEqual(self.net.delivered(self.one), [b"[%b]" % encoded("c")])

    def test_one_hour_of_suspension_causes_no_failure_or_link_loss(self) -> None:
        self.join()
        self.net.reactor.rightNow += 3600
        self.net.run(30)
        for service in (self.one, self.two):
            self.assertNotIn(Kind.FAILED, self.net.kinds(service))
            self.assertNotIn(Kind.LINK_DOWN, self.net.kinds(service))


class ForkTests(ServiceCase):
    """The hook that runs in a forked child."""

    def test_child_releases_its_copies_only_if_the_peer_continues_in_the_parent(self) -> None:
        self.join()
        copies = [Mock() for _ in range(3)]
        endpoint, [link, *_] = self.one._listen_address, self.one.connections.links.values()
        endpoint._listening.socket, link.transport.socket = copies[:2]
        endpoint._discovery._local_peers.close_after_fork = copies[2].close
        self.patch(service_module, "leak_object", id)
        for is_running in (False, True):
            self.net.reactor.running = is_running
            self.one._close_after_fork()
            self.assertEqual([copy.close.called for copy in copies], [is_running] * 3)


class LeaveTests(ServiceCase):
    """Stopping a service."""

    def test_leave_before_the_start_succeeds_at_once(self) -> None:
        self.assertIsNone(self.successResultOf(self.one.leave()))

    def test_leave_without_neighbours_succeeds_at_once_and_leaves_no_timer(self) -> None:
        self.one.start()
        self.one.join([], genesis=True)
        self.successResultOf(self.one.leave())
        self.assertEqual(self.net.reactor.getDelayedCalls(), [])

    def test_leave_delivers_the_last_broadcast_notifies_peers_and_leaves_no_timer(self) -> None:
        self.join()
        self.two.broadcast([encoded("last")])
        left = self.two.leave()
        self.net.run(LAN.leave_linger)
        self.successResultOf(left)
        self.assertEqual(self.net.delivered(self.one), [b"[%b]" % encoded("last")])
        self.assertEqual(self.net.kinds(self.one)[-2:], [Kind.LEFT, Kind.LINK_DOWN])
        self.net.run(2 * LAN.linger)
        self.assertEqual(len(self.net.reactor.getDelayedCalls()), 1)

    def test_leave_without_responses_ends_within_its_timeouts(self) -> None:
        self.join()
        for one in self.net.wires:
            one.cut = True
        left = self.two.leave()
        self.net.run(LAN.leave_timeout - 0.1)
        self.assertNoResult(left)
        self.net.run(0.2 + CLOSE_TIMEOUT)
        self.successResultOf(left)

    def test_leave_is_idempotent(self) -> None:
        self.join()
        self.assertIs(self.two.leave(), self.two.leave())
        self.net.run(10)
        self.successResultOf(self.two.leave())

    def test_connection_after_the_leave_is_aborted(self) -> None:
        self.join()
        left = self.one.leave()
        for one in self.net.wires:
            one.cut = True
        self.net.run(LAN.leave_timeout + 0.1)
        self.assertNoResult(left)
        factory = next(factory for port, factory, _, _ in self.net.reactor.tcpServers if port == 5050)
        late = Wire(LinkFactory(Net().service().connections).buildProtocol(None), factory.buildProtocol(None))
        self.assertTrue(late.transports[1].disconnected)
