"""Tests that a flood evicts only its own origin's messages from the logs."""

from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from twisted_p2p.sim.scenario_runner import play, report

PEERS = 12


class FloodTests(SynchronousTestCase):
    """One peer broadcasts enough to fill every log several times."""

    def test_restarted_peer_has_a_gap_only_in_the_flooders_stream(self) -> None:
        for seed in range(sized(2, 5)):
            outcome = play("flood-while-away", PEERS, seed)
            self.assertEqual(outcome.violations, [], report("flood-while-away", PEERS, seed, outcome))
            peers = outcome.world.peers
            flooder = max(peers, key=lambda peer: len(peer.sent))
            [away] = [peer for peer in peers if peer.lives > 1]
            self.assertEqual([peer for peer in peers if peer.gaps], [away])
            self.assertEqual({gap.origin for peer in peers for gap in peer.gaps}, {flooder.peer})
            sent = [message for peer in peers if peer not in (flooder, away) for _, message in peer.sent]
            received = [bundle for bundle in away.received if bundle.origin != flooder.peer]
            self.assertEqual((len(received), len(sent)), (3 * (PEERS - 2), 3 * (PEERS - 2)))
            self.assertTrue(all(len(peer.log) <= peer.config.retention_count for peer in peers))
