"""Tests for failure detection: a failure needs a suspicion and a witness, and a leaving peer is never suspected."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.natpuppet import NATPuppet, befriend
from tests.core.puppet import OWN, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Dial, Kind, Reason
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.links.link_state import LinkPurpose
from twisted_p2p.core.overlay.failure_detector import _HARMLESS_ENDS

CONFIG = attrs.evolve(LAN, active_target=0, fanout_burst=0)
"""The view is never refilled, and needs no spare links for routes, so every dial is a probe."""
PERIOD = LAN.probe_interval * 1.2 + 0.01
TIMEOUT = LAN.suspicion_timeout + 0.01
ALICE, BOB, CAROL, DAVE = Puppet(0x10), Puppet(0x20), Puppet(0x30), Puppet(0x40)


class DetectionCase(SynchronousTestCase):
    """Shared helpers for the failure detection tests."""

    def begin(self, *neighbours: Puppet, known: tuple[Puppet, ...] = (), config: Config = CONFIG) -> None:
        """Create a peer with `neighbours`, which also has the records of `known`."""
        self.stage = Stage(config)
        self.lines = [self.stage.befriend(puppet) for puppet in neighbours]
        source = self.lines[0] if self.lines else self.stage.meet(DAVE, baseline=False)
        source.send(*(wire.JoinedInNetwork(puppet.record()) for puppet in known))
        if not self.lines:
            source.close()
        for line in self.lines:
            line.take_all()

    @property
    def failed(self) -> list[str]:
        """The peers that have been declared failed."""
        return [peer for _, peer in self.stage.changes_of(Kind.FAILED)]

    @property
    def suspected(self) -> list[str]:
        """The peers that are under suspicion."""
        return list(self.stage.core.detection.suspicions)

    def probe(self, puppet: Puppet) -> Dial:
        """Wait until `puppet` is dialled, failing all other dials."""
        for _ in range(3000):
            for dial in self.stage.take_dials():
                if (dial.host, dial.port) == puppet.address:
                    return dial
                self.stage.fail(dial)
            self.stage.pass_time(0.1)
        self.fail(f"{puppet.peer[:4]} was not dialled")

    def fail_dials(self, seconds: float) -> int:
        """Fail every dial for `seconds`, and return the number of dials."""
        count = 0
        for _ in range(round(seconds * 10)):
            for dial in self.stage.take_dials():
                self.stage.fail(dial)
                count += 1
            self.stage.pass_time(0.1)
        return count

    def fail_searches(self) -> None:
        """Let the neighbours report that they have no path to a suspect, first nearby and then anywhere."""
        for line in self.lines * 2:
            line.fail_searches()

    def asked(self, line: Line) -> list[str]:
        """Return the suspects that a witness was asked about."""
        return [frame.peer for frame in line.take_all() if isinstance(frame, wire.Suspect)]


class ProbeTests(DetectionCase):
    """Which peers are probed, and how often."""

    def test_non_neighbour_is_probed_repeatedly(self) -> None:
        self.begin(ALICE, known=(CAROL,))
        for _ in range(5):
            line = self.stage.connect(CAROL, self.probe(CAROL))
            line.shake_hands()
            line.close()

    def test_peer_at_a_discovered_address_is_asked_to_be_a_neighbour_only_for_meet_all(self) -> None:
        for method, expected in ("meet_discovered", []), ("meet_all", [False]):
            self.begin(ALICE, known=(CAROL,), config=attrs.evolve(LAN, refill_interval=1000))
            self.stage.take_dials()
            self.stage.perform(getattr(self.stage.core, method)([("10.7.7.7", 5050)], self.stage.now))
            line = self.stage.connect(CAROL, *self.stage.take_dials())
            line.shake_hands()
            self.assertEqual([each.urgent for each in line.take_kind(wire.NodeConnAddr)], expected)

    def test_routine_probe_asks_for_no_link_even_after_meet_all(self) -> None:
        self.begin(ALICE, known=(CAROL,), config=attrs.evolve(LAN, refill_interval=1000))
        self.stage.perform(self.stage.core.meet_all([], self.stage.now))
        line = self.stage.connect(CAROL, self.probe(CAROL))
        line.shake_hands()
        self.assertEqual(line.take_kind(wire.NodeConnAddr), [])

    def probes(self, seconds: float) -> int:
        """Let Carol accept every dial for `seconds`, and return the number of dials."""
        count = 0
        for _ in range(round(seconds * 10)):
            for dial in self.stage.take_dials():
                count += 1
                line = self.stage.connect(CAROL, dial)
                line.shake_hands()
                line.close()
            self.stage.pass_time(0.1)
        return count

    def test_probe_rate_rises_after_suspicion(self) -> None:
        """Other peers may have failed at the same time."""
        self.begin(ALICE, known=(CAROL,))
        calm = self.probes(600)
        self.assertTrue(10 < calm < 60, calm)
        most = 0
        for _ in range(10):
            self.stage.fail(self.probe(CAROL))
            most += self.probes(60)
        self.assertGreater(most, 3 * calm)

    def test_suspicions_leave_the_probe_rate_low_for_a_minute_after_a_late_probe(self) -> None:
        """More probes would prolong an overload."""
        self.begin(ALICE, known=(CAROL,))
        detection, dial = self.stage.core.detection, self.probe(CAROL)
        self.stage.pass_time(1.5 * CONFIG.probe_timeout)
        self.stage.connect(CAROL, dial).shake_hands()
        for seconds, is_calm in (50, True), (15, False):
            self.probes(seconds)
            detection._suspect(CAROL.peer)
            self.assertEqual(detection._is_calm, is_calm)

    def test_probes_are_frequent_during_a_suspicion_and_for_a_minute_after_its_failure(self) -> None:
        self.begin(ALICE, known=(CAROL,))
        detection = self.stage.core.detection
        self.stage.fail(self.probe(CAROL))
        self.assertLess(detection._next_probe.when, self.stage.now + 2 * CONFIG.probe_interval)
        self.lines[0].send(wire.Verdict(CAROL.peer, CAROL.record().incarnation, False))
        self.fail_dials(55)
        self.assertEqual((self.failed, detection._is_calm), ([CAROL.peer], False))
        self.fail_dials(15)
        self.assertTrue(detection._is_calm)

    def test_failure_brings_the_next_probe_forward(self) -> None:
        self.begin(ALICE, known=(CAROL,))
        detection = self.stage.core.detection
        detection.raise_probe_rate()
        self.assertLess(detection._next_probe.when, self.stage.now + 2 * CONFIG.probe_interval)

    def test_only_a_timely_probe_improves_the_local_health(self) -> None:
        for delay, score in (0.5, 0), (1.5, 1):
            self.begin(ALICE, known=(CAROL,))
            dial = self.probe(CAROL)
            self.stage.pass_time(delay * CONFIG.probe_timeout)
            self.stage.core.turn.health.score = 1
            self.stage.connect(CAROL, dial).shake_hands()
            self.assertEqual(self.stage.core.turn.health.score, score)

    def test_neighbours_are_not_probed(self) -> None:
        """Their links already monitor them."""
        self.begin(ALICE)
        self.stage.pass_time(10 * PERIOD)
        self.assertEqual(self.stage.take_dials(), [])

    def test_peer_being_dialled_is_not_probed_again(self) -> None:
        self.begin(ALICE, known=(CAROL,))
        self.stage.pass_time(100 * PERIOD)
        self.assertEqual(len(self.stage.take_dials()), 1)

    def test_every_peer_in_directory_is_eventually_probed(self) -> None:
        known = tuple(Puppet(number) for number in range(0x50, 0x58))
        self.begin(ALICE, known=known)
        dialled = set()
        for _ in range(100):
            self.stage.pass_time(PERIOD)
            for dial in self.stage.take_dials():
                dialled.add(dial.host)
                line = self.stage.connect(next(p for p in known if p.address[0] == dial.host), dial)
                line.shake_hands()
                line.close()
        self.assertEqual(dialled, {puppet.address[0] for puppet in known})

    def test_departed_peer_is_probed_and_rejoins_if_it_responds(self) -> None:
        self.begin(ALICE, BOB, known=(CAROL,))
        self.lines[0].send(wire.FailedInNetwork(BOB.claim(CAROL.peer)))
        self.assertEqual(self.failed, [CAROL.peer])
        line = self.stage.connect(CAROL, self.probe(CAROL))
        line.shake_hands(life=2)
        self.assertEqual(self.stage.changes_of(Kind.JOINED)[-1], (Kind.JOINED, CAROL.peer))

    def test_vacant_genesis_address_is_probed_periodically(self) -> None:
        """This lets the two sides of a partition find each other."""
        self.begin(ALICE)
        self.stage.perform(self.stage.core.join([("10.7.7.7", 5050), ALICE.address], self.stage.now))
        first = self.stage.take_dials()
        self.stage.pass_time(LAN.departed_probe_interval * 1.3)
        again = self.stage.take_dials()
        self.assertEqual({(dial.host, dial.port) for dial in (*first, *again)}, {("10.7.7.7", 5050)})
        self.assertTrue(first and again)

    def test_failed_peer_that_answers_a_probe_is_asked_urgently_to_become_a_neighbour(self) -> None:
        """It may be on the other side of a partition."""
        self.begin(ALICE, BOB, known=(CAROL,))
        self.lines[0].send(wire.FailedInNetwork(BOB.claim(CAROL.peer)))
        line = self.stage.connect(CAROL, self.probe(CAROL))
        line.shake_hands()
        self.assertEqual(line.take_kind(wire.NodeConnAddr), [wire.NodeConnAddr(urgent=True)])

    def test_refuted_claim_lengthens_the_timeouts_although_a_neighbour_responds(self) -> None:
        self.begin(ALICE)
        self.lines[0].send(wire.FailedInNetwork(ALICE.claim(OWN, life=0)))
        factors = set()
        for _ in range(round(6 * PERIOD)):
            self.stage.pass_time(1)
            factors.add(self.stage.core.turn.health.factor)
        self.assertEqual(factors, {1, 2})


class SuspicionTests(DetectionCase):
    """When a suspect is declared failed, and when it is not."""

    def setUp(self) -> None:
        """Make Alice and Bob neighbours, who can act as witnesses. Carol is only in the directory."""
        self.begin(ALICE, BOB, known=(CAROL,))

    def suspect(self) -> None:
        """Fail a probe of Carol."""
        self.stage.fail(self.probe(CAROL))

    def verdict(self, line: Line, reached: bool, puppet: Puppet = CAROL, life: int = 1) -> None:
        """Send a witness's verdict."""
        line.send(wire.Verdict(puppet.peer, puppet.record(life).incarnation, reached))

    def test_failed_probe_asks_witnesses_without_declaring_failure(self) -> None:
        self.suspect()
        self.assertEqual([self.asked(line) for line in self.lines], [[CAROL.peer], [CAROL.peer]])
        self.assertEqual((self.suspected, self.failed), ([CAROL.peer], []))

    def test_confirmed_suspect_is_declared_failed_after_timeout_and_claim_is_flooded(self) -> None:
        self.suspect()
        self.verdict(self.lines[0], reached=False)
        self.stage.pass_time(LAN.suspicion_timeout - 0.3)
        self.assertEqual(self.failed, [])
        self.stage.pass_time(0.5)
        self.assertEqual(self.failed, [])
        self.fail_searches()
        self.assertEqual((self.failed, self.suspected), ([CAROL.peer], []))
        for line in self.lines:
            claims = [frame.claim for frame in line.take_all() if isinstance(frame, wire.FailedInNetwork)]
            self.assertEqual(
                [(claim.peer, claim.incarnation) for claim in claims], [(CAROL.peer, CAROL.record().incarnation)]
            )

    def test_repeated_confirmations_do_not_shorten_timeout(self) -> None:
        self.suspect()
        for _ in range(100):
            self.verdict(self.lines[0], reached=False)
        self.verdict(self.lines[1], reached=False)
        self.assertEqual([*self.stage.core.detection.suspicions[CAROL.peer].confirmations], [ALICE.peer, BOB.peer])
        self.stage.pass_time(LAN.suspicion_timeout - 0.3)
        self.assertEqual(self.failed, [])

    def test_overdue_probe_asks_witnesses_but_does_not_count_as_failed(self) -> None:
        dial = self.probe(CAROL)
        self.stage.pass_time(LAN.probe_timeout)
        self.assertEqual([self.asked(line) for line in self.lines], [[CAROL.peer], [CAROL.peer]])
        self.verdict(self.lines[0], reached=False)
        self.stage.pass_time(TIMEOUT)
        self.assertEqual((self.failed, self.suspected), ([], [CAROL.peer]))
        self.stage.connect(CAROL, dial).shake_hands()
        self.assertEqual(self.suspected, [])

    def test_timely_probe_raises_no_suspicion(self) -> None:
        line = self.stage.connect(CAROL, self.probe(CAROL))
        line.shake_hands()
        self.stage.pass_time(LAN.probe_timeout)
        self.assertEqual(self.stage.counts["suspicions"], 0)

    def test_timeout_of_a_finished_probe_does_not_apply_to_a_later_dial(self) -> None:
        self.stage.connect(CAROL, self.probe(CAROL)).shake_hands()
        self.stage.pass_time(LAN.probe_timeout / 2)
        self.stage.core.links.dial_peer(LinkPurpose.PROBE, CAROL.record())
        self.stage.pass_time(LAN.probe_timeout * 0.75)
        self.assertTrue(self.stage.core.links.dials.is_dialling(CAROL.record()))
        self.assertEqual(self.stage.counts["suspicions"], 0)

    def test_own_failed_dials_are_insufficient_while_witnesses_are_silent(self) -> None:
        self.suspect()
        self.assertGreater(self.fail_dials(120), 4)
        self.assertEqual((self.failed, self.suspected), ([], [CAROL.peer]))

    def test_witnesses_are_insufficient_while_own_dial_is_pending(self) -> None:
        self.begin(ALICE, BOB)
        self.lines[1].close()
        self.assertEqual(self.suspected, [BOB.peer])
        for _ in range(10):
            self.verdict(self.lines[0], reached=False, puppet=BOB)
            self.stage.pass_time(TIMEOUT)
        self.assertEqual(self.failed, [])

    def test_one_successful_witness_clears_suspect(self) -> None:
        self.suspect()
        self.verdict(self.lines[0], reached=False)
        self.verdict(self.lines[1], reached=True)
        self.assertEqual(self.suspected, [])
        self.stage.pass_time(TIMEOUT)
        self.assertEqual((self.failed, self.stage.counts["cleared"]), ([], 1))

    def test_suspect_that_connects_is_cleared(self) -> None:
        self.suspect()
        self.verdict(self.lines[0], reached=False)
        self.stage.meet(CAROL)
        self.assertEqual(self.suspected, [])
        self.stage.pass_time(TIMEOUT)
        self.assertEqual(self.failed, [])

    def test_suspicion_is_dropped_for_newer_incarnation(self) -> None:
        self.suspect()
        self.verdict(self.lines[0], reached=False)
        self.lines[0].send(wire.JoinedInNetwork(CAROL.record(2)))
        self.stage.pass_time(TIMEOUT)
        self.assertEqual((self.failed, self.suspected), ([], []))

    def test_verdict_on_other_incarnation_is_ignored(self) -> None:
        self.suspect()
        self.verdict(self.lines[0], reached=False, life=2)
        self.verdict(self.lines[1], reached=True, life=5)
        self.stage.pass_time(TIMEOUT)
        self.assertEqual((self.failed, self.suspected), ([], [CAROL.peer]))

    def test_verdict_on_unsuspected_peer_is_ignored(self) -> None:
        self.verdict(self.lines[0], reached=False)
        self.verdict(self.lines[1], reached=False)
        self.stage.pass_time(1)
        self.assertEqual((self.failed, self.suspected), ([], []))

    def test_verdict_from_unasked_peer_is_ignored(self) -> None:
        self.suspect()
        line = self.stage.meet(DAVE)
        self.verdict(line, reached=True)
        self.assertEqual(self.suspected, [CAROL.peer])
        self.verdict(line, reached=False)
        self.stage.pass_time(TIMEOUT)
        self.assertEqual(self.failed, [])

    def test_different_peer_at_probed_address_raises_suspicion(self) -> None:
        line = self.stage.connect(DAVE, self.probe(CAROL))
        line.shake_hands()
        self.assertEqual(self.suspected, [CAROL.peer])

    def add_earlier_runs(self, *numbers: int) -> list[Puppet]:
        """Add peers that ran at Carol's address before her and are still listed as alive."""
        earlier_runs = [Puppet(number) for number in numbers]
        self.lines[0].send(*(wire.JoinedInNetwork(life.record(address=CAROL.address)) for life in earlier_runs))
        return earlier_runs

    def test_failed_dial_suspects_all_peers_listed_at_address(self) -> None:
        earlier_runs = self.add_earlier_runs(0x50, 0x51)
        self.stage.fail(self.probe(CAROL))
        self.assertEqual({*self.suspected}, {CAROL.peer, *(life.peer for life in earlier_runs)})

    def test_responding_peer_makes_others_at_its_address_suspects(self) -> None:
        self.begin(ALICE)
        earlier_runs = self.add_earlier_runs(0x50, 0x51)
        line = self.stage.connect(CAROL, self.probe(CAROL))
        line.shake_hands()
        self.assertEqual({*self.suspected}, {life.peer for life in earlier_runs})

    def test_two_failed_dials_are_needed_without_witnesses(self) -> None:
        self.begin(known=(CAROL,))
        self.stage.fail(self.probe(CAROL))
        self.stage.pass_time(TIMEOUT)
        self.assertEqual(self.failed, [])
        self.stage.fail(self.probe(CAROL))
        self.stage.pass_time(TIMEOUT)
        self.assertEqual(self.failed, [CAROL.peer])

    def test_deadline_that_passed_during_local_stall_declares_no_failure(self) -> None:
        self.suspect()
        self.verdict(self.lines[0], reached=False)
        self.stage.stall(60)
        self.stage.perform(self.stage.core.wake(self.stage.now))
        self.assertEqual(self.failed, [])


