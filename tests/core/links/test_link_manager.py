"""Tests for the handshake, framing errors, slow readers and the closing of links."""

import random

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import NETWORK, OWN, Line, Puppet, Stage, peer_id
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Dial, Hangup, Kind, Reason, RefusalReason, WriteLines
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.reachability_format import MIN_LEVEL
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.sim.fake_signatures import CheapSigner, CheapVerifier
from twisted_p2p.store.log.memory_log import MemoryLog


class LinkCase(SynchronousTestCase):
    """Shared helpers for the link tests."""

    def setUp(self) -> None:
        """Create a genesis and a puppet."""
        self.stage = Stage()
        self.puppet = Puppet(0x10)

    def check_ended(self, line: Line, reason: Reason, said: bool = True) -> None:
        """Assert that the core closed the link for `reason`, with a #BYE if `said` is true."""
        self.assertIsNotNone(line.ended)
        assert line.ended is not None
        self.assertEqual(line.ended.reason, reason)
        byes = [frame.reason for frame in line.peek() if isinstance(frame, wire.Bye)]
        self.assertEqual(byes, [reason.value] if said else [])
        self.assertNotIn(line.number, self.stage.core.links.by_id)

    def check_open(self, line: Line) -> None:
        """Assert that the link is open."""
        self.assertIsNone(line.ended)
        self.assertTrue(self.stage.core.links.by_id[line.number].is_open)


class HandshakeTests(LinkCase):
    """Two HELLOs and two proofs open a link."""

    def test_inbound_link_answers_hello_and_opens_after_the_proof(self) -> None:
        line = self.stage.connect(self.puppet)
        self.assertEqual(line.take(), [])
        line.send(line.hello())
        hello, proof = line.take()
        assert isinstance(hello, wire.Hello) and isinstance(proof, wire.Proof)
        self.assertEqual((hello.version, hello.network, hello.record.peer), (wire.VERSION, NETWORK, OWN))
        self.assertEqual((hello.record.ip_addr, hello.record.port), self.stage.address)
        data = wire.proof_bytes(NETWORK, OWN, self.puppet.peer, line.nonce, hello.nonce)
        self.assertTrue(CheapVerifier().verify(OWN, data, proof.sig))
        self.assertFalse(self.stage.core.links.by_id[line.number].is_open)
        line.send(self.puppet.proof(OWN, hello.nonce, line.nonce))
        self.check_open(line)

    def test_dialler_sends_hello_first(self) -> None:
        other = Puppet(0x20)
        self.stage.befriend(self.puppet).send(wire.JoinedInNetwork(other.record()))
        self.stage.pass_time(2)
        [dial] = self.stage.take_dials()
        self.assertEqual((dial.host, dial.port), other.address)
        line = self.stage.connect(other, dial)
        [hello] = line.take()
        assert isinstance(hello, wire.Hello)
        line.send(line.hello(), other.proof(OWN, hello.nonce, line.nonce))
        self.assertIsInstance(line.take()[0], wire.Proof)
        self.check_open(line)

    def test_each_link_has_a_unique_nonce(self) -> None:
        nonces = []
        for number in range(1, 20):
            line = self.stage.connect(Puppet(number))
            line.send(line.hello())
            nonces += [frame.nonce for frame in line.take_kind(wire.Hello) if isinstance(frame, wire.Hello)]
        self.assertEqual(len(set(nonces)), 19)

    def test_peer_that_has_not_joined_is_not_added_to_the_directory(self) -> None:
        self.stage.meet(self.puppet, baseline=False)
        self.assertNotIn(self.puppet.peer, self.stage.core.membership.entries)

    def test_unknown_member_is_added_to_the_directory_after_its_proof(self) -> None:
        line = self.stage.connect(self.puppet)
        line.send(line.hello())
        self.assertNotIn(self.puppet.peer, self.stage.core.membership.entries)
        [hello] = line.take_kind(wire.Hello)
        assert isinstance(hello, wire.Hello)
        line.send(self.puppet.proof(OWN, hello.nonce, line.nonce))
        self.assertTrue(self.stage.core.membership.is_alive(self.puppet.peer))
        self.assertEqual(self.stage.changes_of(Kind.JOINED), [(Kind.JOINED, self.puppet.peer)])

    def test_silent_connection_is_closed_at_the_handshake_timeout(self) -> None:
        line = self.stage.connect(self.puppet)
        self.stage.pass_time(LAN.handshake_timeout - 0.01)
        self.assertIsNone(line.ended)
        self.stage.pass_time(0.02)
        self.check_ended(line, Reason.HANDSHAKE_TIMEOUT)

    def test_hello_and_unknown_frames_do_not_extend_the_handshake_timeout(self) -> None:
        line = self.stage.connect(self.puppet)
        line.send(line.hello())
        line.take()
        for _ in range(10):
            self.stage.pass_time(LAN.handshake_timeout / 10)
            line.send_lines(b'{"title":"#NEWS"}')
        self.check_ended(line, Reason.HANDSHAKE_TIMEOUT)

    def test_handshake_timeout_does_not_apply_to_an_open_link(self) -> None:
        line = self.stage.befriend(self.puppet)
        self.stage.pass_time(LAN.handshake_timeout + 1)
        self.check_open(line)


