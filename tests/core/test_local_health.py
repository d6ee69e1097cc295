"""Tests for Lifeguard's local health score and its effect on timeouts."""

import attrs

from tests.core.overlay.test_failure_detector import ALICE, BOB, CAROL, CONFIG, DAVE, PERIOD, TIMEOUT, DetectionCase
from tests.core.puppet import OWN, Line
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Dial, Reason
from twisted_p2p.core.config import LAN, TEST, WAN
from twisted_p2p.core.local_health import LocalHealth


class HealthScoreTests(DetectionCase):
    """The events that raise and lower the score."""

    def setUp(self) -> None:
        """Make Alice and Bob neighbours, and Carol a known peer."""
        self.begin(ALICE, BOB, known=(CAROL,))

    @property
    def health(self) -> LocalHealth:
        """The core's local health."""
        return self.stage.core.turn.health

    def restore_health(self) -> None:
        """Complete enough successful probes to reset the score."""
        for _ in range(LAN.health_max):
            line = self.stage.connect(CAROL, self.probe(CAROL))
            line.shake_hands()
            line.close()

    def test_lag_tracks_the_peak_and_decays(self) -> None:
        health = LocalHealth()
        self.assertEqual(health.lag(10), 0)
        health.record_lag(0.2, now=10)
        health.record_lag(0.1, now=11)
        self.assertAlmostEqual(health.lag(10), 0.2)
        self.assertAlmostEqual(health.lag(11), 0.1)
        health.record_lag(0.3, now=14)
        self.assertAlmostEqual(health.lag(14), 0.3)

    def test_score_stays_between_zero_and_the_maximum(self) -> None:
        health = LocalHealth(max_score=2)
        health.improve()
        self.assertEqual((health.score, health.factor), (0, 1))
        for _ in range(5):
            health.degrade()
        self.assertEqual((health.score, health.factor), (2, 3))
        health.improve()
        self.assertEqual(health.score, 1)

    def test_every_profile_enables_local_health(self) -> None:
        for config in (LAN, WAN, TEST):
            self.assertGreater(config.health_max, 0)
        self.assertEqual(self.health.max_score, CONFIG.health_max)

    def test_suspicion_disproved_by_witnesses_raises_score_once(self) -> None:
        self.stage.fail(self.probe(CAROL))
        for line in self.lines:
            line.send(wire.Verdict(CAROL.peer, CAROL.record().incarnation, True))
        self.assertEqual(self.health.score, 1)

    def test_suspect_that_connects_itself_does_not_raise_score(self) -> None:
        self.stage.fail(self.probe(CAROL))
        self.stage.meet(CAROL)
        self.assertEqual((self.stage.counts["cleared"], self.health.score), (1, 0))

    def test_silent_neighbour_raises_score_but_closed_link_does_not(self) -> None:
        self.lines[0].close()
        self.assertEqual(self.health.score, 0)
        self.lines[1].answers = False
        score = self.health.score
        while self.lines[1].ended is None:
            self.stage.pass_time(0.1)
        self.assertEqual(self.health.score, score + 1)

    def test_refuting_own_failure_raises_score(self) -> None:
        self.restore_health()
        self.lines[0].send(wire.FailedInNetwork(ALICE.claim(OWN, life=0)))
        self.assertEqual((self.stage.counts["refuted"], self.health.score), (1, 0))
        for _ in range(200):
            self.stage.pass_time(0.1 if not self.health.score else 0)
        self.assertEqual(self.health.score, 1)

    def test_stall_raises_score_and_successful_probes_lower_it(self) -> None:
        self.health.score = 3
        self.stage.stall(10)
        self.stage.perform(self.stage.core.link_down(99, Reason.CLOSED, self.stage.now))
        self.assertEqual(self.health.score, 4)
        self.restore_health()
        self.assertEqual(self.health.score, 0)

    def test_pongs_lower_score_when_all_peers_are_neighbours(self) -> None:
        self.begin(ALICE, BOB)
        self.health.score = 5
        self.stage.pass_time(12 * PERIOD)
        self.assertEqual(self.health.score, 0)
        self.assertEqual(self.stage.take_dials(), [])