class BrokenLinkTests(DetectionCase):
    """Whether a neighbour is suspected depends on how its link ends."""

    def test_abrupt_close_raises_suspicion_and_immediate_probe(self) -> None:
        self.begin(ALICE, BOB)
        self.lines[1].close()
        self.assertEqual((self.suspected, self.asked(self.lines[0])), ([BOB.peer], [BOB.peer]))
        self.assertEqual([(dial.host, dial.port) for dial in self.stage.take_dials()], [BOB.address])

    def test_silent_neighbour_is_declared_failed_within_thirty_seconds(self) -> None:
        self.begin(ALICE, BOB)
        self.lines[1].answers = False
        for _ in range(300):
            for dial in self.stage.take_dials():
                self.stage.fail(dial)
            for peer in self.asked(self.lines[0]):
                self.lines[0].send(wire.Verdict(peer, BOB.record().incarnation, reached=False))
            self.stage.pass_time(0.1)
        self.assertEqual(self.failed, [BOB.peer])

    def suspected_after(self, line: Line, puppet: Puppet) -> float:
        """Make a neighbour fall silent, and return the seconds until it is suspected."""
        line.answers, began = False, self.stage.now
        while puppet.peer not in self.suspected:
            self.stage.pass_time(0.1)
            self.assertLess(self.stage.now, began + TIMEOUT * 10)
        return self.stage.now - began

    def test_overdue_ping_asks_witnesses_and_probes_before_link_closes(self) -> None:
        self.begin(ALICE, BOB)
        self.assertLess(self.suspected_after(self.lines[1], BOB), LAN.ping_timeout)
        self.assertIsNone(self.lines[1].ended)
        self.assertEqual(self.asked(self.lines[0]), [BOB.peer])
        self.assertEqual([(dial.host, dial.port) for dial in self.stage.take_dials()], [BOB.address])

    def test_late_pong_clears_neighbour_that_cannot_be_dialled(self) -> None:
        self.begin(ALICE, BOB)
        self.suspected_after(self.lines[1], BOB)
        for dial in self.stage.take_dials():
            self.stage.fail(dial)
        self.lines[0].send(wire.Verdict(BOB.peer, BOB.record().incarnation, reached=False))
        pings = [frame.n for frame in self.lines[1].take_all() if isinstance(frame, wire.Ping)]
        self.lines[1].answers = True
        self.lines[1].send(wire.Pong(max(pings)))
        self.assertEqual(self.suspected, [])
        self.stage.pass_time(TIMEOUT)
        self.assertEqual((self.failed, self.lines[1].ended), ([], None))

    def test_neighbour_gets_full_ping_timeout_without_witnesses(self) -> None:
        self.begin(ALICE)
        self.assertGreaterEqual(self.suspected_after(self.lines[0], ALICE), LAN.ping_timeout)

    def test_neighbour_that_sends_other_frames_is_not_suspected(self) -> None:
        self.begin(ALICE, BOB)
        self.lines[1].answers = False
        for n in range(round(LAN.ping_timeout * 10)):
            self.lines[1].send(wire.Ping(n))
            self.stage.pass_time(0.1)
        self.assertEqual((self.suspected, self.lines[1].ended), ([], None))

    def test_ping_overdue_because_of_local_stall_raises_no_suspicion(self) -> None:
        self.begin(ALICE, BOB)
        for line in self.lines:
            line.answers = False
        while not any(isinstance(frame, wire.Ping) for frame in self.lines[1].take_all()):
            self.stage.pass_time(0.1)
        self.stage.stall(LAN.ping_interval + LAN.stall + 0.1)
        self.stage.perform(self.stage.core.wake(self.stage.now))
        self.assertEqual(self.suspected, [])

    def test_only_harmless_bye_reasons_avoid_suspicion(self) -> None:
        for reason in Reason:
            self.begin(ALICE, BOB)
            self.lines[1].send(wire.Bye(reason.value))
            self.assertEqual(self.suspected, [] if reason in _HARMLESS_ENDS else [BOB.peer], reason)

    def test_orderly_closes_are_harmless_and_faults_are_not(self) -> None:
        self.assertLessEqual({Reason.LEAVING, Reason.DISPLACED, Reason.REPLACED, Reason.DONE}, {*_HARMLESS_ENDS})
        for reason in (Reason.CLOSED, Reason.PING_TIMEOUT, Reason.STUCK, Reason.UNREACHABLE, Reason.BAD_FRAME):
            self.assertNotIn(reason, _HARMLESS_ENDS)

    def test_leaving_neighbour_is_reported_as_left_and_never_suspected(self) -> None:
        self.begin(ALICE, BOB)
        self.lines[1].send(wire.Disconnect(BOB.record(2, "left")), wire.Bye("leaving"))
        self.lines[1].close()
        self.fail_dials(60)
        self.assertEqual((self.failed, self.asked(self.lines[0]), self.stage.counts["suspicions"]), ([], [], 0))
        self.assertEqual(self.stage.changes_of(Kind.LEFT), [(Kind.LEFT, BOB.peer)])

    def test_abrupt_close_after_leave_record_raises_no_suspicion(self) -> None:
        self.begin(ALICE, BOB)
        self.lines[1].send(wire.Disconnect(BOB.record(2, "left")))
        self.lines[1].close()
        self.fail_dials(60)
        self.assertEqual((self.failed, self.stage.counts["suspicions"]), ([], 0))

    def test_leaving_during_handshake_raises_no_suspicion(self) -> None:
        self.begin(ALICE, known=(CAROL,))
        line = self.stage.connect(CAROL, self.probe(CAROL))
        line.send(wire.Bye("leaving"))
        line.close()
        self.assertEqual((self.stage.counts["suspicions"], self.asked(self.lines[0])), (0, []))

    def test_peer_that_has_left_is_not_probed_when_its_link_breaks(self) -> None:
        self.begin(ALICE, BOB)
        self.lines[1].send(wire.Disconnect(BOB.record(2, "left")))
        self.lines[1].close()
        self.assertEqual(self.stage.take_dials(), [])

    def test_suspected_neighbour_is_not_asked_to_be_a_witness(self) -> None:
        self.begin(ALICE, BOB, DAVE)
        alice, bob, dave = self.lines
        self.suspected_after(bob, BOB)
        dave.close()
        self.assertEqual((self.asked(alice), self.asked(bob)), ([BOB.peer, DAVE.peer], []))

    def test_overdue_ping_on_a_request_link_raises_no_suspicion(self) -> None:
        self.begin(ALICE, config=attrs.evolve(CONFIG, probe_interval=1e6))
        line = self.stage.meet(CAROL)
        line.answers = False
        line.send(wire.Ask(1, wire.msgspec.Raw(b"1")))
        self.stage.pass_time(LAN.ping_timeout)
        self.assertTrue(line.take_kind(wire.Ping))
        self.assertEqual(self.suspected, [])

    def test_peer_behind_nat_is_declared_failed_only_once_its_other_relay_confirms_it(self) -> None:
        self.begin(ALICE)
        client = NATPuppet(0x50, OWN, ALICE.peer)
        befriend(self.stage, client, client.router).close()
        self.stage.pass_time(3 * TIMEOUT)
        self.assertEqual(self.failed, [])
        self.lines[0].send(wire.Verdict(client.peer, client.record().incarnation, reached=False))
        self.stage.pass_time(TIMEOUT)
        self.assertEqual(self.failed, [client.peer])

    def test_silent_spare_link_does_not_lengthen_the_timeouts_while_another_neighbour_responds(self) -> None:
        for is_spare, factor in (True, 1), (False, 2):
            self.begin(ALICE, config=attrs.evolve(CONFIG, probe_interval=1e6, refill_interval=1e6))
            line = self.stage.meet(BOB)
            line.send(wire.NodeConnAddr(False, is_spare))
            line.answers = False
            self.stage.pass_time(3 * LAN.ping_timeout)
            self.assertEqual((line.ended.reason, self.stage.core.turn.health.factor), (Reason.PING_TIMEOUT, factor))


