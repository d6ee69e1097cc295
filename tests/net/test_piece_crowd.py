"""The upload queue tells a crowd from a few peers with many links."""

from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import HandOver
from twisted_p2p.net.files.piece_links import PieceLinks


class CrowdTests(SynchronousTestCase):
    def test_peer_with_several_links_counts_once(self):
        links = PieceLinks(lambda _: None, Clock())
        for number, peer in enumerate("aab"):
            links.on_handover(HandOver(number, peer, True, False), StringTransport())
        self.assertEqual(links._queue.count_peers(), 2)
