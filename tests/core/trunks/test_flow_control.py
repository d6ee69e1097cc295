"""The windows, timeouts and frame rates of one trunk, whose remote end the test plays."""

from unittest.mock import Mock

from tests.core.trunks.test_tunnel_channel import ChannelCase
from twisted_p2p.core.trunks import tunnel_channel
from twisted_p2p.core.trunks.trunk import (
    CONTROL_BURST,
    HEADER,
    POSITION,
    TUNNEL_OPEN_BURST,
    WINDOW,
    Channel,
    FrameType,
    OpenFailure,
    keepalive_interval,
)
from twisted_p2p.core.trunks.tunnel_channel import MAX_WINDOW, MIN_WINDOW


class TrunkTests(ChannelCase):
    def wait(self, seconds):
        self.clock.advance(seconds)
        self.receive(FrameType.PING, 0)
        self.trunk.check()

    def test_keepalives_are_frequent_enough_for_a_relay(self):
        self.assertEqual(keepalive_interval(Mock(ping_interval=3_600)), 100)

    def test_open_without_a_response_times_out(self):
        self.trunk.open(":db", (results := []).append)
        for seconds, expected in (20, []), (1, [OpenFailure.TIMEOUT]):
            self.wait(seconds)
            self.assertEqual(results, expected)

    def test_trunk_that_stays_full_is_closed(self):
        self.open(1)
        self.trunk.on_congested()
        for seconds, is_closed in (120, False), (1, True):
            self.wait(seconds)
            self.assertEqual(self.trunk.is_closed, is_closed)

    def test_overlong_name_and_empty_credit_close_the_trunk(self):
        for frame in (FrameType.OPEN, 3, 41), (FrameType.CREDIT, 1, 0):
            self.setUp()
            self.open(1)
            self.receive(*frame)
            self.assertTrue(self.trunk.is_closed)

    def test_client_keeps_to_the_rate_of_opens(self):
        results = []
        for number in range(1, TUNNEL_OPEN_BURST + 10):
            self.trunk.open(":db", results.append)
            self.receive(FrameType.DENY, 2 * number)
        self.assertEqual((results[-20], results[-1]), (OpenFailure.DENIED, OpenFailure.BUSY))

    def test_many_connections_may_end_at_once(self):
        self.open(1)
        ended = HEADER.pack(FrameType.ENDED, 0, POSITION.size) + bytes(POSITION.size)
        self.trunk.on_data((HEADER.pack(FrameType.CLOSE, 3, 0) + ended) * (CONTROL_BURST + 10))
        self.assertFalse(self.trunk.is_closed)


class GroupChannelTests(ChannelCase):
    def setUp(self):
        super().setUp()
        self.channel = self.trunk.channels[1] = Channel(self.trunk, 1)
        self.channel.handler = self.handler = Mock()

    def events(self):
        return [name for name, *_ in self.handler.mock_calls]

    def test_writer_pauses_once_until_both_the_trunk_and_the_window_have_room(self):
        self.trunk.on_congested()
        self.channel.write(b"x")
        self.channel.on_credit(1)
        self.assertEqual(self.events(), ["on_congested"])
        self.channel.write(bytes(WINDOW))
        self.trunk.on_drained()
        self.assertEqual(self.events(), ["on_congested"])
        self.channel.on_credit(1), self.channel.on_credit(1)
        self.assertEqual(self.events(), ["on_congested", "on_drained"])

    def test_empty_read_and_channel_without_a_handler_cause_no_event(self):
        self.channel.set_paused(False)
        self.channel.write(bytes(WINDOW))
        self.channel.handler = None
        self.channel.on_credit(1)
        self.channel.receive(b"x")
        (unhandled := Channel(self.trunk, 3)).write(bytes(WINDOW))
        self.assertEqual((self.events(), unhandled.is_congested), (["on_congested"], False))


class ConnectionTests(ChannelCase):
    def setUp(self):
        super().setUp()
        self.handler = self.open(1)
        self.channel = self.handler.channel

    def test_window_stays_within_its_bounds(self):
        self.trunk.carrier = Mock(slice_size=2**30)
        for budget, window in (0, MIN_WINDOW), (2**30, MAX_WINDOW):
            self.patch(tunnel_channel, "BUDGET", budget)
            self.assertEqual(self.channel.room, window)

    def test_data_is_unconfirmed_while_it_waits_or_its_credit_is_due(self):
        self.trunk.on_congested()
        for step, expected in (
            (lambda: self.channel.write(bytes(5_000)), True),
            (self.trunk.on_drained, False),
            (lambda: self.channel.write(bytes(MIN_WINDOW // 4)), True),
            (self.channel.abort, False),
        ):
            step()
            self.assertEqual(self.channel.is_unconfirmed, expected)

    def test_empty_write_and_credit_without_congestion_have_no_effect(self):
        self.channel.write(b""), self.channel.write(b"x")
        self.receive(FrameType.CREDIT, 1, 1)
        self.assertEqual((self.sent(), self.handler.events), ([(FrameType.DATA, 1, 1)], []))

    def test_write_after_a_reset_counts_as_lost(self):
        self.receive(FrameType.CLOSE, 1)
        self.channel.write(b"x")
        self.assertTrue(self.channel.has_lost_data)

    def test_input_is_discarded_after_a_full_close(self):
        self.channel.send_fin(stops_reading=True)
        self.receive(FrameType.DATA, 1, data=b"late")
        self.assertEqual(self.pool.tunnels.unread, 0)