class WitnessCase(DetectionCase):
    """The set-up and helpers of the quick and the long `WitnessTests`."""

    def setUp(self) -> None:
        """Make Alice a neighbour, and add Carol to the directory."""
        self.begin(ALICE, known=(CAROL,))
        self.alice = self.lines[0]
        self.stage.take_dials()

    def ask(self, puppet: Puppet = CAROL) -> list[Dial]:
        """Let Alice ask about `puppet`, and return the resulting dials."""
        self.alice.send(wire.Suspect(puppet.peer, puppet.record().incarnation))
        return self.stage.take_dials()

    def verdicts(self, line: Line) -> list[bool]:
        """Return the verdicts on Carol that were sent on `line`."""
        frames = [frame for frame in line.take_all() if isinstance(frame, wire.Verdict)]
        self.assertTrue(all((f.peer, f.incarnation) == (CAROL.peer, CAROL.record().incarnation) for f in frames))
        return [frame.reached for frame in frames]

    def spam(self, seconds: float, *puppets: Puppet, answer: Puppet | None = None, rate: int = 10) -> int:
        """Let Alice ask about `puppets` repeatedly, and check that no verdict is positive.

        Args:
            answer: The peer that accepts the dials, if any.
            rate: Requests per second.

        Returns:
            The number of dials to the first puppet's address.
        """
        count = 0
        for _ in range(round(seconds * rate)):
            self.alice.send(*(wire.Suspect(puppet.peer, puppet.record().incarnation) for puppet in puppets))
            self.assertLessEqual({f.reached for f in self.alice.take() if isinstance(f, wire.Verdict)}, {False})
            for dial in self.stage.take_dials():
                count += (dial.host, dial.port) == puppets[0].address
                if answer is None:
                    self.stage.fail(dial)
                else:
                    self.stage.connect(answer, dial).shake_hands()
            self.stage.pass_time(1 / rate)
        return count

    def probe_again(self) -> Dial:
        """Wait for the next dial, for up to a minute."""
        for _ in range(600):
            dials = self.stage.take_dials()
            if dials:
                return dials[0]
            self.stage.pass_time(0.1)
        self.fail("Carol was not dialled")

    def silent_neighbour(self) -> Line:
        """Make Carol a neighbour that does not answer pings automatically."""
        line = self.stage.connect(CAROL, self.ask()[0])
        line.shake_hands()
        self.assertTrue(line.become_neighbour())
        self.alice.take()
        line.answers = False
        line.take_all()
        return line


