"""Tests that pings detect a silent peer and tolerate a slow peer."""

import msgspec

from tests.core.links.test_link_manager import LinkCase
from tests.core.puppet import Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Dial, Kind, Reason
from twisted_p2p.core.config import LAN, METERED
from twisted_p2p.core.files.piece_link_frame import Pieces
from twisted_p2p.core.links.link_state import LinkPurpose

PING_TIMEOUT = LAN.ping_interval * 1.2 + LAN.ping_timeout
UNNOTICED = LAN.refill_interval * 1.2
"""The maximum undetected part of a stall. A stall is measured from the first timer, which is due within this time."""


class PingTests(LinkCase):
    """Keepalive pings on neighbour links."""

    def pings(self, line: Line) -> list[int]:
        """Consume all received frames, and return the numbers of the pings."""
        return [frame.n for frame in line.take_all() if isinstance(frame, wire.Ping)]

    def silent(self) -> Line:
        """Return a neighbour that does not answer pings."""
        line = self.stage.befriend(self.puppet)
        line.answers = False
        return line

    def test_metered_peer_leaves_no_link_idle_for_two_minutes(self) -> None:
        self.stage = Stage(METERED)
        lines = [self.stage.meet(Puppet(number), False, f"10.0.1.{number}") for number in range(0x30, 0x34)]
        for line in lines:
            line.become_neighbour()
        self.stage.pass_time(60)
        for _ in range(100):
            self.stage.pass_time(5)
            oldest = min(self.stage.core.links.by_id[line.number].timing.answered_at for line in lines)
            self.assertLess(self.stage.now - oldest, 120)

    def test_metered_receiver_of_a_backlog_pings_as_often_as_its_sender_expects(self) -> None:
        self.stage = Stage(METERED)
        line = self.silent()
        for seq in range(1, 11):
            line.send_lines(self.puppet.bundle(seq, "x" * 5_000))
            self.stage.pass_time(1)
        self.assertEqual(len(self.pings(line)), 5)

    def test_dialler_of_a_trunk_sends_nothing_after_its_request(self) -> None:
        self.stage.core.links.dial_peer(LinkPurpose.TRUNK, self.puppet.record())
        self.stage.pass_time(LAN.ping_interval)
        line = self.stage.connect(self.puppet, self.stage.take_dials()[0])
        line.answers = False
        line.shake_hands()
        self.assertEqual(line.take_all()[-1], Pieces(trunk=True))
        line.send(wire.Ping(1), wire.Ask(1, msgspec.Raw(b"1"), "", True))
        self.stage.pass_time(2 * LAN.ping_interval)
        self.assertEqual((line.take_all(), self.stage.core.responder.open), ([], {}))

    def test_ping_is_answered_in_order_with_its_number(self) -> None:
        line = self.stage.befriend(self.puppet)
        line.send(wire.AskNodesToConnect(), wire.Ping(77), wire.AskNodesToConnect())
        kinds = [type(frame) for frame in line.take_all()]
        self.assertEqual(kinds, [wire.ConnectableNodes, wire.Pong, wire.ConnectableNodes])
        line.send(wire.Ping(0))
        self.assertEqual(line.take_all(), [wire.Pong(0)])

    def test_first_and_every_eighth_pong_carry_the_date(self) -> None:
        line = self.stage.befriend(self.puppet)
        line.send(*map(wire.Ping, range(1, 18)))
        pongs = [frame for frame in line.take_all() if isinstance(frame, wire.Pong)]
        date = int(self.stage.core.turn.date * 1000)
        self.assertEqual([pong.n for pong in pongs if pong.date == date], [1, 9, 17])
        self.assertEqual([pong for pong in pongs if pong.date is None and pong.n % 8 == 1], [])

    def test_clock_offset_estimate_discounts_the_round_trip(self) -> None:
        for number, ahead, least in ((0x30, 90.0, 89.0), (0x40, -90.0, -90.0), (0x50, 0.5, 0.0), (0x60, -0.0, 0.0)):
            puppet = Puppet(number)
            line = self.stage.befriend(puppet)
            line.answers = False
            while not (pings := self.pings(line)):
                self.stage.pass_time(0.1)
            self.stage.pass_time(1.0)
            line.send(wire.Pong(pings[0], int((self.stage.now - ahead) * 1000)))
            (link,) = [link for link in self.stage.core.links.by_id.values() if link.peer == puppet.peer]
            assert link.timing.ahead is not None
            self.assertLess(abs(link.timing.ahead - least), 0.11)

    def test_responsive_neighbour_is_pinged_each_interval_and_stays_connected(self) -> None:
        line = self.stage.befriend(self.puppet)
        self.stage.pass_time(100)
        self.check_open(line)
        line.answers = False
        self.stage.pass_time(LAN.ping_interval * 1.2)
        [number] = self.pings(line)
        self.assertGreater(number, 100 / (LAN.ping_interval * 1.2) - 1)

    def test_idle_links_are_pinged_in_rotation_and_silence_is_still_detected(self) -> None:
        lines = [self.stage.befriend(Puppet(number)) for number in range(0x30, 0x38)]
        self.stage.pass_time(100)
        for line in lines:
            line.answers = False
        self.stage.pass_time(4 * LAN.ping_interval * 1.2)
        for line in lines:
            asked = self.pings(line)[0]
            self.assertTrue(
                100 / (4 * LAN.ping_interval * 1.2) <= asked <= 100 / (4 * LAN.ping_interval * 0.9) + 2, asked
            )
        self.stage.pass_time(LAN.ping_timeout * (1 + len(lines)))
        for line in lines:
            self.check_ended(line, Reason.PING_TIMEOUT, said=False)

    def test_silent_neighbour_is_aborted_at_the_timeout_without_bye(self) -> None:
        line = self.silent()
        self.stage.pass_time(PING_TIMEOUT)
        self.check_ended(line, Reason.PING_TIMEOUT, said=False)
        assert line.ended is not None
        self.assertTrue(line.ended.abort)
        self.assertIn((Kind.LINK_DOWN, self.puppet.peer), self.stage.changes_of(Kind.LINK_DOWN))

    def test_pong_just_before_the_timeout_keeps_the_link(self) -> None:
        line = self.silent()
        while not (pings := self.pings(line)):
            self.stage.pass_time(0.1)
        self.stage.pass_time(LAN.ping_timeout - 0.2)
        self.check_open(line)
        line.send(wire.Pong(pings[0]))
        self.stage.pass_time(LAN.ping_interval * 0.7)
        self.check_open(line)

    def test_peer_that_sends_bundles_but_no_pongs_times_out_after_the_paused_timeout(self) -> None:
        """On a slow line, the PONG waits behind the bundles. Meanwhile, the sender needs our PINGs as signs of life."""
        line, began, seq = self.silent(), self.stage.now, 0
        while line.ended is None and seq < 200:
            seq += 1
            line.send_lines(self.puppet.bundle(seq, "x" * 2_000))
            self.stage.pass_time(1)
        self.assertApproximates(self.stage.now - began, LAN.paused_timeout, LAN.ping_timeout)
        self.assertGreater(len(self.pings(line)), LAN.paused_timeout / (2 * LAN.ping_interval))
        self.check_ended(line, Reason.STUCK, said=False)

    def test_busy_link_that_falls_silent_times_out_promptly(self) -> None:
        line = self.silent()
        line.send_lines(self.puppet.bundle(1, "x" * 10_000))
        self.stage.pass_time(PING_TIMEOUT)
        self.check_ended(line, Reason.PING_TIMEOUT, said=False)

    def test_incoming_pings_reduce_our_pings_only_on_an_idle_link(self) -> None:
        little, much = b'{"title":"#MORE"}', b'{"title":"#MORE","x":"%b"}' % (b"x" * 3_000)
        asks = [wire.encode(wire.AskNodesToConnect())] * 10  # these have much longer responses
        for number, lines, least, most in ((0x30, [little], 15, 25), (0x40, [much], 40, 60), (0x50, asks, 40, 60)):
            line = self.stage.befriend(Puppet(number))
            self.stage.pass_time(LAN.ping_interval * 1.2)
            for n in range(100):
                line.send_lines(wire.encode(wire.Ping(n)), *lines)
                self.stage.pass_time(LAN.ping_interval / 2)
            line.answers = False
            self.stage.pass_time(LAN.ping_interval * 1.2)
            [asked] = self.pings(line)
            self.assertTrue(least <= asked <= most, (least, asked, most))

    def test_peer_that_sends_pings_but_no_pongs_times_out(self) -> None:
        line = self.silent()
        for n in range(round(PING_TIMEOUT * 10) + 1):
            if line.ended is None:
                line.send(wire.Ping(n))
                self.stage.pass_time(0.1)
        self.check_ended(line, Reason.PING_TIMEOUT, said=False)

    def test_pong_with_a_wrong_number_does_not_prevent_the_timeout(self) -> None:
        line = self.silent()
        while not (pings := self.pings(line)):
            self.stage.pass_time(0.1)
        line.send(wire.Pong(pings[0] + 1), wire.Pong(0), wire.Pong(2**53 - 1))
        self.assertEqual(self.stage.counts["pong_unasked"], 3)
        self.stage.pass_time(LAN.ping_timeout)
        self.check_ended(line, Reason.PING_TIMEOUT, said=False)

    def test_repeated_old_pong_does_not_prevent_the_timeout(self) -> None:
        line = self.stage.befriend(self.puppet)
        self.stage.pass_time(PING_TIMEOUT)  # Prompt PONGs show that the peer is in the LAN.
        line.answers = False
        while not (pings := self.pings(line)):
            self.stage.pass_time(0.1)
        line.send(wire.Pong(pings[0]))
        for _ in range(round(PING_TIMEOUT * 10) + 1):
            if line.ended is None:
                line.send(wire.Pong(pings[0]))
                self.stage.pass_time(0.1)
        self.check_ended(line, Reason.PING_TIMEOUT, said=False)

    def test_unsolicited_pong_is_counted_without_closing_the_link(self) -> None:
        line = self.stage.befriend(self.puppet)
        line.send(wire.Pong(1), wire.Pong(5))
        self.assertEqual(self.stage.counts["pong_unasked"], 2)
        self.check_open(line)

    def test_local_stall_extends_the_ping_timeout(self) -> None:
        line = self.silent()
        while not (pings := self.pings(line)):
            self.stage.pass_time(0.1)
        self.stage.stall(60)
        self.stage.pass_time(0)
        self.check_open(line)
        self.stage.pass_time(LAN.ping_timeout - UNNOTICED)
        self.check_open(line)
        line.send(wire.Pong(pings[0]))
        line.answers = True
        self.stage.pass_time(LAN.ping_timeout)
        self.check_open(line)

    def test_dead_neighbour_still_times_out_after_a_local_stall(self) -> None:
        line = self.silent()
        while not self.pings(line):
            self.stage.pass_time(0.1)
        self.stage.stall(60)
        self.stage.pass_time(PING_TIMEOUT)
        self.check_ended(line, Reason.PING_TIMEOUT, said=False)

    def test_local_stall_extends_the_handshake_timeout(self) -> None:
        line = self.stage.connect(self.puppet)
        self.stage.stall(60)
        self.stage.pass_time(LAN.handshake_timeout - UNNOTICED)
        self.assertIsNone(line.ended)
        self.stage.pass_time(UNNOTICED)
        self.check_ended(line, Reason.HANDSHAKE_TIMEOUT)

    def test_congested_but_active_neighbour_is_stuck_only_after_paused_timeout(self) -> None:
        line = self.silent()
        line.congest()
        for _ in range(round(LAN.paused_timeout) - 1):
            self.stage.pass_time(1)
            line.send(wire.Ping(1))
        self.check_open(line)
        for _ in range(round(PING_TIMEOUT) + 2):
            self.stage.pass_time(1)
            line.send(wire.Ping(1))
        line.written = [written for written in line.written if b"#BYE" in written]
        self.check_ended(line, Reason.STUCK, said=False)

    def test_congested_and_silent_neighbour_is_stuck_at_the_ping_timeout(self) -> None:
        line = self.silent()
        line.congest()
        self.stage.pass_time(PING_TIMEOUT)
        self.check_ended(line, Reason.STUCK, said=False)

    def test_rtt_follows_faster_samples_and_damps_slower_samples(self) -> None:
        line = self.silent()
        link = self.stage.core.links.by_id[line.number]
        self.assertEqual(link.timing.rtt, float("inf"))
        for took, least, most in ((0.08, 0.07, 0.09), (0.04, 0.03, 0.05), (0.8, 0.1, 0.2)):
            while not (pings := self.pings(line)):
                self.stage.pass_time(0.001)
            self.stage.pass_time(took)
            line.send(wire.Pong(pings[-1]))
            self.assertTrue(least < link.timing.rtt < most, (took, link.timing.rtt))


