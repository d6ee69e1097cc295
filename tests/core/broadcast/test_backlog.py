"""Tests for the backlog: which of our bundles count as unconfirmed, and how long the log keeps them."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.broadcast.test_anti_entropy import OTHER, digest_of
from tests.core.puppet import BEGINNING, Puppet, Stage, message
from twisted_p2p.core import wire
from twisted_p2p.core.actions import BacklogDropped
from twisted_p2p.core.broadcast import backlog as backlog_module
from twisted_p2p.core.broadcast.backlog import Unsent
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.hash_tree import bucket_of

AGE = 1_600.0
LATER = AGE * 1.1
"""The time after which bundles that were confirmed late may be released."""


class BacklogCase(SynchronousTestCase):
    def setUp(self):
        self.begin()

    def begin(self, **settings):
        self.config = attrs.evolve(LAN, retention_age=AGE, **settings)
        self.stage = Stage(self.config)
        self.own, self.numbers = self.stage.core.eager_push.own, iter(range(0x10, 0x7F))

    def restart(self):
        self.stage = Stage(self.config, log=self.stage.log, now=self.stage.now + 1)

    def publish(self, count):
        for _ in range(count):
            self.stage.broadcast("a")

    def neighbour(self, position=1):
        """Add a neighbour that is at `position` in our stream."""
        return self.stage.befriend(Puppet(next(self.numbers)), (*self.own, position))

    def confirm(self, line, position):
        line.send(wire.Frontier([(*self.own, position)]))

    def serve_baseline(self):
        """Let a new peer fetch its baseline."""
        line = self.stage.meet(Puppet(next(self.numbers)), baseline=False)
        line.send(wire.GiveNodesInNetwork())
        line.close()

    def unconfirmed(self):
        return [seq for seq in range(1, 30) if self.stage.core.backlog.is_only_copy(self.own, seq)]

    def retained_after(self, seconds):
        """Apply the retention limits after `seconds`, and return our bundles that remain. The newest never expires."""
        self.stage.stall(seconds)
        self.stage.perform(self.stage.core.expire_log(self.stage.now))
        return [seq for seq in range(1, 30) if self.stage.log.read(self.own, seq, 1)]

    def review(self):
        """Run the periodic review, and return the totals of dropped bundles that the application has received."""
        self.stage.core.backlog.review()
        self.retained_after(0)
        return [attrs.astuple(each)[0] for each in self.stage.changes if isinstance(each, BacklogDropped)]


class ConfirmationTests(BacklogCase):
    def test_neighbour_confirms_the_bundles_below_its_position_for_good(self):
        line = self.neighbour()
        self.publish(4)
        for position, left in (1, [1, 2, 3, 4]), (3, [3, 4]), (2, [3, 4]), (4, [4]):
            self.confirm(line, position)
            self.assertEqual(self.unconfirmed(), left)
        self.restart()
        self.assertEqual(self.unconfirmed(), [4])

    def test_position_beyond_ours_does_not_confirm_later_bundles(self):
        self.publish(2)
        self.neighbour(1).send(wire.Frontier([(*self.own, 9)]))
        self.publish(1)
        self.assertEqual((self.unconfirmed(), self.stage.core.backlog.unsent().messages), ([3], 1))
        self.assertEqual(self.review(), [])

    def test_initial_sync_confirms_what_the_neighbour_has(self):
        self.publish(3)
        self.neighbour(3)
        self.assertEqual(self.unconfirmed(), [3])

    def test_neighbour_confirms_nothing_before_the_initial_sync(self):
        self.publish(2)
        line = self.stage.meet(Puppet(0x70), baseline=False)
        self.assertTrue(line.become_neighbour())
        self.confirm(line, 3)
        self.assertEqual(self.unconfirmed(), [1, 2])

    def test_only_an_equal_root_of_a_neighbour_confirms_everything(self):
        line, stranger, core = self.neighbour(), self.stage.meet(Puppet(0x70)), self.stage.core
        self.publish(2)
        root = core.positions.digest.root()
        for sender, streams, left in (stranger, root, [1, 2]), (line, OTHER, [1, 2]), (line, root, []):
            sender.send(wire.Roots(core.membership.digest.root(), streams, False))
            self.assertEqual(self.unconfirmed(), left)

    def test_digest_confirms_everything_only_if_our_bucket_is_equal(self):
        line = self.neighbour()
        self.publish(2)
        for position, left in (2, [1, 2]), (3, []):
            line.send(digest_of((*self.own, position), (*Puppet(0x70).stream, 5)))
            self.assertEqual(self.unconfirmed(), left)

    def test_confirmed_stream_leaves_no_values_in_the_log(self):
        line = self.neighbour()
        self.publish(2)
        self.confirm(line, 3)
        self.assertEqual([name for name in self.stage.log.saved.values if name.startswith("backlog")], [])

    def test_all_own_bundles_in_the_log_of_an_earlier_release_are_unconfirmed(self):
        line, other = self.neighbour(), Puppet(0x70)
        line.send_lines(other.bundle(1))
        self.publish(2)
        self.confirm(line, 3)
        self.restart()
        self.assertEqual(self.unconfirmed(), [])
        del self.stage.log.saved.values["tracks backlog"]
        self.restart()
        self.assertEqual((self.unconfirmed(), self.stage.core.backlog.is_only_copy(other.stream, 1)), ([1, 2], False))
        self.retained_after(AGE / 2)
        self.neighbour(3).send(wire.Frontier([(*self.own, 3)]))
        self.assertEqual(self.retained_after(AGE * 0.9), [1, 2])

    def test_rejoin_with_the_log_of_an_earlier_release_reports_the_discarded_bundles_once(self):
        for keep_unsent, published, reports in (1, 3, [BacklogDropped(3, True)]), (1, 0, []), (0, 3, []):
            self.begin(keep_unsent=keep_unsent)
            self.neighbour().send_lines(Puppet(0x70).bundle(1))
            self.publish(published)
            values = self.stage.log.saved.values
            for name in [name for name in values if "backlog" in name]:
                del values[name]
            for expected in reports, []:
                self.stage = Stage(self.config, log=self.stage.log, now=self.stage.now + 5 * 86_400)
                self.assertEqual([each for each in self.stage.changes if isinstance(each, BacklogDropped)], expected)


class RetentionTests(BacklogCase):
    def test_only_promptly_confirmed_bundles_expire(self):
        line = self.neighbour()
        self.publish(4)
        self.confirm(line, 3)
        self.assertEqual(self.retained_after(LATER), [3, 4])

    def test_unconfirmed_bundles_expire_silently_without_keep_unsent(self):
        self.begin(keep_unsent=0)
        self.publish(2)
        self.assertEqual((self.retained_after(LATER), self.review(), self.unconfirmed()), ([2], [], [2]))

    def test_bundles_confirmed_late_are_released_by_a_confirmation_after_another_retention_age(self):
        self.publish(2)
        self.retained_after(3 * AGE)
        line = self.neighbour(1)
        self.publish(2)
        self.confirm(line, 5)
        self.retained_after(AGE - 1)
        self.confirm(line, 5)
        self.assertEqual((self.unconfirmed(), self.retained_after(LATER - AGE)), ([], [1, 2, 4]))
        self.confirm(line, 2)
        self.assertEqual(self.retained_after(0), [1, 2, 4])
        self.confirm(line, 3)
        self.assertEqual(self.retained_after(0), [4])
        self.restart()
        self.assertEqual(self.stage.core.backlog.bundles.streams(), [])

    def test_late_confirmations_in_steps_are_stored_as_one_range(self):
        self.publish(5)
        line = self.neighbour(1)
        for position in range(2, 7):
            self.stage.stall(1)
            self.confirm(line, position)
        self.assertEqual(sum(name.startswith("backlog") for name in self.stage.log.saved.values), 1)
        self.restart()
        self.assertEqual(self.retained_after(LATER), [1, 2, 3, 4, 5])

    def test_confirmation_is_late_only_if_the_last_neighbour_was_lost_before_it(self):
        for lost, kept in (1, [2]), (2, [1, 2]):
            self.begin()
            lines = [self.neighbour(), self.neighbour()]
            self.publish(2)
            for line in lines[:lost]:
                line.close()
            self.confirm(self.neighbour(1), 3)
            self.assertEqual(self.retained_after(LATER), kept)

    def test_confirmation_is_late_if_the_only_neighbour_was_still_syncing_at_the_broadcast(self):
        line = self.stage.meet(Puppet(0x70), baseline=False)
        self.assertTrue(line.become_neighbour())
        self.publish(2)
        line.go_live()
        self.confirm(line, 3)
        self.assertEqual((self.unconfirmed(), self.retained_after(LATER)), ([], [1, 2]))

    def test_confirmation_is_late_if_neighbours_have_ignored_the_bundles_for_a_whole_review(self):
        for position, kept in (1, [1, 2, 3, 5]), (2, [5]):
            self.begin()
            line = self.neighbour()
            self.publish(3)
            self.review()
            self.confirm(line, position)
            self.review()
            self.publish(2)
            self.confirm(line, 6)
            self.assertEqual(self.retained_after(LATER), kept)

    def test_stream_that_was_confirmed_late_may_expire_only_while_there_is_a_neighbour(self):
        self.publish(2)
        line, backlog = self.neighbour(2), self.stage.core.backlog
        self.assertEqual(backlog.lasting_streams(), {self.own})
        self.confirm(line, 3)
        self.assertEqual(backlog.lasting_streams(), set())
        line.close()
        self.assertEqual(backlog.lasting_streams(), {self.own})


class CoveredTests(BacklogCase):
    """A new peer reports its baseline as its position, without having the earlier bundles."""

    def test_position_of_a_new_peer_confirms_only_bundles_after_its_baseline(self):
        self.publish(3)
        self.serve_baseline()
        line = self.neighbour(4)
        self.publish(2)
        self.confirm(line, 5)
        self.assertEqual(self.stage.core.backlog.unsent(), Unsent(4, self.stage.now - 1.5, 0, skipped=3))
        self.assertEqual(self.retained_after(LATER), [1, 2, 3, 5])
        self.confirm(line, 6)
        self.restart()
        self.assertEqual(self.unconfirmed(), [1, 2, 3])

    def test_neighbour_confirms_the_covered_bundles_that_it_requests_and_they_stay_to_spread(self):
        self.publish(6)
        self.serve_baseline()
        self.retained_after(3 * AGE)
        line = self.neighbour(3)
        line.send(wire.Graft([(*self.own, 3)]))
        line.send(wire.Graft([(*self.own, 4)]))
        self.confirm(line, 5)
        self.assertEqual((self.unconfirmed(), self.retained_after(AGE - 1)), ([1, 2, 5, 6], [1, 2, 3, 4, 5, 6]))
        self.retained_after(LATER - AGE)
        self.confirm(line, 5)
        self.assertEqual(self.retained_after(0), [1, 2, 5, 6])

    def test_neighbour_that_was_linked_at_the_broadcast_confirms_covered_bundles(self):
        line = self.neighbour()
        self.publish(2)
        self.serve_baseline()
        self.confirm(line, 3)
        self.assertEqual(self.unconfirmed(), [])

    def test_covering_is_synced_only_if_the_bundles_have_had_to_wait(self):
        for has_neighbour in True, False:
            self.begin()
            if has_neighbour:
                self.neighbour()
            self.publish(1)
            syncs = []
            self.patch(type(self.stage.log), "require_sync", lambda log, syncs=syncs: syncs.append(log))
            self.stage.core.backlog.on_baseline_served([(*self.own, 2)])
            self.assertEqual(bool(syncs), not has_neighbour)

    def test_short_visits_of_new_peers_add_a_bounded_number_of_ranges_and_lose_no_bundle(self):
        self.patch(backlog_module, "_MAX_RANGES", 3)
        for visit in range(1, 8):
            self.publish(1)
            self.serve_baseline()
            line = self.neighbour(2 * visit)
            self.publish(1)
            self.confirm(line, 2 * visit + 1)
            line.close()
        self.assertEqual(self.unconfirmed(), [1, 3, 5, *range(7, 14)])
        self.assertEqual(sum(name.startswith("backlog") for name in self.stage.log.saved.values), 4)


class LossTests(BacklogCase):
    def setUp(self):
        self.begin(retention_count=3)

    def test_each_delayed_bundle_that_the_log_drops_is_reported_once(self):
        self.publish(5)
        self.retained_after(0)
        self.assertEqual((self.review(), self.review(), self.unconfirmed()), ([2], [2], [3, 4, 5]))
        self.publish(1)
        self.retained_after(0)
        self.assertEqual((self.review(), self.stage.core.backlog.unsent().dropped), ([2, 3], 3))

    def test_loss_is_reported_before_a_new_peer_can_hide_it(self):
        for meet in self.serve_baseline, lambda: self.neighbour(6):
            self.begin(retention_count=3)
            self.publish(5)
            self.retained_after(0)
            meet()
            self.assertEqual(self.stage.core.backlog.dropped, 2)

    def test_bundle_dropped_while_its_confirmation_is_in_transit_is_no_loss(self):
        line = self.neighbour()
        self.publish(5)
        self.assertEqual((self.retained_after(0), self.review()), ([3, 4, 5], []))
        self.assertEqual(self.stage.core.backlog.unsent().messages, 3)
        self.confirm(line, 6)
        self.assertEqual(self.review(), [])

    def test_dropped_bundles_are_a_loss_if_covered_but_not_if_confirmed_late(self):
        for is_covered in True, False:
            self.begin(retention_count=3)
            line = self.neighbour()
            self.publish(1)
            self.confirm(line, 2)
            line.close()
            self.publish(3)
            if is_covered:
                self.serve_baseline()
            line = self.neighbour(2)
            if not is_covered:
                self.confirm(line, 5)
            self.publish(2)
            self.assertEqual(self.retained_after(0), [4, 5, 6])
            self.assertEqual((self.review(), self.review()), ([2], [2]) if is_covered else ([], []))
            self.assertEqual(self.unconfirmed(), [4, 5, 6] if is_covered else [5, 6])


class CountTests(BacklogCase):
    def setUp(self):
        super().setUp()
        self.patch(backlog_module, "_BLOCK_BUNDLES", 4)

    def test_count_and_age_follow_each_confirmation_and_broadcast(self):
        line = self.neighbour()
        for seq in range(1, 12):
            batch = message("a").replace(b"1.5", b"%d" % (BEGINNING - 100 + seq))
            self.stage.perform(self.stage.core.broadcast([batch, batch], self.stage.now))
            self.assertEqual(self.stage.core.backlog.unsent(), Unsent(2 * seq, 99))
        for position in range(2, 12):
            self.confirm(line, position)
            self.assertEqual(self.stage.core.backlog.unsent(), Unsent(2 * (12 - position), 100 - position))
        self.confirm(line, 12)
        self.assertEqual(self.stage.core.backlog.unsent(), Unsent())

    def test_count_of_a_covered_range_shrinks_when_its_end_is_confirmed(self):
        self.publish(3)
        self.serve_baseline()
        self.assertEqual(self.stage.core.backlog.unsent(), Unsent(3, skipped=3))
        line = self.neighbour(3)
        line.send(wire.Graft([(*self.own, 3)]))
        line.send(wire.Positions([(*self.own, 4)], [bucket_of(self.own[0])]))
        self.assertEqual(self.stage.core.backlog.unsent(), Unsent(2, skipped=2))

    def test_count_begins_at_the_first_bundle_that_a_full_log_has_kept(self):
        self.begin(retention_count=4)
        self.publish(5)
        self.assertEqual((self.stage.log.floor(self.own), self.stage.core.backlog.unsent().messages), (2, 4))

    def test_malformed_and_empty_batches_hold_no_messages(self):
        for batch in b'{"id":"%b","values":7}' % (b"0" * 64), message("a").replace(b'"a"', b""):
            self.stage.perform(self.stage.core.broadcast([batch], self.stage.now))
        self.assertEqual(self.stage.core.backlog.unsent(), Unsent())

    def test_large_backlog_is_counted_in_steps_that_a_review_starts(self):
        self.patch(backlog_module, "_COUNT_BYTES", 100)
        for _ in range(15):
            self.stage.broadcast("a", "b", "c")
        self.assertEqual(self.stage.core.backlog.unsent().messages, 3 * 3 + 12)
        self.review()
        self.stage.pass_time(0.1)
        self.assertEqual(self.stage.core.backlog.unsent().messages, 3 * 15)