class WitnessTests(WitnessCase):
    """A neighbour asks the local peer for an indirect probe."""

    def test_flood_of_requests_about_neighbour_does_not_flood_it_with_pings(self) -> None:
        carol = self.stage.befriend(CAROL)
        carol.take_all()
        for _ in range(3 * LAN.requests_burst):
            self.ask()
            self.stage.pass_time(0.01)
        self.assertLess(sum(isinstance(frame, wire.Ping) for frame in carol.take_all()), LAN.requests_burst / 10)
        self.assertIsNone(carol.ended)

    def test_witness_dials_immediately_and_reports_failure(self) -> None:
        [dial] = self.ask()
        self.assertEqual((dial.host, dial.port), CAROL.address)
        self.assertEqual(self.verdicts(self.alice), [])
        self.stage.fail(dial)
        self.assertEqual(self.verdicts(self.alice), [False])

    def test_success_is_reported_only_after_handshake(self) -> None:
        line = self.stage.connect(CAROL, self.ask()[0])
        self.assertEqual(self.verdicts(self.alice), [])
        line.shake_hands()
        self.assertEqual(self.verdicts(self.alice), [True])

    def test_different_peer_at_address_is_reported_as_failure(self) -> None:
        self.stage.connect(DAVE, self.ask()[0]).shake_hands()
        self.assertEqual(self.verdicts(self.alice), [False])

    def test_handshake_timeout_is_reported_as_failure(self) -> None:
        """A stopped process accepts connections but sends nothing."""
        self.stage.connect(CAROL, self.ask()[0])
        self.stage.pass_time(LAN.handshake_timeout + 0.01)
        self.assertEqual(self.verdicts(self.alice), [False])

    def test_two_requesters_share_one_dial_and_both_get_verdict(self) -> None:
        bob = self.stage.befriend(BOB)
        [dial] = self.ask()
        bob.send(wire.Suspect(CAROL.peer, CAROL.record().incarnation))
        self.assertEqual(self.ask(), [])
        self.stage.fail(dial)
        self.assertEqual((self.verdicts(self.alice), self.verdicts(bob)), ([False], [False]))

    def test_request_about_unknown_peer_causes_no_dial(self) -> None:
        self.assertEqual(self.ask(DAVE), [])
        self.assertEqual(self.stage.counts["suspect_unknown"], 1)

    def test_request_about_local_peer_is_ignored(self) -> None:
        own = self.stage.core.membership.own
        self.alice.send(wire.Suspect(own.peer, own.incarnation))
        self.assertEqual((self.stage.take_dials(), self.alice.take()), ([], []))
        self.assertEqual(self.stage.counts["suspect_unknown"], 1)

    def test_verdict_carries_requested_incarnation(self) -> None:
        self.alice.send(wire.JoinedInNetwork(CAROL.record(3)), wire.Suspect(CAROL.peer, CAROL.record(1).incarnation))
        [dial] = self.stage.take_dials()
        self.stage.fail(dial)
        [verdict] = self.alice.take_kind(wire.Verdict)
        self.assertEqual(verdict.incarnation, CAROL.record(1).incarnation)

    def test_request_from_non_neighbour_is_ignored(self) -> None:
        line = self.stage.meet(DAVE)
        line.send(wire.Suspect(CAROL.peer, CAROL.record().incarnation))
        self.assertEqual(self.stage.take_dials(), [])

    def test_repeated_requests_respect_dial_backoff_and_get_cached_verdict(self) -> None:
        self.assertEqual(self.spam(LAN.redial_first - 0.1, CAROL), 1)
        self.assertEqual(self.ask(), [])
        self.assertEqual(self.verdicts(self.alice), [False])
        self.assertLessEqual(self.spam(600, CAROL, rate=1), 6 + 600 / LAN.redial_max)

    def test_dial_backoff_applies_if_different_peer_responds(self) -> None:
        self.assertLessEqual(self.spam(600, CAROL, answer=DAVE, rate=1), 6 + 600 / LAN.redial_max)

    def test_successful_dial_resets_backoff(self) -> None:
        self.spam(100, CAROL)
        line = self.stage.connect(CAROL, self.probe_again())
        line.shake_hands()
        line.close()
        [dial] = self.ask()
        self.stage.fail(dial)
        self.stage.pass_time(LAN.redial_first + 0.1)
        self.assertEqual(len(self.ask()), 1)

    def test_peer_with_too_many_links_causes_no_backoff_and_no_verdict(self) -> None:
        for _ in range(3):
            [dial] = self.ask()
            self.stage.connect(CAROL, dial).send(wire.Bye("too-many-links"))
        self.assertEqual(self.verdicts(self.alice), [])

    def test_second_suspect_at_address_being_dialled_gets_no_dial_and_no_verdict(self) -> None:
        dave = Puppet(0x41)
        dave.address = CAROL.address
        self.alice.send(wire.JoinedInNetwork(dave.record()))
        [dial] = self.ask()
        self.assertEqual(self.ask(dave), [])
        self.assertEqual(list(self.stage.core.detection._requesters), [CAROL.peer])
        self.stage.fail(dial)
        self.assertEqual(self.verdicts(self.alice), [False])

    def test_local_resource_failure_causes_no_verdict_suspicion_or_backoff(self) -> None:
        [dial] = self.ask()
        self.stage.fail(dial, Reason.NO_RESOURCES)
        self.assertEqual(self.verdicts(self.alice), [])
        self.assertEqual(self.stage.core.detection.suspicions, {})
        self.assertEqual(len(self.ask()), 1)

    def test_suspect_that_is_a_neighbour_is_vouched_for_after_pong(self) -> None:
        line = self.silent_neighbour()
        self.assertEqual(self.ask(), [])
        self.assertEqual(self.verdicts(self.alice), [])
        [ping] = line.take_kind(wire.Ping)
        assert isinstance(ping, wire.Ping)
        line.send(wire.Pong(ping.n))
        self.assertEqual(self.verdicts(self.alice), [True])

    def test_repeated_requests_about_neighbour_cause_one_ping_and_one_verdict(self) -> None:
        line = self.silent_neighbour()
        for _ in range(50):
            self.ask()
        [ping] = line.take_kind(wire.Ping)
        assert isinstance(ping, wire.Ping)
        line.send(wire.Pong(ping.n))
        self.assertEqual(self.verdicts(self.alice), [True])

    def test_silent_neighbour_is_not_vouched_for(self) -> None:
        line = self.silent_neighbour()
        self.ask()
        self.stage.pass_time(LAN.ping_timeout + 0.1)
        self.assertIsNotNone(line.ended)
        self.assertNotIn(True, self.verdicts(self.alice))

    def test_open_probe_link_answers_requests_without_new_dial(self) -> None:
        line = self.stage.connect(CAROL, self.ask()[0])
        line.shake_hands()
        for _ in range(20):
            self.assertEqual(self.ask(), [])
        self.assertEqual(self.verdicts(self.alice), [True] * 21)
        line.close()
        self.assertEqual(len(self.ask()), 1)
        self.assertEqual(self.stage.core.detection._probed, {})


