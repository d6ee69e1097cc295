"""A new peer skips the messages that were sent while the server was down, and then their sender leaves."""

from twisted.trial.unittest import SynchronousTestCase

from tests.sim.leave_fuzz import leave_together, reported, restart
from twisted_p2p.core.queries import awaited_streams
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World


class LateJoinerTests(SynchronousTestCase):
    def begin(self, is_volatile=False, helpers=0, is_frozen=False, crashes=False):
        self.world = world = World(0)
        self.sender = world.genesis()
        broadcast_from([self.sender], 7)  # No peer is owed the founder's first messages.
        world.run(1)
        self.server = world.newcomer(self.sender)
        self.helpers = [world.newcomer(self.sender) for _ in range(helpers)]
        world.run(2)
        if crashes:
            self.server.kill()
        else:
            self.server.leave(is_volatile=is_volatile)
        world.run(1)
        if is_frozen:
            self.helpers[0].freeze()
        broadcast_from([self.sender], 2)
        world.run(1)
        self.newcomer = world.newcomer(self.sender)
        self.assertTrue(world.run_until(lambda: self.newcomer.peer in self.sender.core.copies.holders, 30))
        world.run(1)

    def assert_reports(self, count):
        self.assertLess(leave_together(self.world, [self.sender]), 1)
        self.assertEqual(reported([self.sender]), count)

    def test_sender_reports_what_the_server_lacks_and_the_newcomer_has_skipped(self):
        self.begin()
        broadcast_from([self.sender], 3)
        self.assert_reports(2)
        self.assertEqual((len(self.newcomer.received), self.sender.core.leaving.unconfirmed), (3, 0))

    def test_last_of_two_programs_reports_them(self):
        for order in 1, -1:
            self.begin(helpers=1)
            programs = [self.sender, *self.helpers][::order]
            for program in programs:
                leave_together(self.world, [program])
                self.world.run(1)
            self.assertEqual([reported([each]) for each in programs], [0, 2])

    def test_messages_count_once_if_the_newcomer_leaves_too(self):
        for is_volatile in True, False:
            self.begin()
            self.newcomer.leave(is_volatile=is_volatile)
            self.world.run(1)
            self.assert_reports(2)

    def test_skipped_and_unconfirmed_messages_count_once(self):
        self.begin()
        self.newcomer.freeze()
        broadcast_from([self.sender], 3)
        self.world.callLater(1, self.sender.core.hurry_leave)
        leave_together(self.world, [self.sender])
        self.assertEqual(reported([self.sender]), 5)

    def test_messages_count_once_if_a_silent_neighbour_lacks_them_too(self):
        self.begin(helpers=1, is_frozen=True)
        leave_together(self.world, [self.sender])
        self.assertEqual(reported([self.sender]), 2)

    def test_sender_reports_them_after_a_crash_and_the_server_waits_for_them(self):
        self.begin(crashes=True)
        self.assert_reports(2)
        self.world.run(1)
        self.server.restart()
        self.world.run(60)
        self.assertEqual((self.server.received, self.server.gaps), ([], []))
        self.assertEqual([*awaited_streams(self.server.core)], [self.sender.stream])

    def test_restarted_peer_that_has_the_messages_is_no_newcomer(self):
        self.begin(helpers=1)
        restart(self.world, self.helpers[0], 1)
        self.world.run(5)
        self.assert_reports(0)

    def test_nothing_is_reported_if_the_server_has_returned(self):
        self.begin()
        self.server.restart()
        self.world.run(3)
        self.assert_reports(0)
        self.assertEqual(len(self.server.received), 2)

    def test_nothing_is_reported_if_the_server_has_no_data_directory(self):
        self.begin(is_volatile=True)
        self.assert_reports(0)

    def test_member_that_is_merely_slow_does_not_count_as_absent(self):
        for key, count in ("slowpeer", 0), ("!crashed", 2):
            self.begin(is_volatile=True)
            core = self.sender.core
            core.leaving.handoff.shortfalls.on_notes([(key, 60, [(*core.eager_push.own, 8)])])
            self.assert_reports(count)
