"""Long simulations of polls."""

from tests.sim.broadcast.test_polls import SEEDS, AskAllCase


class AskAllTests(AskAllCase):
    """The result of one poll."""

    def test_poll_routes_around_crashed_peer_well_before_its_timeout(self) -> None:
        for seed in range(SEEDS):
            peers = self.begin(seed, 20, 10.0)
            self.world.run(0.1)
            dead = peers[seed % 18 + 1]
            dead.kill()
            self.world.run(5)
            [result] = self.results
            living = {peer.peer for peer in peers[1:] if peer is not dead}
            self.assertEqual((seed, living - set(result.answers)), (seed, set()))
            self.assertEqual({times for peer in peers for times in peer.request_counts.values()}, {1})
