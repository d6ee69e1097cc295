"""Long simulations of genesis peers in a network with released peers."""

from twisted.trial.unittest import SynchronousTestCase

from tests.released import SUPPORTED
from tests.released.peers import add_released
from tests.sim.overlay.test_genesis import SEEDS, begin, missing
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.message_index import delivered
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World


class FirstMessageTests(SynchronousTestCase):
    """Several geneses start together."""

    def test_first_messages_arrive_in_network_with_released_peers(self) -> None:
        """Current peers miss nothing, and neither does a single released peer.

        A released peer skips unseen messages only when it adopts positions from another released peer.
        """
        for release in SUPPORTED:
            for seed in range(SEEDS):
                world, count = World(seed), (1, 3)[seed % 2]
                old, new = [add_released(world, release) for _ in range(count)], [world.add() for _ in range(3)]
                begin(world, world.rng.sample([*old, *new], count + 3), 0.3 * (seed % 3))
                world.run(60)
                lacking = [each for each in missing([*old, *new]) if each[0] in new or count == 1]
                self.assertEqual((release.name, seed, lacking), (release.name, seed, []))


class LongFirstMessageTests(SynchronousTestCase):
    """Several geneses start together."""

    def test_first_messages_reach_all_peers_whatever_the_start_interval(self) -> None:
        for seed in range(SEEDS):
            world = World(seed, latency=((0.0005, 0.005), (0.05, 0.4))[seed % 2])
            peers = [world.add() for _ in range((2, 6)[seed % 3 > 0])]
            begin(world, peers, (0.0, 0.01, 0.3, 5.0)[seed % 4])
            self.assertEqual((seed, settles(world, 60), missing(peers)), (seed, [], []))
            self.assertEqual([peer.gaps for peer in peers if peer.gaps], [])


class RestartedTests(SynchronousTestCase):
    """A genesis restarts without its log in a long-running network."""

    def setUp(self) -> None:
        """Broadcast both before the genesis starts and before it meets the other peers."""
        self.world = World(2)
        first, *self.others = build(self.world, 5)
        first.kill()
        broadcast_from(self.others)
        self.world.run(100)
        broadcast_from(self.others)
        self.world.run(2)
        self.genesis = self.world.add(address=first.address)
        for other in self.others:
            self.world.cut(self.genesis, other)
        self.genesis.start()
        self.genesis.join([other.address for other in self.others], genesis=True)
        self.world.run(20)
        self.since = self.world.now
        broadcast_from(self.others, 2)
        self.world.run(10)
        self.world.heal()

    def test_genesis_receives_only_messages_broadcast_since_its_start(self) -> None:
        self.assertEqual(settles(self.world, 60), [])
        sent = {message for other in self.others for at, message in other.sent if at >= self.since}
        received = [message for messages in delivered(self.genesis).values() for message in messages]
        self.assertEqual((len(received), sent - set(received)), (8, set()))
        self.assertFalse(any(bundle.replayed for bundle in self.genesis.received))
