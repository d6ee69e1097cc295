"""Tests for the pipelining of piece requests to one holder."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.coroutines import started
from tests.nodes.files.peers import fake_reader
from tests.nodes.files.test_lanes import requester_for
from twisted_p2p.nodes.files.piece_requests import MAX_LANES
from twisted_p2p.nodes.waiters import pause


class PieceRequesterTests(SynchronousTestCase):
    """Downloads a file of 300 pieces from a holder with high bandwidth and a long RTT."""

    def test_long_rtt_fills_the_pipeline_instead_of_reducing_concurrency(self):
        clock, outstanding, counts = Clock(), set(), []

        async def get(part, size, on_bytes, is_patient):
            outstanding.add(part)
            counts.append(len(outstanding))
            await pause(clock, 0.3)
            outstanding.remove(part)
            on_bytes(size)
            return b""

        running = started(self, requester_for(clock, fake_reader(get), 300).run())
        clock.pump([0.1] * 50)
        self.successResultOf(running)
        self.assertEqual((max(counts), len(counts)), (MAX_LANES, 300))