class UnhealthyPeerTests(DetectionCase):
    """An unhealthy peer is slower to declare other peers failed."""

    def setUp(self) -> None:
        """Make Alice and Bob neighbours, and Carol a known peer."""
        self.begin(ALICE, BOB, known=(CAROL,))
        self.health = self.stage.core.turn.health

    def suspect(self, dial: Dial | None = None) -> None:
        """Fail a probe of Carol, and Alice's indirect probe too."""
        self.stage.fail(dial or self.probe(CAROL))
        self.lines[0].send(wire.Verdict(CAROL.peer, CAROL.record().incarnation, False))

    def test_suspicion_timeout_is_scaled_by_health(self) -> None:
        dial = self.probe(CAROL)
        self.health.score = 2
        self.suspect(dial)
        self.stage.pass_time(3 * LAN.suspicion_timeout - 0.2)
        self.assertEqual(self.failed, [])
        self.stage.pass_time(0.3)
        self.fail_searches()
        self.assertEqual(self.failed, [CAROL.peer])

    def test_suspicion_is_extended_if_health_degrades_meanwhile(self) -> None:
        self.suspect()
        self.health.score = LAN.health_max
        self.stage.pass_time(TIMEOUT)
        self.assertEqual((self.failed, self.suspected), ([], [CAROL.peer]))

    def test_handshake_and_ping_timeouts_are_scaled_by_health(self) -> None:
        self.begin(ALICE, BOB, config=attrs.evolve(CONFIG, probe_interval=1000.0))
        self.stage.core.turn.health.score = 1
        line = self.stage.connect(CAROL)
        self.lines[0].answers = False
        begun, ends = self.stage.now, dict[Line, float]()
        while len(ends) < 2:
            self.stage.pass_time(0.1)
            ends |= {each: self.stage.now - begun for each in (line, self.lines[0]) if each.ended and each not in ends}
        self.assertTrue(0 < ends[line] - 2 * LAN.handshake_timeout < 0.2)
        late = ends[self.lines[0]] - 2 * LAN.ping_timeout
        self.assertTrue(0 < late < 1.3 * LAN.ping_interval, late)

    def test_probe_timeout_is_scaled_by_health(self) -> None:
        while not self.stage.dials:
            self.health.score = 1
            self.stage.pass_time(0.01)
        self.stage.pass_time(LAN.probe_timeout * 2 - 0.1)
        self.assertEqual(self.suspected, [])
        self.stage.pass_time(0.1)
        self.assertEqual(self.suspected, [CAROL.peer])

    def test_dial_that_overlaps_a_stall_causes_no_suspicion_or_verdict(self) -> None:
        dial = self.probe(CAROL)
        self.lines[0].send(wire.Suspect(CAROL.peer, CAROL.record().incarnation))
        self.stage.stall(30)
        self.stage.pass_time(0)
        self.lines[0].take_all()
        self.stage.fail(dial)
        self.assertEqual(self.suspected, [])
        self.assertEqual(self.lines[0].take_kind(wire.Verdict), [])
        self.lines[0].send(wire.Suspect(CAROL.peer, CAROL.record().incarnation))
        [again] = [dial for dial in self.stage.take_dials() if (dial.host, dial.port) == CAROL.address]
        self.stage.fail(again)
        self.assertEqual([frame.reached for frame in self.lines[0].take_kind(wire.Verdict)], [False])

    def test_handshake_that_overlaps_a_stall_causes_no_suspicion(self) -> None:
        line = self.stage.connect(CAROL, self.probe(CAROL))
        self.stage.stall(30)
        line.send(wire.Bye("handshake-timeout"))
        self.assertEqual(self.suspected, [])

    def test_failure_is_declared_later_without_witnesses(self) -> None:
        """The local peer may itself be cut off."""
        self.begin(known=(CAROL,))
        self.stage.core.turn.health.score = 1
        self.stage.fail(self.probe(CAROL))
        self.stage.fail(self.probe(CAROL))
        self.assertEqual((self.fail_dials(3 * LAN.suspicion_timeout - 5) > 0, self.failed), (True, []))
        self.fail_dials(2 * LAN.suspicion_timeout)
        self.assertEqual(self.failed, [CAROL.peer])

    def test_suspicions_raised_while_isolated_are_dropped_when_a_link_opens(self) -> None:
        self.begin(known=(CAROL,))
        self.stage.fail(self.probe(CAROL))
        self.assertEqual(self.suspected, [CAROL.peer])
        self.stage.meet(DAVE)
        self.assertEqual(self.suspected, [])

    def test_different_peer_at_the_address_causes_suspicion_even_while_isolated(self) -> None:
        self.begin(known=(CAROL,))
        self.stage.connect(DAVE, self.probe(CAROL)).shake_hands()
        self.assertEqual(self.suspected, [CAROL.peer])
