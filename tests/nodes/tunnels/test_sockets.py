"""The local sockets of tunnels, on a system that refuses or delays them."""

import errno
from unittest.mock import MagicMock, Mock

from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError, ConnectError
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.tunnels.test_splice import BufferedSocket
from twisted_p2p import CannotListen
from twisted_p2p.nodes.tunnels import sockets
from twisted_p2p.nodes.tunnels.sockets import RESERVED_SOCKETS, LocalSockets, TargetUnreachable, TooManySockets


class SocketTests(SynchronousTestCase):
    def setUp(self):
        usage = {"max_fds": 256}
        self.machine = Mock(SOCKETS_MAX=0, usage=usage.copy, raise_open_files_limit=lambda: usage.update(max_fds=9_000))
        self.patch(sockets, "machine", self.machine)
        self.patch(sockets, "loopback", MagicMock(HOST="127.0.0.1"))
        self.reactor = MemoryReactorClock()
        self.sockets = LocalSockets(self.reactor)

    def make_pair(self):
        return Deferred.fromCoroutine(self.sockets.make_pair())

    def accept(self):
        protocol = self.reactor.tcpClients.pop()[2].buildProtocol(None)
        protocol.makeConnection(sock := BufferedSocket())
        return sock

    def lose_all(self):
        for splice in [*self.sockets.splices]:
            splice.connectionLost()

    tearDown = lose_all

    def test_limit_is_the_lowest_of_the_process_the_platform_and_the_reactor(self):
        for platform, kind, limit in (0, object, 9_000), (500, object, 500), (0, SelectReactor, 1_024):
            self.machine.SOCKETS_MAX, self.reactor.reactor = platform, Mock(spec=kind)
            self.assertEqual(LocalSockets(self.reactor).limit, limit - RESERVED_SOCKETS)

    def test_reactor_that_other_sockets_have_filled_refuses_a_connection(self):
        self.machine.SOCKETS_MAX = 500
        self.patch(sockets, "count_sockets", Mock(side_effect=[499, 500]))
        self.sockets.check_room()
        self.failureResultOf(self.make_pair(), TooManySockets)

    def test_sockets_of_the_program_count_until_it_closes_them(self):
        self.sockets.limit, self.sockets._connecting = 1_000, {*range(1_063)}
        self.sockets._lent.add(sock := Mock(fileno=lambda: 5))
        self.assertRaises(TooManySockets, self.sockets.check_room, is_small=True)
        sock.fileno = lambda: -1
        self.sockets.check_room(is_small=True)

    def test_silent_target_times_out(self):
        pair = self.make_pair()
        self.reactor.advance(10)
        self.failureResultOf(pair, TargetUnreachable)

    def test_lack_of_descriptors_is_not_blamed_on_the_target(self):
        pair = self.make_pair()
        self.reactor.tcpClients[0][2].clientConnectionFailed(None, Failure(ConnectError(errno.EMFILE)))
        self.failureResultOf(pair, TooManySockets)

    def test_failed_accept_resets_the_other_end(self):
        sockets.loopback.accept_from.side_effect = OSError(errno.EMFILE, "Too many open files")
        pair = self.make_pair()
        self.assertEqual(self.accept().end, "reset")
        self.failureResultOf(pair, TooManySockets)

    def test_stop_resets_the_sockets_and_waits_for_them(self):
        self.make_pair()
        sock, stopping = self.accept(), Deferred.fromCoroutine(self.sockets.stop())
        self.assertEqual((sock.producerState, sock.end, stopping.called), ("paused", "reset", False))
        self.lose_all()
        self.successResultOf(stopping)

    def test_listening_needs_an_address_and_both_loopback_ports(self):
        in_use, ipv4 = CannotListen("in use"), Mock()
        in_use.__cause__ = CannotListenError("::1", 1, OSError(errno.EADDRINUSE, "in use"))
        self.patch(sockets, "listen", Mock(side_effect=[ipv4, in_use]))
        for host in "printer", "localhost":
            self.assertRaises(CannotListen, self.sockets.listen, host, 1, self.fail)
        ipv4.stopListening.assert_called_once()
