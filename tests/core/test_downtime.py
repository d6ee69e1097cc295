"""How long a peer was away, when its clock is wrong at a start, and put right later."""

from __future__ import annotations

import random

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import BEGINNING
from twisted_p2p.core.config import LAN
from twisted_p2p.core.downtime import Absence
from twisted_p2p.core.turn import Turn
from twisted_p2p.store.log.streamlog import MemoryLog

HOUR, DAY = 3600.0, 86_400.0


class AbsenceTests(SynchronousTestCase):
    """Lives on one log. The shell's seconds begin anew in each."""

    def setUp(self) -> None:
        """The first life ends after an hour, with a clock that is right."""
        self.log = MemoryLog(LAN)
        absence = self.begin(BEGINNING)[0]
        self.pass_time(absence, HOUR)

    def begin(self, date: float, boot: int = 0, seconds: float = 1e6) -> tuple[Absence, float]:
        """Another life, in which it is this date; for how long it was away."""
        absence = Absence(Turn(LAN, random.Random(1)), self.log)
        absence.turn.timers.advance(seconds, 1)
        absence.clock_set(date - seconds)
        return absence, absence.begin(self.log.saved.values, boot)

    def pass_time(self, absence: Absence, seconds: float) -> None:
        """Time passes, and the peer notes that it is up."""
        absence.turn.timers.now += seconds
        absence.note_up()

    def test_first_life(self) -> None:
        """Who has no past was not away."""
        self.log = MemoryLog(LAN)
        absence, away = self.begin(BEGINNING)
        self.assertEqual((away, absence.is_believed, absence.turn.date), (0, True, BEGINNING))

    def test_next_life(self) -> None:
        """Steady seconds go on, and so much later as it was away. That is believed once we have met somebody."""
        first = self.begin(BEGINNING + HOUR)[0].turn.now
        absence, away = self.begin(BEGINNING + 3 * HOUR)
        self.assertEqual((away, absence.turn.now - first, absence.is_believed), (2 * HOUR, 2 * HOUR, False))
        absence.believe()
        self.assertTrue(absence.is_believed)
        self.assertEqual(self.begin(BEGINNING + 3 * HOUR)[1], 0)

    def test_set_in_a_life(self) -> None:
        """A clock that is put right by 60 days, either way, ages nothing, in this life or the next."""
        for step in (60 * DAY, -60 * DAY):
            self.setUp()
            absence = self.begin(BEGINNING + HOUR)[0]
            absence.believe()
            now = absence.turn.now
            absence.clock_set(BEGINNING + HOUR + step - 1e6)
            absence.note_up()
            self.assertEqual((absence.turn.now, absence.turn.date), (now, BEGINNING + HOUR + step))
            self.assertFalse(absence.is_misjudged)
            self.assertEqual(self.begin(BEGINNING + 2 * HOUR + step)[1], HOUR)

    def test_put_right_while_down(self) -> None:
        """A clock that was set wrong in a life that had met somebody, and is right in the next, ages nothing."""
        for step in (60 * DAY, -60 * DAY):
            self.setUp()
            absence = self.begin(BEGINNING + HOUR)[0]
            absence.believe()
            absence.clock_set(BEGINNING + HOUR + step - 1e6)
            absence.note_up()
            # The next life still has the wrong date, meets nobody by it, and is outdated once it is put right.
            again, away = self.begin(BEGINNING + 2 * HOUR + step)
            self.assertEqual(away, HOUR)
            again.note_up()
            again.clock_set(BEGINNING + 2 * HOUR - 1e6)
            self.assertTrue(again.is_misjudged)
            self.assertEqual(self.begin(BEGINNING + 2 * HOUR)[1], HOUR)

    def test_behind_unnoticed(self) -> None:
        """A clock that is behind may let us meet others, and ages nothing when it is put right while we are down."""
        self.begin(BEGINNING + HOUR)[0].believe()
        absence, away = self.begin(BEGINNING - 5 * DAY)
        self.assertEqual(away, 0)
        absence.believe()
        self.assertEqual(self.begin(BEGINNING + 2 * HOUR)[1], HOUR)

    def test_ahead_at_start(self) -> None:
        """A clock that was ahead at a start, and is put right before we have met anybody, has changed nothing."""
        absence, away = self.begin(BEGINNING + HOUR + 60 * DAY)
        self.assertEqual(away, 60 * DAY)
        self.pass_time(absence, 60)
        absence.clock_set(BEGINNING + HOUR - 1e6)
        self.assertTrue(absence.is_misjudged)
        again, away = self.begin(BEGINNING + 2 * HOUR)
        self.assertEqual((away, again.is_misjudged), (HOUR - 60, False))

    def test_behind_at_start(self) -> None:
        """A clock that begins in 1970 at each start says nothing of an absence, until it is put right."""
        absence, away = self.begin(10.0)
        self.assertEqual(away, 0)
        absence.clock_set(10.1 - 1e6)
        self.assertFalse(absence.is_misjudged)
        absence.clock_set(BEGINNING + 3 * DAY - 1e6)
        self.assertTrue(absence.is_misjudged)
        self.assertEqual(self.begin(BEGINNING + 3 * DAY)[1], 3 * DAY - HOUR)

    def test_always_1970(self) -> None:
        """If it is never put right, the ages of one life still go on in the next."""
        for _ in range(3):
            absence, away = self.begin(10.0)
            absence.believe()
            self.assertEqual(away, 0)
            before = absence.turn.now
            self.pass_time(absence, HOUR)
            self.assertEqual(absence.turn.now, before + HOUR)

    def test_set_while_stopped(self) -> None:
        """As long as the machine runs it is known for how long a peer was away, also if the clock was set meanwhile."""
        absence = self.begin(BEGINNING, boot=7)[0]
        absence.believe()
        self.pass_time(absence, HOUR)
        for date in (BEGINNING + 60 * DAY, 10.0):
            again, away = self.begin(date, boot=7, seconds=1e6 + 2 * HOUR)
            self.assertEqual((away, again.is_believed, again.turn.date), (HOUR, True, date))
        self.assertEqual(self.begin(BEGINNING + 3 * HOUR, boot=8)[1], 2 * HOUR)

    def test_stands_still(self) -> None:
        """Within a life it shows by steady seconds that the process, or the machine, stood still."""
        absence = self.begin(BEGINNING + 2 * HOUR)[0]
        self.pass_time(absence, 60)
        absence.clock_set(0.0)
        self.assertEqual(absence.stands_still(1e6 + 60 + 5 * HOUR), 5 * HOUR)
