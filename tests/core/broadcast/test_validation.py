"""Tests for validation before forwarding, and for bans on an origin's broadcasts."""

import attrs

from tests.core.broadcast.test_forwarding import PushCase
from tests.core.puppet import NETWORK, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.broadcast.validation import BACKLOG_INVALID_MAX, INVALID_MESSAGE
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.sim.validator_helpers import INVALID_TEXT, is_valid


def notice(seconds: int) -> wire.BanNotice:
    return wire.BanNotice(wire.BanTerms(INVALID_MESSAGE, seconds))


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

    def set_bans(self, bans: dict[str, float], reason: str = INVALID_MESSAGE) -> None:
        """Apply a ban list, as the shell does."""
        self.stage.perform(self.stage.core.set_bans(bans, self.stage.now, dict.fromkeys(bans, reason)))

    def restart(self) -> None:
        """Restart from the log, with Alice as the only neighbour."""
        self.stage = Stage(self.config, log=self.stage.log, now=self.stage.now + 1)
        self.stage.core.validation.check = is_valid
        self.to_alice = self.stage.befriend(self.alice)

    def announce(self, position: int) -> None:
        """Let Alice announce her position in Carol's stream."""
        self.to_alice.send(wire.Frontier([(*self.carol.stream, position)]))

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
        self.assertEqual((self.to_carol.ended, self.to_alice.ended), (None, None))
        self.assertEqual([*self.stage.core.penalties.penalised()], [])

    def test_banned_origin_still_forwards_and_receives_other_streams(self) -> None:
        self.to_carol.send_lines(self.bundle(1, INVALID_TEXT), self.bundle(1, origin=self.bob))
        self.to_bob.send_lines(self.bundle(2, origin=self.bob))
        self.assertEqual((self.stage.seqs(self.bob.stream), self.to_carol.take_seqs()), ([1, 2], [2]))

    def test_origin_is_notified_of_the_ban_on_each_link_and_of_its_lifting(self) -> None:
        self.to_alice.send_lines(self.bundle(1, INVALID_TEXT))
        self.assertEqual(self.to_carol.take_kind(wire.BanNotice), [notice(600)])
        self.to_carol.close()
        self.stage.pass_time(1)
        line = self.stage.connect(self.carol)
        line.shake_hands()
        self.set_bans({})
        self.assertEqual(line.take_kind(wire.BanNotice), [notice(599), notice(0)])

    def test_ban_for_protocol_violations_stays_after_an_invalid_message(self) -> None:
        self.set_bans({self.carol.peer: self.stage.now + 900}, "flooding")
        self.to_alice.send_lines(self.bundle(1, INVALID_TEXT))
        self.assertEqual((self.stage.bans, self.stage.core.penalties.is_banned(self.carol.peer)), ([], True))
        self.assertEqual(self.stage.core.origin_bans.banned(), [self.carol.peer])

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

    def test_explicitly_banned_peer_cannot_become_a_neighbour_on_a_probe_link(self) -> None:
        self.stage.perform(self.stage.core.ban(self.carol.peer, "spam", 60.0, self.stage.now))
        self.assertEqual(self.to_carol.take_kind(wire.Bye), [wire.Bye("banned", ban=wire.BanTerms("spam", 60))])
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
        self.assertEqual((len(self.stage.core.origin_bans.by_origin), len(stored), len(self.stage.bans)), (10, 10, 100))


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

    def test_valid_bundles_of_the_backlog_are_delivered_whatever_their_dates(self) -> None:
        dates = 1.0, self.stage.now + 3_600
        backlog = [self.bundle(seq, "valid" if seq % 3 else INVALID_TEXT, time=dates[seq % 2]) for seq in range(4, 11)]
        self.to_alice.send_lines(*backlog)
        self.stage.pass_time(21)
        self.to_alice.send_lines(*self.backlog, *backlog)
        self.assertEqual((self.gaps, len(self.stage.bans)), ([(1, 3), (6, 6), (9, 9)], 1))
        self.assertEqual(self.stage.seqs(self.carol.stream), [4, 5, 7, 8, 10])

    def test_corrected_validator_loses_nothing(self) -> None:
        self.stage.core.validation.check = lambda bundle: True
        self.set_bans({})
        self.to_alice.send_lines(*self.backlog)
        self.assertEqual((self.gaps, self.stage.seqs(self.carol.stream)), ([], [1, 2, 3]))

    def test_invented_position_avoids_the_next_ban_only_for_a_limited_time(self) -> None:
        self.announce(10**9)
        self.stage.pass_time(21)
        self.to_alice.send_lines(*self.backlog, self.bundle(4, INVALID_TEXT))
        self.assertEqual(len(self.stage.bans), 1)
        self.stage.pass_time(21)
        self.to_alice.send_lines(self.bundle(5, INVALID_TEXT, time=1.0))
        self.assertEqual(len(self.stage.bans), 2)

    def test_too_many_invalid_bundles_in_the_backlog_cause_another_ban(self) -> None:
        self.stage.core.origin_bans.by_origin[self.carol.peer].invalid = BACKLOG_INVALID_MAX - 2
        self.stage.pass_time(21)
        self.to_alice.send_lines(*self.backlog)
        self.assertEqual((self.gaps, len(self.stage.bans)), ([(1, 2)], 2))

    def test_lifted_ban_resumes_the_stream_at_once_and_does_not_extend_the_next_ban(self) -> None:
        self.stage.pass_time(1)
        self.set_bans({})
        self.to_alice.send_lines(*self.backlog, self.bundle(4), self.bundle(5, INVALID_TEXT))
        self.assertEqual((self.gaps, self.stage.seqs(self.carol.stream)), ([(1, 3)], [4]))
        self.assertEqual(self.stage.bans[-1].until, self.stage.now + 20)

    def test_restart_keeps_the_ban_and_later_validates_the_backlog(self) -> None:
        self.set_bans({self.carol.peer: self.stage.now + 20})
        self.restart()
        self.to_alice.send_lines(*self.backlog)
        self.assertEqual((self.gaps, self.stage.core.penalties.is_banned(self.carol.peer)), ([], False))
        self.stage.pass_time(21)
        self.restart()
        self.announce(5)
        self.to_alice.send_lines(*self.backlog, self.bundle(4))
        self.assertEqual((self.gaps, self.stage.seqs(self.carol.stream), self.stage.bans), ([(1, 3)], [4], []))

    def test_explicit_ban_skips_valid_bundles_even_with_the_reason_of_a_validator(self) -> None:
        during = self.bundle(4)
        self.stage.perform(self.stage.core.ban(self.carol.peer, INVALID_MESSAGE, 20.0, self.stage.now))
        self.set_bans({self.carol.peer: self.stage.now + 20})
        self.assertTrue(self.stage.core.penalties.is_banned(self.carol.peer))
        self.stage.pass_time(21)
        self.to_alice.send_lines(*self.backlog, during, self.bundle(5))
        self.assertEqual((self.gaps, self.stage.seqs(self.carol.stream)), ([(1, 4)], [5]))


