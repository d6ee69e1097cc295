"""What a tunnel connection does with a remote end that breaks the rules, and beside other traffic."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.core.trunks.test_trunk import Buffer
from twisted_p2p.core.actions import HandOver
from twisted_p2p.core.trunks import tunnel_table
from twisted_p2p.core.trunks.pool import GroupPort, TrunkPool
from twisted_p2p.core.trunks.trunk import CONTROL_BURST, HEADER, TUNNEL_OPEN_BURST, FrameType, OpenFailure, Reset
from twisted_p2p.core.trunks.tunnel_channel import MAX_WINDOW, MIN_WINDOW


class Handler:
    def __init__(self, channel):
        self.channel, self.events = channel, []
        channel.start(self)

    def __getattr__(self, name):
        return lambda *data: self.events.append(data[0] if data else name)


class ChannelCase(SynchronousTestCase):
    """The test plays the remote end of one trunk."""

    def setUp(self):
        self.clock, self.wire, self.accepted = Clock(), Buffer(), []
        self.pool = TrunkPool(self.clock, "b", bool, bool)
        self.pool.tunnels.acceptor_of = lambda name, peer: self.accepted.append if name == "db" else None
        self.trunk = self.pool.attach(HandOver(1, "a", False, False, True), self.wire)

    def receive(self, kind, number, value=0, data=b""):
        self.trunk.on_data(HEADER.pack(kind, number, value or len(data)) + data)
        self.clock.advance(0)

    def sent(self):
        """Remove and return the type, the channel and the value of each written frame."""
        frames, data, at = [], self.wire.data, 0
        while at < len(data):
            frames.append(HEADER.unpack_from(data, at))
            at += HEADER.size + frames[-1][2] * (frames[-1][0] in (FrameType.DATA, FrameType.OPEN))
        self.wire.data = b""
        return frames

    def open(self, number, make_handler=Handler):
        self.receive(FrameType.OPEN, number, data=b":db")
        handler = make_handler(self.accepted[-1])
        self.sent()
        return handler


class LimitTests(ChannelCase):
    def test_sender_that_ignores_the_window_loses_only_its_connection(self):
        greedy, other = self.open(1), self.open(3)
        self.receive(FrameType.DATA, 1, data=bytes(MAX_WINDOW))
        self.assertEqual(self.sent(), [])
        self.receive(FrameType.DATA, 1, data=b"x")
        self.assertEqual((self.sent(), self.pool.tunnels.unread), ([(FrameType.CLOSE, 1, Reset.OVERFLOW)], 0))
        self.assertEqual((greedy.events, other.events), (["on_connection_lost"], []))

    def test_unread_data_refuses_new_connections_before_it_resets_any(self):
        self.patch(tunnel_table, "UNREAD_FOR_REFUSAL", 10)
        self.patch(tunnel_table, "MAX_UNREAD", 20)
        self.open(1), self.open(3)
        self.receive(FrameType.DATA, 1, data=bytes(10))
        self.receive(FrameType.OPEN, 5, data=b":db")
        self.receive(FrameType.DATA, 1, data=bytes(10))
        self.receive(FrameType.DATA, 3, data=b"x")
        self.assertEqual(self.sent(), [(FrameType.CLOSE, 5, Reset.BUSY), (FrameType.CLOSE, 3, Reset.OVERFLOW)])

    def test_limit_on_all_connections_applies_in_both_directions(self):
        self.patch(tunnel_table, "MAX_CONNECTIONS", 1)
        self.patch(tunnel_table, "RESERVED_CONNECTIONS", 0)
        self.open(1)
        results = []
        self.trunk.open(":db", results.append)
        self.receive(FrameType.OPEN, 3, data=b":db")
        self.receive(FrameType.OPEN, 5, data=b":none")
        self.assertEqual(results, [OpenFailure.BUSY])
        self.assertEqual(self.sent(), [(FrameType.CLOSE, 3, Reset.BUSY), (FrameType.DENY, 5, 0)])

    def test_flood_of_opens_is_refused_and_then_closes_the_trunk(self):
        frame = HEADER.pack(FrameType.OPEN, 1, 5) + b":none"
        self.trunk.on_data(frame * (TUNNEL_OPEN_BURST + CONTROL_BURST - 10))
        self.assertEqual((self.trunk.is_closed, self.sent()[-1]), (False, (FrameType.CLOSE, 1, Reset.BUSY)))
        self.trunk.on_data(frame * 20)
        self.assertTrue(self.trunk.is_closed)

    def test_data_after_fin_is_a_reset(self):
        self.open(1)
        self.receive(FrameType.FIN, 1)
        self.receive(FrameType.DATA, 1, data=b"x")
        self.assertEqual(self.sent(), [(FrameType.CLOSE, 1, Reset.PROGRAM)])

    def test_fin_for_a_group_closes_the_trunk(self):
        GroupPort(self.pool, "video", lambda: True, bool).listen(bool)
        self.open(1)
        self.receive(FrameType.OPEN, 3, data=b"video")
        self.receive(FrameType.FIN, 99)
        self.assertFalse(self.trunk.is_closed)
        self.receive(FrameType.FIN, 3)
        self.assertTrue(self.trunk.is_closed)

    def test_connection_that_is_reset_before_it_is_accepted_ends_its_handler(self):
        self.receive(FrameType.OPEN, 1, data=b":db")
        self.receive(FrameType.CLOSE, 1, 77)
        handler = Handler(self.accepted[0])
        self.clock.advance(0)
        self.assertEqual((handler.events, handler.channel.reset, self.sent()), (["on_connection_lost"], 0, []))

    def test_reset_from_either_end_removes_the_connection_from_its_trunk(self):
        local, _ = self.open(1), self.open(3)
        local.channel.abort()
        self.receive(FrameType.CLOSE, 3, Reset.PROGRAM)
        self.assertEqual((self.trunk.channels, self.trunk.tunnel_count), ({}, 0))

    def test_queued_data_beyond_a_window_resets_the_connection_when_the_remote_end_stops_reading(self):
        writer = self.open(1)
        self.trunk.on_congested()
        writer.channel.write(bytes(MAX_WINDOW + 1))
        self.receive(FrameType.FIN, 1, 1)
        self.trunk.on_drained()
        self.assertIn((FrameType.CLOSE, 1, Reset.PROGRAM), self.sent())

    def test_channel_numbers_wrap_around_those_in_use(self):
        self.trunk.open(":db", bool)
        self.receive(FrameType.ACCEPT, 2)
        self.trunk._next_number = 2**32 - 2
        for _ in range(3):
            self.trunk.open(":db", bool)
        self.assertEqual([number for _, number, _ in self.sent()], [2, 2**32 - 2, 0, 4])


class SchedulingTests(ChannelCase):
    def test_keystroke_passes_a_full_trunk_and_bulk_data_waits(self):
        bulk, keys = self.open(1), self.open(3)
        self.trunk.on_congested()
        bulk.channel.write(bytes(MIN_WINDOW + 1))
        keys.channel.write(b"k")
        self.assertEqual((self.sent(), bulk.events), ([(FrameType.DATA, 3, 1)], ["on_congested"]))
        self.trunk.on_drained()
        self.assertEqual(self.sent(), [(FrameType.DATA, 1, MIN_WINDOW), (FrameType.DATA, 1, 1)])
        self.assertEqual((bulk.events, keys.events), (["on_congested", "on_drained"],) * 2)

    def test_reader_grants_credit_before_the_smallest_window_is_used_up(self):
        self.open(1).channel.set_paused(False)
        self.trunk.on_data(HEADER.pack(FrameType.DATA, 1, MIN_WINDOW // 2) + bytes(MIN_WINDOW // 2))
        self.assertEqual(self.sent(), [(FrameType.CREDIT, 1, MIN_WINDOW // 2)])

    def test_small_writes_pass_a_full_trunk_only_up_to_a_limit(self):
        handlers = [self.open(2 * number + 1) for number in range(20)]
        for _ in range(2):
            self.trunk.on_congested()
            for handler in handlers:
                handler.channel.write(bytes(4096))
            self.assertEqual(len(self.sent()), 16)
            self.trunk.on_drained()
            self.assertEqual(len(self.sent()), 4)