class HandshakeViolationTests(LinkCase):
    """A peer that violates the handshake is disconnected with a reason."""

    def send_hello(self, **changes: object) -> Line:
        """Connect, and send a HELLO with these fields changed."""
        line = self.stage.connect(self.puppet)
        line.send(msgspec.structs.replace(line.hello(), **changes))  # type: ignore[arg-type]
        return line

    def test_wrong_protocol_version_is_refused(self) -> None:
        for version in (0, 2, 2**53 - 1):
            self.check_ended(self.send_hello(version=version), Reason.WRONG_VERSION)

    def test_peer_below_the_minimum_level_is_refused_and_reported(self) -> None:
        self.check_ended(self.send_hello(record=Puppet(0x10, level=MIN_LEVEL - 1).record()), Reason.WRONG_VERSION)
        self.assertEqual(
            [(each.peer, each.why) for each in self.stage.refused], [(self.puppet.peer, RefusalReason.TOO_OLD)]
        )

    def test_peer_of_the_minimum_level_becomes_a_neighbour(self) -> None:
        self.assertTrue(self.stage.meet(Puppet(0x10, level=MIN_LEVEL)).become_neighbour())

    def test_wrong_network_name_is_refused(self) -> None:
        self.check_ended(self.send_hello(network="other"), Reason.WRONG_NETWORK)

    def test_self_connection_is_refused_and_not_reported_as_a_peer(self) -> None:
        line = self.stage.connect(Puppet(0x80))
        line.send(line.hello())
        self.check_ended(line, Reason.OWN_ADDRESS)
        self.assertEqual(self.stage.changes_of(Kind.JOINED, Kind.LINK_UP), [])

    def test_record_with_a_bad_signature_is_refused_before_our_hello(self) -> None:
        for change in ({"peer": peer_id(0x20)}, {"port": 1}, {"incarnation": 9}, {"sig": "0" * 128}):
            record = msgspec.structs.replace(self.puppet.record(), **change)  # type: ignore[arg-type]
            line = self.send_hello(record=record)
            self.assertEqual([type(frame) for frame in line.peek()], [wire.Bye])
            self.check_ended(line, Reason.BAD_SIGNATURE)

    def test_record_signed_for_another_network_is_refused(self) -> None:
        self.check_ended(self.send_hello(record=Puppet(0x10, "other").record()), Reason.BAD_SIGNATURE)

    def test_invalid_proof_is_refused(self) -> None:
        line = self.stage.connect(self.puppet)
        line.send(line.hello())
        line.take()
        line.send(wire.Proof("0" * 128))
        self.check_ended(line, Reason.BAD_SIGNATURE)

    def test_proof_replayed_from_another_link_is_refused(self) -> None:
        first = self.stage.connect(self.puppet)
        first.send(first.hello())
        [hello] = first.take_kind(wire.Hello)
        assert isinstance(hello, wire.Hello)
        proof = self.puppet.proof(OWN, hello.nonce, first.nonce)
        first.send(proof)
        self.check_open(first)
        second = self.stage.connect(self.puppet)
        second.nonce = first.nonce
        second.send(second.hello(), proof)
        self.check_ended(second, Reason.BAD_SIGNATURE)
        self.check_open(first)

    def test_proof_addressed_to_another_peer_is_refused(self) -> None:
        for judge, prover in ((peer_id(0x20), self.puppet), (self.puppet.peer, Puppet(0x80))):
            line = self.stage.connect(self.puppet)
            line.send(line.hello())
            [hello] = line.take_kind(wire.Hello)
            assert isinstance(hello, wire.Hello)
            line.send(prover.proof(judge, hello.nonce, line.nonce))
            self.check_ended(line, Reason.BAD_SIGNATURE)

    def test_reflected_proof_is_refused(self) -> None:
        line = self.stage.connect(self.puppet)
        line.send(line.hello())
        [proof] = line.take_kind(wire.Proof)
        line.send(proof)
        self.check_ended(line, Reason.BAD_SIGNATURE)

    def test_proof_before_hello_is_a_bad_frame(self) -> None:
        line = self.stage.connect(self.puppet)
        line.send(wire.Proof("0" * 128))
        self.check_ended(line, Reason.BAD_FRAME)

    def test_second_hello_is_a_bad_frame(self) -> None:
        line = self.stage.connect(self.puppet)
        line.send(line.hello())
        line.take()
        line.send(line.hello())
        self.check_ended(line, Reason.BAD_FRAME)

    def test_hello_or_proof_on_an_open_link_is_a_bad_frame_without_effect(self) -> None:
        root = None
        for number, frame in enumerate([self.puppet.record(5), None]):
            line = self.stage.meet(self.puppet)
            root = root or self.stage.core.membership.digest.root()
            line.send(wire.Ping(1))
            line.take_all()
            if frame is not None:
                line.send(msgspec.structs.replace(line.hello(), record=frame))
            else:
                line.send(self.puppet.proof(OWN, "0" * 32, line.nonce))
            self.check_ended(line, Reason.BAD_FRAME)
            self.assertEqual(self.stage.core.membership.digest.root(), root, number)

    def test_data_before_hello_closes_the_link_without_effect(self) -> None:
        root = self.stage.core.membership.digest.root()
        other = Puppet(0x20)
        for frame in (
            wire.Ping(1),
            wire.AskRandomNode(),
            wire.GiveNodesInNetwork(),
            wire.JoinedInNetwork(other.record()),
            wire.NodeConnAddr(True),
            wire.Suspect(other.peer, 1),
        ):
            line = self.stage.connect(self.puppet)
            line.send(frame)
            self.assertEqual([type(written) for written in line.peek()], [wire.Bye])
            self.check_ended(line, Reason.BAD_FRAME)
        line = self.stage.connect(self.puppet)
        line.send_lines(self.puppet.bundle(1))
        self.check_ended(line, Reason.BAD_FRAME)
        self.assertEqual(self.stage.core.membership.digest.root(), root)
        self.assertEqual((self.stage.received, self.stage.take_dials()), ([], []))

    def test_data_before_proof_closes_the_link_without_effect(self) -> None:
        line = self.stage.connect(self.puppet)
        line.send(line.hello())
        line.take()
        line.send(wire.NodeConnAddr(True))
        self.check_ended(line, Reason.BAD_FRAME)
        self.assertEqual(self.stage.core.overlay.active, {})

    def test_impersonating_a_neighbour_fails_and_does_not_disturb_it(self) -> None:
        live = self.stage.befriend(self.puppet)
        thief = self.stage.connect(Puppet(0x10))
        thief.send(thief.hello(life=5))
        thief.take()
        self.check_open(live)
        thief.send(wire.Proof("0" * 128))
        self.check_ended(thief, Reason.BAD_SIGNATURE)
        self.check_open(live)
        self.assertEqual(self.stage.core.overlay.active[self.puppet.peer].id, live.number)
        self.assertEqual(self.stage.changes_of(Kind.LINK_DOWN), [])
        self.assertEqual(live.take(), [])
        self.stage.broadcast("still there?")
        self.assertEqual(live.take_seqs(), [1])

    def test_link_limit_evicts_a_non_neighbour_with_a_reason(self) -> None:
        stage = Stage(attrs.evolve(LAN, max_links=2))
        one, two = stage.befriend(Puppet(1)), stage.meet(Puppet(2))
        three = stage.connect(Puppet(3))
        self.assertEqual([frame.reason for frame in two.take() if isinstance(frame, wire.Bye)], ["too-many-links"])
        self.assertIsNone(one.ended)
        self.assertIsNone(three.ended)


