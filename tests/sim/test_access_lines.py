"""The simulated line that a host's connections share."""

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from tests.sim.blocks import DELAY, shaped_world
from twisted_p2p.sim.access_lines import HEADERS, SEGMENT, LinkTransfer, SharedLine
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World

RATE, SIZE = 20_000, 14_000
SECONDS = SIZE / RATE * (1 + HEADERS / SEGMENT)


class AccessLineTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.world = World()
        self.host, *self.others = build(self.world, 3)
        self.world.run(3)

    def seconds_until_received(self, peer, count: int = 1) -> float:
        began = self.world.now
        self.assertTrue(self.world.run_until(lambda: len(peer.received) >= count, 30))
        return self.world.now - began

    def test_connections_share_the_uplink(self) -> None:
        self.world.shape(self.host, up=RATE, down=0)
        broadcast_from([self.host], text="x" * SIZE)
        self.assertApproximates(self.seconds_until_received(self.others[0]), 2 * SECONDS, 0.3)

    def test_connections_share_the_downlink(self) -> None:
        self.world.cut(*self.others)
        self.world.shape(self.host, up=0, down=RATE)
        broadcast_from(self.others, text="x" * SIZE)
        self.assertApproximates(self.seconds_until_received(self.host, 2), 2 * SECONDS, 0.3)

    def test_cut_stalls_the_rest_of_a_line_until_it_heals(self) -> None:
        self.world.shape(self.host, RATE)
        broadcast_from([self.host], text="x" * SIZE)
        self.world.run(0.2)
        self.world.unplug(self.host)
        self.world.run(3)
        self.assertEqual(self.others[0].received, [])
        self.world.plug(self.host)
        self.assertLess(self.seconds_until_received(self.others[0]), 2 * SECONDS)

    def test_small_message_overtakes_a_long_one(self) -> None:
        self.world.cut(*self.others)
        self.world.shape(self.host, up=RATE, down=0)
        broadcast_from([self.host], text="x" * 200_000)
        broadcast_from([self.others[0]])
        self.assertLess(self.seconds_until_received(self.others[1]), 5)
        self.assertEqual([bundle.origin for bundle in self.others[1].received], [self.others[0].peer])


class DistantLineTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.world = shaped_world(0, [1_000, 1_000])
        self.sender, self.receiver = self.world.peers

    def round_trips_for_block(self) -> float:
        began, count = self.world.now, len(self.receiver.received)
        broadcast_from([self.sender], text="x" * 200_000)
        self.world.run_until(lambda: len(self.receiver.received) > count, 10)
        return (self.world.now - began) / (2 * DELAY)

    def test_window_doubles_with_each_round_trip_and_falls_back_when_idle(self) -> None:
        self.assertApproximates(self.round_trips_for_block(), 3.5, 0.2)
        self.world.run(0.2)
        self.assertApproximates(self.round_trips_for_block(), 0.5, 0.2)
        self.world.run(2)
        self.assertApproximates(self.round_trips_for_block(), 3.5, 0.2)

    def test_congestion_is_reported_before_the_next_broadcast_of_the_same_instant(self) -> None:
        broadcast_from([self.sender], 3, "x" * 200_000)
        self.assertEqual(self.sender.core.unsent(), 2)


class FairQueueTests(SynchronousTestCase):
    RATE, DELAY = 125_000, 0.025

    def setUp(self) -> None:
        self.world = World(latency=(self.DELAY, self.DELAY))
        self.line = SharedLine(self.RATE, is_fair=True)
        self.arrivals = {}

    def connect(self, up: SharedLine | None = None, down: SharedLine | None = None):
        """Return a function that writes a line with a name and a size to a new connection."""
        began, pipe = self.world.now, SimpleNamespace(due=0.0, closed=False)

        def on_arrived(lines, incomplete) -> None:
            self.arrivals.update({line.strip().decode(): self.world.now - began for line in lines})

        transfer = LinkTransfer(
            self.world, pipe, up or SharedLine(), down or SharedLine(), lambda go: go(), int, on_arrived
        )
        return lambda name, size: transfer.write([name.encode().ljust(size - 1)], size)

    def seconds_for(self, size: int) -> float:
        return size / self.RATE * (1 + HEADERS / SEGMENT)

    def ping_beside_uploads(self, **line: SharedLine) -> float:
        for name in "abc":
            self.connect(**line)(name, 100_000)
        self.world.run(1)
        self.connect(**line)("ping", 50)
        self.world.run(5)
        return self.arrivals["ping"] - self.DELAY

    def test_short_packet_bypasses_the_queues_of_other_connections(self) -> None:
        self.assertLess(self.ping_beside_uploads(up=self.line), 0.03)
        self.assertLess(self.ping_beside_uploads(down=self.line), 0.03)
        self.assertGreater(self.ping_beside_uploads(up=SharedLine(self.RATE)), 0.25)

    def test_connections_get_equal_shares_of_the_whole_rate(self) -> None:
        self.connect(self.line)("short", 50_000)
        self.connect(self.line)("long", 150_000)
        self.world.run(5)
        self.assertApproximates(self.arrivals["short"], self.seconds_for(100_000), 0.06)
        self.assertApproximates(self.arrivals["long"], self.seconds_for(200_000), 0.06)

    def test_slow_receivers_leave_their_share_to_a_fast_one(self) -> None:
        for name in "abc":
            self.connect(self.line, SharedLine(self.RATE / 20))(name, 100_000)
        self.connect(self.line)("fast", 200_000)
        self.world.run(5)
        self.assertApproximates(self.arrivals["fast"], self.seconds_for(200_000) / 0.85, 0.15)

    def test_switch_to_fifo_keeps_the_order_of_a_connection(self) -> None:
        write = self.connect(self.line)
        for number in range(10):
            self.line.is_fair = number < 5
            write(str(number), 500)
        self.world.run(1)
        self.assertEqual("".join(self.arrivals), "0123456789")