class SharedQueueTests(LinkCase):
    """A neighbour's pings go unanswered while another of its links has traffic, as in an SSH tunnel."""

    def setUp(self) -> None:
        super().setUp()
        self.stage.core.transfers.is_supported = True
        self.line = self.stage.befriend(self.puppet)
        self.stage.pass_time(1)
        self.line.answers = False

    def hand_over(self, frame: Pieces, puppet: Puppet | None = None) -> Line:
        line = self.stage.meet(puppet or self.puppet)
        line.send(frame)
        self.answer_pings()
        return line

    def answer_pings(self) -> None:
        """Answer the PINGs that have entered the queue before the transfer."""
        self.stage.pass_time(0.01)
        for frame in self.line.take_all():
            if isinstance(frame, wire.Ping):
                self.line.send(wire.Pong(frame.n))

    def receive(self, line: Line, seconds: float, size: int = 30) -> None:
        """Let `size` bytes per second arrive on a link that was handed over."""
        for _ in range(round(seconds)):
            self.stage.core.count_raw(line.number, size, True, self.stage.now)
            self.stage.pass_time(1)

    def connect_through_circuit(self):
        """Return a link from a third peer, which the neighbour relays."""
        core, other = self.stage.core, Puppet(0x70)
        circuit = core.links.by_id[self.stage.meet(self.puppet).number]
        core.links.open_circuit(circuit, LinkPurpose.INBOUND, other.peer)
        tunnel = self.stage.connect(other, Dial(max(core.links._attempts), "", 0, 1.0))
        tunnel.shake_hands()
        return tunnel

    def test_acknowledgements_on_a_piece_link_keep_the_neighbour_until_they_stop(self) -> None:
        self.stage.befriend(Puppet(0x70))  # a witness
        self.receive(self.hand_over(Pieces()), 40)
        self.assertEqual((self.line.ended, self.stage.counts["suspicions"]), (None, 0))
        self.stage.pass_time(2 * LAN.ping_timeout)
        self.assertEqual(self.line.ended and self.line.ended.reason, Reason.PING_TIMEOUT)

    def test_only_neighbour_is_not_reported_as_failed_during_a_transfer(self) -> None:
        pieces = self.hand_over(Pieces())
        self.stage.core.detection._watch_silence()
        self.receive(pieces, 60)
        self.assertFalse(self.stage.core.membership.is_cut_off)

    def test_traffic_is_recorded_in_the_time_of_the_core(self) -> None:
        pieces, core = self.hand_over(Pieces()), self.stage.core
        core.turn.timers.continue_from(core.turn.now + 1e6)
        core.count_raw(pieces.number, 1, True, self.stage.now)
        self.assertAlmostEqual(core.links.by_id[pieces.number].timing.received_at, core.turn.now)

    def test_transfer_keeps_a_dead_link_only_up_to_the_paused_timeout(self) -> None:
        self.receive(self.hand_over(Pieces()), LAN.paused_timeout + PING_TIMEOUT)
        self.assertEqual(self.line.ended and self.line.ended.reason, Reason.PING_TIMEOUT)

    def test_keepalives_of_a_trunk_keep_the_link_only_while_written_data_may_be_queued(self) -> None:
        trunk = self.hand_over(Pieces(trunk=True))
        self.stage.core.count_raw(trunk.number, 30 * 4_096, False, self.stage.now)
        self.receive(trunk, 29, size=9)
        self.assertIsNone(self.line.ended)
        self.receive(trunk, PING_TIMEOUT, size=9)
        self.assertIsNotNone(self.line.ended)

    def test_idle_trunk_lets_the_link_close_but_shows_that_the_peer_is_alive(self) -> None:
        trunk = self.hand_over(Pieces(trunk=True))
        self.receive(trunk, PING_TIMEOUT + 1, size=9)
        self.assertIsNotNone(self.line.ended)
        self.receive(trunk, 2 * LAN.suspicion_timeout, size=9)
        self.assertEqual((self.stage.counts["cleared"], self.stage.core.detection.suspicions), (1, {}))

    def test_transfer_through_a_circuit_keeps_the_link_to_its_relay(self) -> None:
        tunnel = self.connect_through_circuit()
        tunnel.send(Pieces())
        self.answer_pings()
        self.receive(tunnel, 40)
        self.assertIsNone(self.line.ended)

    def test_transfer_that_began_after_the_ping_is_no_excuse(self) -> None:
        self.stage.pass_time(LAN.ping_interval * 1.3)
        pieces = self.stage.meet(self.puppet)
        pieces.send(Pieces())
        self.line.send(wire.Ping(1))
        self.receive(pieces, LAN.ping_timeout)
        self.assertIsNotNone(self.line.ended)

    def test_transfer_is_no_excuse_for_a_link_that_was_already_silent(self) -> None:
        pieces = self.stage.meet(self.puppet)
        pieces.send(Pieces())
        self.receive(pieces, LAN.ping_timeout + 1)
        self.assertEqual(self.line.ended and self.line.ended.reason, Reason.PING_TIMEOUT)

    def test_ping_of_the_remote_end_suffices_if_our_own_is_behind_a_backlog(self) -> None:
        pieces = self.stage.meet(self.puppet)
        pieces.send(Pieces())
        self.line.send(wire.Ping(1))
        self.receive(pieces, 40)
        self.assertIsNone(self.line.ended)

    def test_relay_pings_the_link_of_a_peer_that_requests_a_circuit(self) -> None:
        self.line.take_all()
        self.stage.meet(self.puppet).send(wire.Punch("0" * 32, Puppet(0x70).peer, True))
        self.assertIn(wire.Ping, map(type, self.line.take_all()))

    def test_transfer_of_another_peer_is_no_excuse(self) -> None:
        pieces = self.hand_over(Pieces(), Puppet(0x70))
        self.line.send(wire.Ping(1))
        self.receive(pieces, PING_TIMEOUT + 1)
        self.assertIsNotNone(self.line.ended)

    def test_repeated_punch_in_a_circuit_pings_its_relay_only_once(self) -> None:
        tunnel = self.connect_through_circuit()
        self.line.take_all()
        for _ in range(100):
            tunnel.send(wire.Punch("0" * 32, Puppet(0x71).peer))
        self.assertEqual([*map(type, self.line.take_all())].count(wire.Ping), 1)
