"""Tests for estimating downtime when the wall clock is wrong at a start and corrected later."""

import random

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import BEGINNING, Puppet, Stage
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.config import LAN
from twisted_p2p.core.joining.downtime import DowntimeEstimator
from twisted_p2p.core.turn_context import TurnContext
from twisted_p2p.store.log.memory_log import MemoryLog

HOUR, DAY = 3600.0, 86_400.0


class DowntimeEstimatorTests(SynchronousTestCase):
    """Successive runs on one log. The shell's monotonic clock restarts in each."""

    def setUp(self) -> None:
        """Complete a first run of one hour with a correct clock."""
        self.log = MemoryLog(LAN)
        absence = self.begin(BEGINNING)[0]
        self.pass_time(absence, HOUR)

    def begin(self, date: float, boot: int = 0, seconds: float = 1e6) -> tuple[DowntimeEstimator, float]:
        """Start another run at `date`, and return the estimator and the downtime."""
        absence = DowntimeEstimator(TurnContext(LAN, random.Random(1)), self.log)
        absence.turn.timers.advance(seconds, 1)
        absence.clock_set(date - seconds)
        return absence, absence.start(self.log.saved.values, boot)

    def pass_time(self, absence: DowntimeEstimator, seconds: float) -> None:
        """Advance time, and write a heartbeat."""
        absence.turn.timers.now += seconds
        absence.write_heartbeat()

    def test_first_run_has_no_downtime(self) -> None:
        self.log = MemoryLog(LAN)
        absence, away = self.begin(BEGINNING)
        self.assertEqual((away, absence.is_confirmed, absence.turn.date), (0, True, BEGINNING))

    def test_restart_adds_downtime_which_is_unconfirmed_until_a_link_opens(self) -> None:
        first = self.begin(BEGINNING + HOUR)[0].turn.now
        absence, away = self.begin(BEGINNING + 3 * HOUR)
        self.assertEqual((away, absence.turn.now - first, absence.is_confirmed), (2 * HOUR, 2 * HOUR, False))
        absence.confirm()
        self.assertTrue(absence.is_confirmed)
        self.assertEqual(self.begin(BEGINNING + 3 * HOUR)[1], 0)

    def test_clock_change_during_a_run_does_not_count_as_downtime(self) -> None:
        for step in (60 * DAY, -60 * DAY):
            self.setUp()
            absence = self.begin(BEGINNING + HOUR)[0]
            absence.confirm()
            now = absence.turn.now
            absence.clock_set(BEGINNING + HOUR + step - 1e6)
            absence.write_heartbeat()
            self.assertEqual((absence.turn.now, absence.turn.date), (now, BEGINNING + HOUR + step))
            self.assertFalse(absence.is_misjudged)
            self.assertEqual(self.begin(BEGINNING + 2 * HOUR + step)[1], HOUR)

    def test_clock_corrected_between_runs_does_not_count_as_downtime(self) -> None:
        for step in (60 * DAY, -60 * DAY):
            self.setUp()
            absence = self.begin(BEGINNING + HOUR)[0]
            absence.confirm()
            absence.clock_set(BEGINNING + HOUR + step - 1e6)
            absence.write_heartbeat()
            # The next run still has the wrong date, opens no link, and is outdated once the clock is corrected.
            again, away = self.begin(BEGINNING + 2 * HOUR + step)
            self.assertEqual(away, HOUR)
            again.write_heartbeat()
            again.clock_set(BEGINNING + 2 * HOUR - 1e6)
            self.assertTrue(again.is_misjudged)
            self.assertEqual(self.begin(BEGINNING + 2 * HOUR)[1], HOUR)

    def test_correcting_a_confirmed_slow_clock_does_not_count_as_downtime(self) -> None:
        self.begin(BEGINNING + HOUR)[0].confirm()
        absence, away = self.begin(BEGINNING - 5 * DAY)
        self.assertEqual(away, 0)
        absence.confirm()
        self.assertEqual(self.begin(BEGINNING + 2 * HOUR)[1], HOUR)

    def test_fast_clock_corrected_before_any_link_has_no_lasting_effect(self) -> None:
        absence, away = self.begin(BEGINNING + HOUR + 60 * DAY)
        self.assertEqual(away, 60 * DAY)
        self.pass_time(absence, 60)
        absence.clock_set(BEGINNING + HOUR - 1e6)
        self.assertTrue(absence.is_misjudged)
        again, away = self.begin(BEGINNING + 2 * HOUR)
        self.assertEqual((away, again.is_misjudged), (HOUR - 60, False))

    def test_clock_starting_in_1970_reports_no_downtime_until_corrected(self) -> None:
        absence, away = self.begin(10.0)
        self.assertEqual(away, 0)
        absence.clock_set(10.1 - 1e6)
        self.assertFalse(absence.is_misjudged)
        absence.clock_set(BEGINNING + 3 * DAY - 1e6)
        self.assertTrue(absence.is_misjudged)
        self.assertEqual(self.begin(BEGINNING + 3 * DAY)[1], 3 * DAY - HOUR)

    def test_time_continues_across_runs_if_clock_always_starts_in_1970(self) -> None:
        for _ in range(3):
            absence, away = self.begin(10.0)
            absence.confirm()
            self.assertEqual(away, 0)
            before = absence.turn.now
            self.pass_time(absence, HOUR)
            self.assertEqual(absence.turn.now, before + HOUR)

    def test_downtime_within_one_boot_ignores_the_wall_clock(self) -> None:
        absence = self.begin(BEGINNING, boot=7)[0]
        absence.confirm()
        self.pass_time(absence, HOUR)
        for date in (BEGINNING + 60 * DAY, 10.0):
            again, away = self.begin(date, boot=7, seconds=1e6 + 2 * HOUR)
            self.assertEqual((away, again.is_confirmed, again.turn.date), (HOUR, True, date))
        self.assertEqual(self.begin(BEGINNING + 3 * HOUR, boot=8)[1], 2 * HOUR)

    def test_stall_within_a_run_is_measured_in_monotonic_time(self) -> None:
        absence = self.begin(BEGINNING + 2 * HOUR)[0]
        self.pass_time(absence, 60)
        absence.clock_set(0.0)
        self.assertEqual(absence.seconds_since_heartbeat(1e6 + 60 + 5 * HOUR), 5 * HOUR)


class ConfirmationTests(SynchronousTestCase):
    def test_clock_that_is_further_ahead_does_not_confirm_a_long_downtime(self) -> None:
        """A peer whose clock has jumped keeps its old record, and accepts the records of other fast clocks."""
        for downtime, ahead, reason in (2 * DAY, 2 * DAY, Reason.WRONG_CLOCK), (2 * DAY, 0, None), (60, 2 * DAY, None):
            stage = Stage()
            stage.befriend(Puppet(0x10))
            stage = Stage(log=stage.log, now=stage.now + downtime)
            line = stage.connect(Puppet(0x10))
            line.send(replace(line.hello(), date=int((stage.now + ahead) * 1000)))
            self.assertEqual(line.ended and line.ended.reason, reason)
