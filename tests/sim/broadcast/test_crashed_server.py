"""Programs without a data directory confirm each other's messages while their server is down after a crash."""

from twisted.trial.unittest import SynchronousTestCase

from tests.sim.leave_fuzz import leave_together, reported
from twisted_p2p.core.config import LAN
from twisted_p2p.core.leaving import copies as neighbour_copies
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World


class CrashedServerTests(SynchronousTestCase):
    def begin(self, peers=3, messages=2, crashes=True):
        self.world = world = World(0)
        self.server, *self.programs = build(world, peers)
        broadcast_from(self.programs[:1], 7)
        world.run(60)
        if crashes:
            self.server.kill()
        else:
            self.server.leave()
        world.run(1)
        broadcast_from(self.programs[:1], messages)
        world.run(1)

    def leave_in_turn(self):
        """Return how many messages each program reports."""
        for program in self.programs:
            self.assertLess(leave_together(self.world, [program]), 1)
            self.assertEqual(program.core.leaving.unconfirmed, 0)
            self.world.run(1)
        return [reported([each]) for each in self.programs]

    def test_last_program_reports_what_the_server_lacks(self):
        self.begin()
        self.assertEqual(self.leave_in_turn(), [0, 2])

    def test_programs_that_stop_together_report_it(self):
        self.begin()
        self.assertLess(leave_together(self.world, self.programs), 1)
        self.assertEqual(max(reported([each]) for each in self.programs), 2)

    def test_last_program_need_not_have_been_its_neighbour(self):
        self.begin(peers=12)
        self.programs.sort(key=lambda each: self.server.peer not in each.core.copies.holders)
        self.assertNotIn(self.server.peer, self.programs[-1].core.copies.holders)
        self.assertEqual(self.leave_in_turn(), [0] * 10 + [2])

    def test_nothing_is_reported_if_the_server_had_everything(self):
        self.begin(messages=0)
        self.assertEqual(self.leave_in_turn(), [0, 0])

    def test_nothing_is_reported_if_another_peer_has_stored_the_messages(self):
        self.begin(peers=4)
        self.programs.pop().leave()
        self.world.run(1)
        self.assertEqual(self.leave_in_turn(), [0, 0])

    def test_server_that_has_returned_to_other_neighbours_is_not_missed(self):
        self.begin(peers=20)
        former = [each.core.copies for each in self.programs if each.core.copies.crashed()]
        self.server.restart()
        self.world.run(10)
        self.assertTrue(any(each.holders[self.server.peer].has_crashed for each in former))
        self.assertEqual([holder for each in former for holder in each.crashed()], [])

    def test_server_is_forgotten_after_two_minutes(self):
        self.begin()
        self.world.run(LAN.paused_timeout)
        broadcast_from(self.programs[:1])
        self.assertEqual(self.leave_in_turn(), [0, 0])

    def test_note_of_the_first_crash_does_not_count_after_a_second(self):
        self.begin()
        leave_together(self.world, [self.programs.pop(0)])
        self.server.restart()
        self.world.run(40)
        self.server.kill()
        self.world.run(1)
        self.assertEqual(self.leave_in_turn(), [0])

    def join(self):
        newcomer = self.world.newcomer(self.programs[-1])
        self.world.run(0.5)
        return newcomer

    def test_programs_that_join_after_the_crash_report_their_messages(self):
        self.begin(messages=0)
        later = [self.join(), self.join()]
        self.assertEqual(self.leave_in_turn(), [0, 0])
        self.programs = later
        broadcast_from(later[:1], 2)
        self.world.run(1)
        self.assertEqual(self.leave_in_turn(), [0, 2])

    def test_later_program_reports_what_a_still_later_one_has_skipped(self):
        for crashes in True, False:
            self.begin(messages=0, crashes=crashes)
            heir = self.join()
            broadcast_from(self.programs[:1], 2)
            self.world.run(1)
            self.assertEqual(self.leave_in_turn(), [0, 0])
            self.programs = [heir]
            self.programs.append(self.join())
            self.assertEqual(self.leave_in_turn(), [2, 0])

    def test_note_of_a_departure_refutes_that_of_a_crash(self):
        self.begin()
        self.programs[1].core.leaving.handoff.shortfalls.on_notes([(self.server.peer[:8], 60, [])])
        self.assertEqual(self.leave_in_turn(), [0, 0])

    def test_many_crashes_are_bounded_and_do_not_displace_a_restarting_server(self):
        self.begin(peers=2, crashes=False)
        for _ in range(18):
            self.join().kill()
        self.world.run(1)
        holders = self.programs[0].core.copies.holders
        self.assertEqual((len(holders), self.server.peer in holders), (16, True))

    def test_neighbour_that_crashes_during_the_stop_is_still_awaited(self):
        self.begin()
        leaver, other = self.programs
        other.freeze()
        broadcast_from([leaver])
        leaver.leave(is_volatile=True)
        other.kill()
        self.world.run(0.1)
        self.assertEqual([each.link.peer for each in leaver.core.copies.crashed()], [self.server.peer])

    def test_each_crashed_neighbour_expires_at_its_own_time(self):
        self.begin()
        self.world.run(30)
        other = self.programs.pop()
        other.kill()
        copies = self.programs[0].core.copies
        self.world.run(LAN.paused_timeout - 15)
        self.assertEqual([*copies.holders], [other.peer])
        self.world.run(30)
        self.assertEqual(copies.holders, {})

    def test_note_of_a_crash_is_not_passed_on_once_the_server_is_back(self):
        self.begin()
        leave_together(self.world, [self.programs.pop(0)])
        self.world.run(1)
        shortfalls, key = self.programs[0].core.leaving.handoff.shortfalls, f"!{self.server.peer[:7]}"
        self.assertIn(key, [note[0] for note in shortfalls.encode()])
        self.server.restart()
        self.world.run(10)
        self.assertNotIn(key, [note[0] for note in shortfalls.encode()])

    def test_departed_program_expires_before_the_server_and_replaces_its_timer(self):
        self.begin()
        copies = self.programs[1].core.copies
        timer = copies._timer
        leave_together(self.world, self.programs[:1])
        self.world.run(LAN.leave_timeout + 1)
        self.assertEqual([*copies.holders], [self.server.peer])
        self.assertIsNone(timer.call)

    def test_departed_programs_are_evicted_before_a_server_that_may_restart(self):
        self.patch(neighbour_copies, "_MAX_FORMER", 1)
        self.begin(crashes=False)
        leave_together(self.world, self.programs[:1])
        self.world.run(0.5)
        self.assertEqual([*self.programs[1].core.copies.holders], [self.server.peer])