class DisputeTests(DetectionCase):
    """Alice claims that Bob has failed. Both are neighbours."""

    def claim_after_silence(self, seconds: float) -> list[wire.Frame]:
        """Return the claims that are passed to Bob."""
        self.begin(ALICE, BOB, config=attrs.evolve(CONFIG, ping_timeout=10 * TIMEOUT))
        alice, bob = self.lines
        bob.answers = False
        self.stage.pass_time(seconds)
        alice.send(wire.FailedInNetwork(ALICE.claim(BOB.peer)))
        return bob.take_kind(wire.FailedInNetwork)

    def test_claim_about_a_responding_neighbour_is_ignored_and_passed_to_it(self) -> None:
        self.assertEqual((len(self.claim_after_silence(0)), self.failed), (1, []))

    def test_claim_about_a_neighbour_that_has_long_been_silent_is_accepted(self) -> None:
        self.claim_after_silence(TIMEOUT)
        self.assertEqual(self.failed, [BOB.peer])


class CutOffTests(DetectionCase):
    """No neighbour responds, so the application is notified that all peers have failed."""

    def test_peer_that_has_lost_its_last_neighbour_reports_all_peers_as_failed(self) -> None:
        self.begin(ALICE, known=(CAROL,))
        self.lines[0].close()
        self.stage.pass_time(15)
        self.assertEqual(sorted(self.failed), [ALICE.peer, CAROL.peer])

    def test_peers_are_reported_as_returned_when_a_silent_link_responds_again(self) -> None:
        self.begin(ALICE, config=attrs.evolve(CONFIG, ping_timeout=60))
        alice = self.lines[0]
        alice.answers = False
        self.stage.pass_time(45)
        self.assertEqual(self.failed, [ALICE.peer])
        alice.answers = True
        self.stage.pass_time(3)
        self.assertEqual(self.stage.changes_of(Kind.FAILED, Kind.JOINED)[-1], (Kind.JOINED, ALICE.peer))
