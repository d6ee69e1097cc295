"""Tests for validation before forwarding, and for bans on an origin's broadcasts."""

from __future__ import annotations

import attrs

from tests.core.broadcast.test_bundleforwarding import PushCase
from tests.core.puppet import NETWORK, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.sim.validatorhelpers import INVALID_TEXT, is_valid


class ValidationCase(PushCase):
    """We have a validator. Alice and Bob have none, and forward Carol's bundles."""

    def begin(self, config: Config) -> None:
        super().begin(config)
        self.stage.core.validation.check = is_valid

    def bundle(self, seq: int, text: str = "valid", origin: Puppet | None = None, time: float | None = None) -> bytes:
        """Return a bundle that the origin, by default Carol, signs at `time`, by default now."""
        origin, time = origin or self.carol, self.stage.now if time is None else time
        body = b'[{"id":"%b","time":%r,"values":["%b"]}]' % (b"0" * 64, time, text.encode())
        sig = origin.signer.sign(wire.bundle_bytes(NETWORK, *origin.stream, seq, body))
        return wire.bundle_line(*origin.stream, seq, sig, body)

    def requests(self, line: Line) -> list[int]:
        """Return the positions from which Carol's stream was requested on `line` since the last call."""
        grafts = [frame for frame in line.take_all() if isinstance(frame, wire.Graft)]
        return [seq for graft in grafts for origin, _, seq in graft.streams if origin == self.carol.peer]

    @property
    def gaps(self) -> list[tuple[int, int]]:
        return [(gap.first, gap.last) for gap in self.stage.gaps]


class RejectionTests(ValidationCase):
    """An invalid bundle arrives."""

    def test_invalid_bundle_is_not_delivered_stored_or_forwarded(self) -> None:
        self.to_alice.send_lines(self.bundle(1), self.bundle(2, INVALID_TEXT), self.bundle(3))
        self.assertEqual((self.stage.seqs(self.carol.stream), self.to_bob.take_seqs()), ([1], [1]))
        self.assertEqual((self.stage.log.last, self.stage.core.validation.rejected), (1, 1))

    def test_origin_is_banned_and_forwarder_is_not_penalised(self) -> None:
        self.to_alice.send_lines(self.bundle(1, INVALID_TEXT))
        self.assertEqual([(ban.subject, ban.reason) for ban in self.stage.bans], [(self.carol.peer, "invalid-message")])
        assert self.to_carol.ended is not None
        self.assertEqual((self.to_carol.ended.reason, self.to_alice.ended), (Reason.BANNED, None))
        self.assertEqual([*self.stage.core.penalties.penalised()], [])

    def test_forged_invalid_bundle_does_not_ban_its_alleged_origin(self) -> None:
        self.to_alice.send_lines(self.bundle(1).replace(b"valid", INVALID_TEXT.encode()))
        self.assertEqual((self.stage.bans, self.stage.core.validation.rejected), ([], 0))
        self.to_bob.send_lines(self.bundle(1))
        self.assertEqual(self.stage.seqs(self.carol.stream), [1])

    def test_buffered_invalid_bundle_is_rejected_after_its_predecessors_are_delivered(self) -> None:
        self.to_alice.send_lines(self.bundle(2, INVALID_TEXT), self.bundle(3))
        self.to_alice.send_lines(self.bundle(1))
        self.assertEqual((self.stage.seqs(self.carol.stream), len(self.stage.bans)), ([1], 1))
        self.assertEqual((self.stage.core.eager_push.reorder_buffer.count, self.stage.core.catchup.wants), (0, {}))

    def test_requested_stream_is_not_requested_again_and_breaks_no_promise(self) -> None:
        self.to_bob.send(wire.Frontier([(*self.carol.stream, 3)]))
        self.stage.pass_time(1.6)
        self.assertEqual(self.requests(self.to_bob), [1])
        self.to_alice.send_lines(self.bundle(1, INVALID_TEXT))
        for position in range(4, 50):
            self.to_bob.send(wire.Frontier([(*self.carol.stream, position)]))
            self.stage.pass_time(3)
        self.assertEqual((self.requests(self.to_bob), self.stage.counts["broken_promises"]), ([], 0))

    def test_bundles_of_banned_origin_cost_no_signature_check(self) -> None:
        self.to_alice.send_lines(*(self.bundle(seq, INVALID_TEXT) for seq in range(1, 100)))
        self.assertEqual(self.checks, 1)

    def test_banned_peer_cannot_become_a_neighbour_on_a_probe_link(self) -> None:
        self.to_alice.send_lines(self.bundle(1, INVALID_TEXT))
        [dial] = [dial for dial in self.stage.take_dials() if (dial.host, dial.port) == self.carol.address]
        probe = self.stage.connect(self.carol, dial)
        probe.shake_hands()
        self.assertFalse(probe.become_neighbour(urgent=True))

    def test_many_offenders_keep_memory_and_ban_list_writes_bounded(self) -> None:
        self.begin(attrs.evolve(LAN, bans_max=10))
        for number in range(0x40, 0xF0):
            self.stage.core.origin_bans.on_invalid_message(Puppet(number).peer)
        self.stage.perform(self.stage.core.wake(self.stage.now))
        stored = [name for name in self.stage.log.load().values if name.startswith("banned ")]
        self.assertEqual((len(self.stage.core.origin_bans.ends), len(stored), len(self.stage.bans)), (10, 10, 100))