class StoredBanTests(ValidationCase):
    """The log and the ban list disagree, or were written by release 1.2.0."""

    def resume_after_old_ban(self, reason: str) -> tuple[bool, list[int]]:
        """Return whether Carol's links are banned, and which of her bundles from before the ban's end are delivered."""
        end, during = self.stage.now + 20, self.bundle(1)
        self.stage.log.keep(f"banned {self.carol.peer}", int(end * 1000))
        self.stage.log.commit()
        self.restart()
        self.set_bans({self.carol.peer: end}, reason)
        self.to_alice.send_lines(during)
        self.assertEqual(self.stage.received, [])
        is_refused = self.stage.core.penalties.is_banned(self.carol.peer)
        self.stage.pass_time(21)
        self.to_alice.send_lines(during)
        return is_refused, self.stage.seqs(self.carol.stream)

    def test_old_ban_of_a_validator_has_its_backlog_validated(self) -> None:
        self.assertEqual(self.resume_after_old_ban(INVALID_MESSAGE), (False, [1]))

    def test_old_explicit_ban_keeps_its_meaning(self) -> None:
        self.assertEqual(self.resume_after_old_ban("application"), (True, []))

    def test_listed_ban_of_a_validator_applies_if_the_log_lacks_it(self) -> None:
        self.set_bans({self.carol.peer: self.stage.now + 20})
        self.to_carol.send_lines(self.bundle(1))
        self.assertEqual((self.stage.received, self.to_carol.ended), ([], None))


class NoticeTests(ValidationCase):
    """Other peers have banned us."""

    def current(self) -> list[tuple[str, str, float | None, bool]]:
        return [attrs.astuple(each) for each in self.stage.core.ban_notices.current()]

    def test_notice_lasts_until_the_ban_ends_or_is_lifted(self) -> None:
        until = self.stage.now + 5
        self.to_alice.send(notice(5))
        self.to_bob.send(notice(600), notice(0))
        self.assertEqual(self.current(), [(self.alice.peer, INVALID_MESSAGE, until, False)])
        self.stage.pass_time(7)
        self.assertEqual(self.current(), [])

    def test_closed_link_gives_the_terms_if_the_peer_sends_them(self) -> None:
        self.to_alice.send(wire.Bye("banned", ban=wire.BanTerms("spam", 5)))
        self.to_bob.send(wire.Bye("banned"))
        expected = [(self.alice.peer, "spam", self.stage.now + 5, True), (self.bob.peer, "", None, True)]
        self.assertEqual(self.current(), expected)
