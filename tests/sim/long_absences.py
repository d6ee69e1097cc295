"""A few cells of the table of absences. `python -m tests.sim.absences` plays all, and `.ci/seeds` some each night."""

import attrs
import pytest
from twisted.trial.unittest import SynchronousTestCase

from tests.sim.absences import CELLS, Cell, Program, play


class AbsenceTests(SynchronousTestCase):
    def test_members_meet_after_a_weekend_without_the_founder(self):
        self.assertEqual(play(Cell("weekend", "everyone", "stop", "invitation", has_key=True)), {})

    def test_groups_link_without_a_call_after_two_holidays(self):
        self.assertEqual(play(Cell("holiday", "twice", "stop", "bare", has_history=True)), {})

    def test_laptop_behind_nat_reads_no_stale_copy_after_a_long_sleep(self):
        self.assertEqual(play(Cell("49h", "one", "suspend", "fleet", has_nat=True)), {})

    def test_members_that_were_killed_in_shifts_meet_after_a_night(self):
        self.assertEqual(play(Cell("night", "in-shifts", "kill", "address", has_key=True, has_history=True)), {})

    @pytest.mark.nightly
    def test_postponed_gap_is_reported_after_all_peers_were_cut_off_for_months(self):
        self.assertEqual(play(Cell.of(7106)), {})

    def test_consecutive_seeds_play_each_cell_once(self):
        played = [attrs.astuple(Cell.of(seed))[:4] for seed in range(1000, 1000 + len(CELLS))]
        self.assertEqual(sorted(played), sorted(CELLS))

    @pytest.mark.nightly
    def test_checker_notices_a_lost_and_a_repeated_message(self):
        def on_message(program, scope, message):
            program.got[scope] += [message.value] * {"ann late": 0, "cy new": 2}.get(message.value, 1)

        self.patch(Program, "on_message", on_message)
        self.assertEqual({*play(Cell("50min", "one", "stop", "address"))}, {"messages", "once", "log reader"})