class FramingTests(LinkCase):
    """An invalid line closes only the link on which it arrived."""

    def test_lines_after_a_bad_frame_are_ignored(self) -> None:
        good = self.stage.befriend(Puppet(0x20))
        line = self.stage.befriend(self.puppet)
        line.send_lines(self.puppet.bundle(1), b"GET / HTTP/1.1", self.puppet.bundle(2), wire.encode(wire.Ping(1)))
        self.check_ended(line, Reason.BAD_FRAME)
        self.assertEqual(self.stage.seqs(self.puppet.stream), [1])
        self.check_open(good)
        self.assertEqual(good.take_seqs(), [1])

    def test_unknown_frame_type_is_counted_and_the_link_stays_open(self) -> None:
        line = self.stage.befriend(self.puppet)
        line.send_lines(b'{"title":"#NEWS","n":1}', self.puppet.bundle(1))
        self.assertEqual(self.stage.counts["unknown_title"], 1)
        self.assertEqual(self.stage.seqs(self.puppet.stream), [1])
        self.check_open(line)

    def test_crlf_is_accepted_and_empty_lines_are_skipped(self) -> None:
        line = self.stage.befriend(self.puppet)
        line.send_lines(b"", self.puppet.bundle(1) + b"\r", b"", wire.encode(wire.AskNodesToConnect()) + b"\r")
        self.assertEqual(self.stage.seqs(self.puppet.stream), [1])
        self.assertEqual([type(frame) for frame in line.take()], [wire.ConnectableNodes])

    def test_overlong_line_closes_the_link_with_a_reason(self) -> None:
        line = self.stage.meet(self.puppet)
        self.stage.perform(self.stage.core.link_fault(line.number, Reason.LINE_TOO_LONG, self.stage.now))
        self.check_ended(line, Reason.LINE_TOO_LONG)

    def test_events_for_a_closed_link_are_ignored(self) -> None:
        line = self.stage.befriend(self.puppet)
        line.send_lines(b"junk")
        line.take()
        before = len(self.stage.changes)
        line.send_lines(self.puppet.bundle(1))
        line.congest()
        line.drain()
        self.stage.perform(self.stage.core.link_fault(line.number, Reason.LINE_TOO_LONG, self.stage.now))
        line.close()
        self.assertEqual((line.take_all(), len(self.stage.changes)), ([], before))
        self.assertEqual(self.stage.seqs(self.puppet.stream), [])