class ResumptionTests(ValidationCase):
    """Carol has sent three invalid bundles, and is banned."""

    config = attrs.evolve(LAN, ban_time=20.0)

    def setUp(self) -> None:
        super().setUp()
        self.backlog = [self.bundle(seq, INVALID_TEXT) for seq in (1, 2, 3)]
        self.to_alice.send_lines(*self.backlog)

    def test_backlog_becomes_one_gap_and_causes_no_second_ban(self) -> None:
        self.stage.pass_time(21)
        self.to_alice.send_lines(self.bundle(4))
        self.stage.pass_time(1.6)
        self.assertEqual(self.requests(self.to_alice), [1])
        self.to_alice.send_lines(*self.backlog)
        self.assertEqual((self.gaps, self.stage.seqs(self.carol.stream), len(self.stage.bans)), ([(1, 3)], [4], 1))
        self.assertLess(self.stage.gaps[0].number, self.stage.received[0].number)
        self.assertEqual(self.to_bob.take_seqs(), [4])

    def test_new_invalid_bundle_causes_a_ban_of_twice_the_duration(self) -> None:
        self.stage.pass_time(21)
        self.to_alice.send_lines(*self.backlog, self.bundle(4, INVALID_TEXT))
        self.assertEqual((self.gaps, self.stage.bans[-1].until), ([(1, 3)], self.stage.now + 40))

    def test_backdating_avoids_the_next_ban_only_for_a_limited_time(self) -> None:
        self.stage.pass_time(21)
        self.to_alice.send_lines(*self.backlog)
        self.stage.pass_time(21)
        self.to_alice.send_lines(self.bundle(4, INVALID_TEXT, time=1.0))
        self.assertEqual(len(self.stage.bans), 2)

    def test_lifted_ban_resumes_the_stream_at_once(self) -> None:
        self.stage.pass_time(1)
        self.stage.perform(self.stage.core.set_bans({}, self.stage.now))
        self.to_alice.send_lines(*self.backlog, self.bundle(4))
        self.assertEqual((self.gaps, self.stage.seqs(self.carol.stream)), ([(1, 3)], [4]))

    def test_restart_keeps_the_ban_and_later_skips_the_backlog(self) -> None:
        self.stage = Stage(self.config, log=self.stage.log, now=self.stage.now + 1)
        self.stage.core.validation.check = is_valid
        line = self.stage.befriend(self.alice)
        line.send_lines(*self.backlog)
        self.assertEqual((self.gaps, self.stage.core.penalties.is_banned(self.carol.peer)), ([], True))
        self.stage.pass_time(21)
        line.send_lines(*self.backlog, self.bundle(4))
        self.assertEqual((self.gaps, self.stage.seqs(self.carol.stream), self.stage.bans), ([(1, 3)], [4], []))
