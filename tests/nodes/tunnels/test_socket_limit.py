"""The limit on a node's tunnel sockets counts only the open ones."""

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.tunnels.sockets import LocalSockets, TooManySockets


class LimitTests(SynchronousTestCase):
    def test_only_a_small_tunnel_gets_the_spare_sockets(self):
        sockets = LocalSockets(MemoryReactorClock())
        sockets.limit, sockets.splices = 8, dict.fromkeys(range(8))
        self.addCleanup(sockets.splices.clear)
        self.assertRaises(TooManySockets, sockets.check_room)
        sockets.check_room(is_small=True)
        sockets.splices[8] = None
        self.assertRaises(TooManySockets, sockets.check_room, is_small=True)

    def test_lost_connection_makes_room_for_another(self):
        sockets = LocalSockets(MemoryReactorClock())
        sockets.limit, splice = 1, sockets._build()
        splice._on_made(splice)
        self.assertRaises(TooManySockets, sockets.check_room)
        splice.connectionLost()
        self.assertIsNone(sockets.check_room())