class SlowReaderTests(LinkCase):
    """Responses to peers that do not read stay in memory, so they are limited per link and in total."""

    size = 200_000

    def setUp(self) -> None:
        """Create a directory of a few kilobytes, with a backlog limit of `size` per link and twice that in total."""
        super().setUp()
        limits = attrs.evolve(LAN, control_max=self.size, control_total=2 * self.size)
        self.stage = Stage(limits)
        friend = self.stage.befriend(Puppet(0x7F))
        friend.send(*(wire.JoinedInNetwork(Puppet(number).record()) for number in range(1, 30)))
        self.lines = [self.stage.meet(Puppet(number)) for number in range(0x40, 0x44)]
        for line in (friend, *self.lines):
            line.answers = False
            line.written.clear()

    def ask(self, line: Line, size: int) -> None:
        """Request the directory until `size` bytes have been written."""
        while line.ended is None and sum(map(len, line.written)) < size:
            line.send(wire.GiveNodesInNetwork())

    def reasons(self) -> list[Reason | None]:
        """Return why each link was closed, or None if it is open."""
        return [line.ended and line.ended.reason for line in self.lines]

    def test_link_over_its_backlog_limit_is_closed_as_stuck(self) -> None:
        self.ask(self.lines[0], 2 * self.size)
        self.assertEqual(self.reasons(), [Reason.STUCK, None, None, None])

    def test_total_backlog_limit_closes_only_the_largest_backlog(self) -> None:
        for line, share in zip(self.lines, (0.4, 0.5, 0.75, 0.6), strict=True):
            line.congest()
            self.ask(line, round(share * self.size))
        self.assertEqual(self.reasons(), [None, None, Reason.STUCK, None])

    def test_backlog_counts_towards_the_total_once_the_link_is_congested(self) -> None:
        for line, share in zip(self.lines, (0.4, 0.5, 0.75, 0.6), strict=True):
            self.ask(line, round(share * self.size))
        for line in self.lines:
            self.assertEqual(self.reasons(), [None, None, None, None])
            line.congest()
        self.assertEqual(self.reasons(), [None, None, Reason.STUCK, None])

    def test_uncongested_links_do_not_count_towards_the_total(self) -> None:
        for line in self.lines:
            self.ask(line, round(0.9 * self.size))
        self.assertEqual(self.reasons(), [None, None, None, None])

    def test_pong_clears_the_backlog(self) -> None:
        for line in self.lines:
            line.congest()
            self.ask(line, round(0.6 * self.size))
            line.answers = True
            self.stage.pass_time(1.2 * LAN.ping_interval)
        self.assertEqual(self.reasons(), [None, None, None, None])

    def test_closing_a_stuck_link_during_catch_up_does_not_affect_other_links(self) -> None:
        self.stage = Stage(attrs.evolve(LAN, control_max=5_000, retention_count=1))
        for text in "abc":
            self.stage.broadcast(text)
        liar, other = self.stage.befriend(self.puppet), self.stage.befriend(Puppet(0x11))
        own, liar.answers = self.stage.core.eager_push.own, False
        for _ in range(60):
            liar.send(wire.Graft([(*own, 1)]))
            self.stage.pass_time(0)
        assert liar.ended is not None
        self.assertIs(liar.ended.reason, Reason.STUCK)
        other.take_all()
        self.stage.broadcast("d")
        self.assertEqual(other.take_seqs(), [4])


