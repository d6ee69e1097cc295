"""Log order after a partition and with an older receiver, and its limits on slow lines."""

import random

from tests.released import HERE
from tests.released.peers import add_released
from tests.sim.broadcast.test_log_order import ConversationCase
from twisted_p2p.core.broadcast.log_order import ORDERED_SECONDS
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World

RATE = 125_000


def readings() -> str:
    return "".join(f"sensor room-{random.randrange(20)} reads {random.randrange(300)}; " for _ in range(40))


class OrderTests(ConversationCase):
    def test_whole_side_of_a_partition_gets_the_conversation_in_order(self) -> None:
        """Only the first peer of that side requests the backlog. The others follow its routes."""
        for seed in range(2):
            self.begin(World(seed), 10)
            near, far = self.world.peers[:5], self.world.peers[5:]
            self.world.partition(near, far)
            origins = self.converse(60, pause=1)
            self.world.heal()
            self.assertEqual([self.catch_up(peer, 60) for peer in far], [origins] * 5)

    def test_peer_of_an_earlier_release_gets_the_conversation_in_order(self) -> None:
        self.begin(World(1))
        old = add_released(self.world, HERE / "1.11.1")
        old.start()
        old.join([self.absent.address])
        self.world.run(5)
        old.kill()
        origins = self.converse(12)
        old.restart()
        self.assertEqual(self.catch_up(old, 12), origins)


class LimitTests(ConversationCase):
    def received_bytes(self, speakers: int, count: int) -> tuple[int, bool]:
        """Return the bytes of a compressed catch-up, and whether it is in order."""
        world = World(1, latency=(0.024, 0.026))
        world.compresses = True
        self.begin(world)
        self.speakers = self.speakers[:speakers]
        self.absent.kill()
        origins = self.converse(count, readings)
        world.bandwidth, before = RATE, self.absent.traffic.bytes_in
        self.absent.restart()
        is_ordered = self.catch_up(self.absent, count) == origins
        return self.absent.traffic.bytes_in - before, is_ordered

    def test_backlog_of_three_senders_is_in_order_and_compressed_like_that_of_one(self) -> None:
        for count in 60, 600:
            size, is_ordered = self.received_bytes(3, count)
            self.assertTrue(is_ordered)
            self.assertLess(size, 1.15 * self.received_bytes(1, count)[0])

    def test_receiver_of_an_earlier_release_gets_each_sender_in_order_from_frames_of_several_origins(self) -> None:
        for release in "1.11.1", "1.12.0":
            world = World(1, latency=(0.024, 0.026))
            world.compresses = True
            self.begin(world)
            old = add_released(world, HERE / release)
            old.start()
            old.join([self.absent.address])
            world.run(5)
            old.kill()
            origins = self.converse(60, readings)
            world.bandwidth, before = RATE, old.traffic.bytes_in
            old.restart()
            self.assertEqual(sorted(self.catch_up(old, 60)), sorted(origins))
            self.assertLess(old.traffic.bytes_in - before, sum(len(each.messages) for each in old.received))
            for origin in {*origins}:
                self.assertEqual([each.seq for each in old.received if each.origin == origin], [*range(1, 21)])

    def test_sender_at_the_end_of_a_long_backlog_waits_only_for_the_time_limit(self) -> None:
        """Its own backlog takes a range, whose rest it requests together with those of the others."""
        self.begin(World(1))
        late = self.speakers.pop()
        self.absent.kill()
        self.converse(200, lambda: "x" * 10_000)
        broadcast_from([late], 2, "x" * 10_000)
        self.world.run(1)
        self.world.bandwidth, began = RATE, self.world.now
        self.absent.restart()
        self.world.run_until(lambda: sum(each.origin == late.peer for each in self.absent.received) == 2, 60)
        self.assertLess(self.world.now - began, 2 * ORDERED_SECONDS)
        self.assertLess(len(self.absent.received), 100)
