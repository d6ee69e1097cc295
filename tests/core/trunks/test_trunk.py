"""Tests the framing, flow control and limits of trunks, between two pools that are connected in memory."""

from itertools import permutations

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import HandOver
from twisted_p2p.core.trunks.pool import MAX_HELD_BYTES, UPGRADE_INTERVAL, GroupPort, TrunkPool
from twisted_p2p.core.trunks.trunk import (
    CONTROL_BURST,
    HEADER,
    IDLE_TIMEOUT,
    MAX_LATE_BYTES,
    SILENCE_TIMEOUT,
    WINDOW,
    Channel,
    FrameType,
    OpenFailure,
    Trunk,
)


class Buffer:
    """A wire that collects what is written."""

    def __init__(self) -> None:
        self.data, self.is_aborted = b"", False

    def write(self, data: bytes) -> None:
        self.data += data

    def abort(self) -> None:
        self.is_aborted = True


class Recorder:
    """A channel handler that records its events."""

    def __init__(self, channel: Channel) -> None:
        self.channel, self.data = channel, b""
        self.is_congested = self.is_lost = False
        channel.handler = self

    def on_data(self, data: bytes) -> None:
        self.data += data

    def on_congested(self) -> None:
        self.is_congested = True

    def on_drained(self) -> None:
        self.is_congested = False

    def on_connection_lost(self) -> None:
        self.is_lost = True


class TrunkTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock, self.dials = Clock(), list[str]()
        self.ann, self.bob = (TrunkPool(self.clock, own, self.dials.append, lambda _: True) for own in "ab")
        self.accepted, self.wires = list[Recorder](), list[tuple[Buffer, Trunk]]()
        GroupPort(self.bob, "video", lambda: True, bool).listen(lambda each: self.accepted.append(Recorder(each)))

    def connect(self, is_relayed: bool = False) -> tuple[Trunk, Trunk]:
        out, back = Buffer(), Buffer()
        ours = self.ann.attach(HandOver(1, "b", False, True, True, is_relayed), out)
        theirs = self.bob.attach(HandOver(1, "a", False, False, True, is_relayed), back)
        self.wires += [(out, theirs), (back, ours)]
        self.ann.start(ours)
        self.bob.start(theirs)
        self.carry()
        return ours, theirs

    def carry(self, step: int = 2**30) -> None:
        while any(wire.data for wire, _ in self.wires):
            for wire, reader in self.wires:
                data, wire.data = wire.data[:step], wire.data[step:]
                if data:
                    reader.on_data(data)
        self.clock.advance(0)

    def wait(self, seconds: float) -> None:
        for _ in range(int(seconds)):
            self.clock.advance(1)
            self.carry()

    def open(self, step: int = 2**30) -> tuple[Recorder, Recorder]:
        opened = list[Channel | OpenFailure]()
        self.ann.open("b", "video", opened.append)
        self.carry(step)
        assert isinstance(opened[0], Channel)
        return Recorder(opened[0]), self.accepted[-1]

    def test_frames_may_be_split_at_any_byte(self) -> None:
        self.connect()
        for step in range(1, 30):
            (first, first_end), (second, second_end) = self.open(step), self.open(step)
            first.channel.write(b"one")
            second.channel.write(b"two")
            first.channel.write(b"three")
            first.channel.close()
            self.carry(step)
            self.assertEqual((first_end.data, first_end.is_lost), (b"onethree", True))
            self.assertEqual((second_end.data, second_end.is_lost), (b"two", False))

    def test_data_that_precedes_the_open_in_one_read_is_discarded(self) -> None:
        _, theirs = self.connect()
        data, opening = HEADER.pack(FrameType.DATA, 1, 3), HEADER.pack(FrameType.OPEN, 1, 5) + b"video"
        theirs.on_data(data + b"old" + opening + data + b"new")
        self.assertEqual(self.accepted[0].data, b"new")

    def test_late_lines_before_the_first_frame_are_skipped_up_to_a_limit(self) -> None:
        data = b'"n":1}\n{"title":"#PONG","n":1}\n' + HEADER.pack(FrameType.PING, 0, 0)
        for cut in range(1, len(data)):
            trunk = self.bob.attach(HandOver(1, "a", False, False, True), Buffer())
            trunk.on_data(data[:cut])
            self.assertEqual(trunk.is_ready, cut > len(data) - HEADER.size)
            trunk.on_data(data[cut:])
            self.assertEqual((trunk.is_ready, trunk.is_closed), (True, False))
        trunk = self.bob.attach(HandOver(1, "a", False, False, True), Buffer())
        trunk.on_data(b"{" * (MAX_LATE_BYTES + 1))
        self.assertTrue(trunk.is_closed)

    def test_both_ends_use_the_shorter_keepalive_interval(self) -> None:
        for proposals in (100, 100), (100, 4), (4, 100), (10, 100):
            self.setUp()
            self.ann.keepalive, self.bob.keepalive = proposals
            ends, heard = self.connect(), set[tuple[Trunk, float]]()
            self.open()
            for _ in range(200):
                self.wait(1)
                heard |= {(end, end.heard_at) for end in ends if end.heard_at}
            self.assertEqual(len(heard), 2 * 200 // min(proposals))

    def test_unanswered_open_closes_a_trunk_with_rare_keepalives(self) -> None:
        self.ann.keepalive = self.bob.keepalive = 100
        ours, _ = self.connect()
        self.ann.open("b", "video", bool)
        self.clock.pump([1] * int(SILENCE_TIMEOUT + 1))
        self.assertTrue(ours.is_closed)

    def test_other_group_is_denied(self) -> None:
        self.connect()
        opened = list[Channel | OpenFailure]()
        self.ann.open("b", "chat", opened.append)
        self.carry()
        self.assertEqual(opened, [OpenFailure.DENIED])

    def test_paused_channel_stops_only_its_own_sender(self) -> None:
        self.connect()
        (busy, busy_end), (quiet, quiet_end) = self.open(), self.open()
        busy_end.channel.set_paused(True)
        busy.channel.write(bytes(WINDOW))
        quiet.channel.write(b"hello")
        self.carry()
        self.assertEqual((busy.is_congested, busy_end.data), (True, b""))
        self.assertEqual((quiet.is_congested, quiet_end.data), (False, b"hello"))
        busy_end.channel.set_paused(False)
        self.carry()
        self.assertEqual((busy.is_congested, len(busy_end.data)), (False, WINDOW))

    def test_sender_that_ignores_the_window_loses_its_channel(self) -> None:
        self.connect()
        sender, receiver = self.open()
        receiver.channel.set_paused(True)
        sender.channel.write(bytes(MAX_HELD_BYTES + 1))
        self.carry()
        self.assertTrue(sender.is_lost)
        self.assertTrue(self.bob.reserve(MAX_HELD_BYTES))

    def test_invalid_frames_close_the_trunk(self) -> None:
        for data in (
            HEADER.pack(99, 0, 0),
            HEADER.pack(FrameType.DATA, 1, 0),
            HEADER.pack(FrameType.OPEN, 1, 2**31),
            HEADER.pack(FrameType.OPEN, 2, 5) + b"video",
            (HEADER.pack(FrameType.OPEN, 1, 5) + b"video") * 2,
            HEADER.pack(FrameType.OPEN, 1, 5) + b"video" + HEADER.pack(FrameType.CREDIT, 1, 1),
            HEADER.pack(FrameType.PING, 0, 0) * 2 * CONTROL_BURST,
        ):
            _, theirs = self.connect()
            theirs.on_data(data)
            self.assertTrue(theirs.is_closed, data[:30])

    def test_trunk_stays_open_only_while_it_is_used_and_the_peer_responds(self) -> None:
        used, _ = self.connect()
        self.open()
        self.wait(2 * IDLE_TIMEOUT)
        self.assertFalse(used.is_closed)
        self.clock.pump([1] * int(SILENCE_TIMEOUT + 2))
        self.assertTrue(used.is_closed)
        unused, _ = self.connect()
        self.wait(IDLE_TIMEOUT + 2)
        self.assertEqual((unused.is_closed, self.clock.getDelayedCalls()), (True, []))

    def test_direct_trunk_replaces_relayed_one(self) -> None:
        relayed, _ = self.connect(is_relayed=True)
        self.open()
        self.wait(UPGRADE_INTERVAL + 2)
        self.assertEqual(self.dials, ["b"])
        self.assertTrue(self.connect(is_relayed=True)[0].is_closed)
        direct, _ = self.connect()
        self.wait(2)
        self.assertEqual((relayed.is_closed, self.ann.trunk_to("b")), (True, direct))


class SimultaneousDialTests(SynchronousTestCase):
    """Both peers wait for a trunk, and each has dialled one."""

    def setUp(self) -> None:
        self.clock, self.dials, self.opened = Clock(), list[str](), list[Channel | OpenFailure]()
        self.pools = {own: TrunkPool(self.clock, own, self.dials.append, lambda _: True) for own in "ab"}
        self.ends: dict[tuple[str, str], Trunk] = {}
        """Each trunk by its dialler and its owner."""
        for own, other in ("ab", "ba"):
            GroupPort(self.pools[own], "video", lambda: True, bool).listen(Recorder)
            self.pools[own].open(other, "video", self.opened.append)

    def attach(self, dialler: str, own: str) -> None:
        handover = HandOver(1, "ab".replace(own, ""), False, dialler == own, True)
        self.ends[dialler, own] = trunk = self.pools[own].attach(handover, Buffer())
        self.pools[own].start(trunk)

    def carry(self) -> None:
        for (dialler, _), trunk in [*self.ends.items()] * 4:
            if (other := self.ends.get((dialler, trunk.peer))) is not None and isinstance(trunk.wire, Buffer):
                data, trunk.wire.data = trunk.wire.data, b""
                if data:
                    other.on_data(data)
                if trunk.wire.is_aborted:
                    other.on_connection_lost()

    def test_one_trunk_carries_both_channels_in_every_order_of_events(self) -> None:
        for steps in permutations(["ab", "aa", "ba", "bb", "carry"]):
            if steps.index("ab") < steps.index("aa") and steps.index("ba") < steps.index("bb"):  # listeners come first
                self.setUp()
                for step in steps:
                    self.carry() if step == "carry" else self.attach(*step)
                self.carry()
                self.assertEqual([len(self.pools[own].trunks[other]) for own, other in ("ab", "ba")], [1, 1], steps)
                self.assertEqual([isinstance(each, Channel) and not each.is_closed for each in self.opened], [True] * 2)

    def test_peer_that_gave_up_its_trunk_dials_again_if_the_other_is_lost(self) -> None:
        self.attach("a", "b")
        self.attach("b", "b")
        self.ends["a", "b"].on_connection_lost()
        self.clock.advance(0)
        self.assertEqual(self.dials, ["b", "a", "a"])

    def test_old_trunk_does_not_prevent_a_new_one(self) -> None:
        self.attach("a", "b")
        self.clock.advance(SILENCE_TIMEOUT)
        self.attach("b", "b")
        self.assertTrue(self.ends["b", "b"].is_ready)