class LinkClosingTests(LinkCase):
    """Links close with the right reason, and leave no state behind."""

    def test_idle_link_is_closed_after_the_linger_time(self) -> None:
        line = self.stage.meet(self.puppet)
        self.stage.pass_time(LAN.linger - 0.1)
        self.check_open(line)
        self.stage.pass_time(0.2)
        self.check_ended(line, Reason.DONE)

    def test_neighbour_link_is_not_closed_when_idle(self) -> None:
        line = self.stage.befriend(self.puppet)
        self.stage.pass_time(3 * LAN.linger)
        self.check_open(line)

    def test_reason_in_bye_is_reported_to_the_application(self) -> None:
        for reason in (Reason.LEAVING, Reason.DISPLACED, Reason.STUCK):
            line = self.stage.befriend(self.puppet)
            line.send(wire.Bye(reason.value))
            self.assertEqual(line.ended, Hangup(line.number, reason))
            self.assertEqual(line.take(), [])
            self.assertEqual(self.stage.changes[-1].kind, Kind.LINK_DOWN)
            self.assertEqual(self.stage.changes[-1].reason, reason.value)

    def test_unknown_bye_reason_is_reported_as_closed(self) -> None:
        line = self.stage.befriend(self.puppet)
        line.send(wire.Bye("bored"))
        self.assertEqual(self.stage.changes[-1].reason, "closed")

    def test_bye_is_accepted_before_hello(self) -> None:
        line = self.stage.connect(self.puppet)
        line.send(wire.Bye("too-many-links"))
        self.assertEqual(line.ended, Hangup(line.number, Reason.TOO_MANY))

    def test_lines_after_bye_are_ignored(self) -> None:
        line = self.stage.befriend(self.puppet)
        line.send_lines(wire.encode(wire.Bye("leaving")), self.puppet.bundle(1))
        self.assertEqual(self.stage.seqs(self.puppet.stream), [])

    def test_lost_connection_is_reported_once_as_closed(self) -> None:
        line = self.stage.befriend(self.puppet)
        line.close()
        line.close()
        downs = [change for change in self.stage.changes if change.kind is Kind.LINK_DOWN]
        self.assertEqual([(change.peer, change.reason) for change in downs], [(self.puppet.peer, "closed")])

    def test_closed_links_leave_no_timers(self) -> None:
        before = len(self.stage.core.turn.timers)
        for number in range(1, 6):
            self.stage.connect(Puppet(number)).close()
            line = self.stage.connect(Puppet(number))
            line.send(line.hello())
            line.close()
            self.stage.meet(Puppet(number), baseline=False).close()
            self.stage.meet(Puppet(number), baseline=False).send_lines(b"junk")
        self.stage.pass_time(LAN.linger + 1)
        self.assertEqual(self.stage.core.links.by_id, {})
        self.assertLessEqual(len(self.stage.core.turn.timers), before)

    def test_address_that_leads_to_self_is_not_redialled(self) -> None:
        address = ("192.0.2.1", 5050)
        stage = Stage(joined=False)
        stage.perform(stage.core.join([address, ("192.0.2.2", 5050)], stage.now))
        stage.pass_time(0.1)
        for _ in range(2):
            for dial in stage.take_dials():
                if (dial.host, dial.port) == address:
                    stage.connect(Puppet(0x80), dial).send(wire.Bye("own-address"))
                else:
                    stage.fail(dial)
            stage.pass_time(0.1)
        dialled = []
        for _ in range(60):
            stage.pass_time(1)
            for dial in stage.take_dials():
                dialled.append((dial.host, dial.port))
                stage.fail(dial)
        self.assertIn(("192.0.2.2", 5050), dialled)
        self.assertNotIn(address, dialled)


class DeterminismTests(SynchronousTestCase):
    """The core's behaviour is a function of its inputs."""

    def test_same_seed_and_inputs_produce_the_same_actions(self) -> None:
        runs = []
        for _ in range(2):
            core = PeerCore(
                config=LAN,
                network=NETWORK,
                signer=CheapSigner(OWN),
                verifier=CheapVerifier(),
                log=MemoryLog(LAN),
                rng=random.Random(5),
            )
            asked = [*core.start(("10.0.0.1", 5050), 1000.0), *core.join([("10.0.0.2", 5050)], 1000.0)]
            now = 1000.0
            while now < 1500.0:
                assert core.next_wake is not None
                now = max(now, core.next_wake)
                for action in core.wake(now):
                    asked.append(action)
                    if isinstance(action, Dial):
                        asked += core.dial_failed(action.dial, now)
                    self.assertNotIsInstance(action, WriteLines)
            runs.append(asked)
        self.assertEqual(runs[0], runs[1])
        self.assertGreater(len(runs[0]), 10)
