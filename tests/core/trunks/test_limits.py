"""Tests the limits on inbound trunks, and on the channels that a peer opens."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.core.direct.test_request_client import rpc_puppet
from tests.core.puppet import Line, Stage
from tests.core.trunks.test_trunk import Buffer, Recorder
from twisted_p2p.core.actions import HandOver, Reason
from twisted_p2p.core.direct import piece_links
from twisted_p2p.core.direct.piece_links import MAX_INBOUND_PER_PEER, MAX_TRUNKS_PER_PEER
from twisted_p2p.core.files.piece_link_frame import Pieces
from twisted_p2p.core.trunks.pool import GroupPort, TrunkPool
from twisted_p2p.core.trunks.trunk import CONTROL_BURST, CONTROL_INTERVAL, HEADER, MAX_CHANNELS, FrameType

MAX_TRUNKS = 8
"""Replaces the limit in total, which exceeds the number of puppets."""


class InboundTrunkTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(piece_links, "MAX_INBOUND_TRUNKS", MAX_TRUNKS)
        self.stage = Stage()
        self.stage.core.transfers.is_supported = True

    def connect(self, number: int, host: str = "", is_trunk: bool = True) -> Line:
        line = self.stage.meet(rpc_puppet(number), host=host or f"10.0.{number}.1")
        line.send(Pieces(trunk=True) if is_trunk else Pieces())
        return line

    def test_further_trunk_of_a_peer_replaces_its_oldest(self) -> None:
        other = self.connect(2)
        lines = [self.connect(1) for _ in range(MAX_TRUNKS_PER_PEER + 3)]
        self.assertEqual([line for line in (other, *lines) if line.ended], lines[:3])

    def test_trunks_with_connections_are_never_evicted_but_limited(self) -> None:
        self.patch(piece_links, "MAX_BUSY_TRUNKS_PER_PEER", 3)
        self.stage.core.protect_trunks(lambda peer, link: True)
        lines = [self.connect(number, f"10.0.0.{number}") for number in (1, 1, 1, 1, *range(2, MAX_TRUNKS - 1))]
        lines.append(self.connect(0x41, "99.0.0.1"))
        self.assertEqual([line for line in lines if line.ended], [lines[3], lines[-1]])

    def test_trunk_is_refused_until_a_slot_is_free(self) -> None:
        lines = [self.connect(number) for number in range(1, MAX_TRUNKS + 1)]
        late = self.connect(0x41)
        self.assertEqual(late.ended and late.ended.reason, Reason.TOO_MANY)
        self.assertEqual([line for line in lines if line.ended], [])
        lines[0].close()
        self.assertEqual(self.connect(0x42).take_kind(Pieces), [Pieces(trunk=True)])

    def test_many_keys_in_one_address_range_lose_a_slot_to_a_newcomer(self) -> None:
        lines = [self.connect(number, f"10.0.0.{number}") for number in range(1, MAX_TRUNKS + 1)]
        lines.append(self.connect(0x41, "10.9.0.1"))
        self.assertEqual([line for line in lines if line.ended], lines[:1])

    def test_trunks_and_file_transfers_have_separate_slots(self) -> None:
        lines = [self.connect(number) for number in range(1, MAX_TRUNKS + 1)]
        lines += [self.connect(1, is_trunk=False) for _ in range(MAX_INBOUND_PER_PEER)]
        self.assertEqual([line for line in lines if line.ended], [])


class OpenedChannelTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock, self.wire, self.accepted = Clock(), Buffer(), list[Recorder]()
        pool = TrunkPool(self.clock, "a", bool, bool)
        GroupPort(pool, "video", lambda: True, bool).listen(lambda each: self.accepted.append(Recorder(each)))
        self.trunk = pool.attach(HandOver(1, "b", False, False, True), self.wire)
        pool.start(self.trunk)

    def open(self, number: int) -> int:
        """Open a channel, and return the type of the response."""
        self.wire.data = b""
        self.trunk.on_data(HEADER.pack(FrameType.OPEN, number, 5) + b"video")
        return self.wire.data[0] if self.wire.data else -1

    def close(self, number: int) -> None:
        self.trunk.on_data(HEADER.pack(FrameType.CLOSE, number, 0))

    def test_channel_beyond_the_limit_is_refused_until_another_closes(self) -> None:
        self.assertEqual({self.open(2 * each + 1) for each in range(MAX_CHANNELS)}, {FrameType.ACCEPT})
        self.assertEqual(self.open(2 * MAX_CHANNELS + 1), FrameType.CLOSE)
        self.close(1)
        self.assertEqual(self.open(2 * MAX_CHANNELS + 3), FrameType.ACCEPT)

    def test_opening_channels_too_fast_closes_the_trunk(self) -> None:
        for _ in range(CONTROL_BURST):
            self.open(1)
            self.close(1)
        self.assertTrue(self.wire.is_aborted)
        self.assertApproximates(len(self.accepted), CONTROL_BURST // 2, 1)

    def test_opening_channels_within_the_rate_never_closes_the_trunk(self) -> None:
        for _ in range(CONTROL_BURST):
            self.open(1)
            self.close(1)
            self.clock.advance(2 * CONTROL_INTERVAL)
        self.assertEqual((self.wire.is_aborted, len(self.accepted)), (False, CONTROL_BURST))
