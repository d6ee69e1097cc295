"""Long simulations of peers that return after their streams, or those of others, were forgotten."""

from tests.sim.overlay.test_forgetting import FORGET_TIME, ForgettingCase
from twisted_p2p.sim.delivery_checks import integrity
from twisted_p2p.sim.hostile import make_hostile
from twisted_p2p.sim.scenario_helpers import broadcast_from


class ForgettingTests(ForgettingCase):
    """Four peers, one of which has broadcast and then departs permanently or for a long time."""

    def test_peer_returning_after_departed_stream_is_forgotten_causes_no_duplicates(self) -> None:
        self.other.kill()
        self.world.run(30)
        self.speaker.leave()
        self.world.run(FORGET_TIME + 120)
        self.other.restart()
        self.assert_once()

    def test_peer_returning_just_before_departed_stream_is_forgotten_causes_no_duplicates(self) -> None:
        """The other peers still know the stream, but no longer announce it."""
        self.other.kill()
        self.world.run(30)
        self.speaker.leave()
        self.world.run(FORGET_TIME - 60)
        self.other.restart()
        self.assert_once()

    def test_origin_restarting_after_its_stream_is_forgotten_causes_no_duplicates(self) -> None:
        self.speaker.kill()
        self.world.run(FORGET_TIME + 120)
        self.speaker.restart()
        self.assert_once()

    def test_origin_resuming_after_its_stream_is_forgotten_causes_no_duplicates(self) -> None:
        """This models a suspended laptop."""
        self.speaker.freeze()
        self.world.run(FORGET_TIME + 120)
        self.speaker.thaw()
        self.assert_once()

    def test_long_outage_of_all_peers_causes_no_duplicates(self) -> None:
        peers = self.world.running
        for peer in peers:
            peer.kill()
        self.world.run(FORGET_TIME + 120)
        for peer in peers:
            peer.restart()
        self.world.run(10)
        self.assert_once()

    def test_replay_of_forgotten_stream_is_not_delivered(self) -> None:
        make_hostile(self.other, "replayer")
        speaker = self.world.newcomer()
        self.world.run(5)
        broadcast_from([speaker], 5)
        self.world.run(5)
        speaker.leave()
        self.world.run(FORGET_TIME + 120)
        honest = self.world.honest
        self.assertFalse(any(peer.core.positions.epochs(speaker.peer) for peer in honest))
        self.assertEqual(integrity(self.world, honest), [])
