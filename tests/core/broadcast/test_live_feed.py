"""Tests that a member of an ephemeral group resumes a feed promptly, and skips nothing that may still arrive."""

from tests.core.broadcast.test_catchup import CAROL, STREAM
from tests.core.broadcast.test_holes import HoleCase
from twisted_p2p.core import wire


class LiveFeedTests(HoleCase):
    def setUp(self):
        self.begin(gap_patience=0.0, keep_unsent=0, retention_age=3.0)
        self.one.send_lines(CAROL.bundle(1))

    def test_floor_of_the_origin_resumes_at_its_newest_bundle_without_a_search(self):
        origin = self.stage.befriend(CAROL)
        self.announce(origin, 20)
        origin.send(wire.Floor(*STREAM, 2, 11, 20))
        self.assertEqual((self.grafts(origin)[-1], self.grafts(self.one)), ([(*STREAM, 19)], []))
        origin.send_lines(CAROL.bundle(19))
        self.assertEqual((self.stage.seqs(STREAM), self.gaps), ([1, 19], [(2, 18)]))

    def test_feed_resumes_at_the_newest_bundle_after_a_buffered_one(self):
        origin = self.stage.befriend(CAROL)
        origin.send_lines(CAROL.bundle(3))
        origin.send(wire.Floor(*STREAM, 2, 11, 20))
        self.respond(origin, range(11, 20), 20)
        self.assertEqual(self.stage.seqs(STREAM), [1, 3, 19])

    def test_nothing_is_requested_after_a_gap_that_ends_at_the_newest_bundle(self):
        origin = self.stage.befriend(CAROL)
        origin.send_lines(CAROL.bundle(3))
        origin.send(wire.Floor(*STREAM, 2, 3, 4))
        self.assertEqual((self.stage.seqs(STREAM), self.grafts(self.one)), ([1, 3], []))

    def test_reordering_within_the_retention_causes_no_gap(self):
        self.one.send_lines(CAROL.bundle(3))
        self.stage.pass_time(1.9)
        self.one.send_lines(CAROL.bundle(4), CAROL.bundle(2))
        self.assertEqual((self.stage.seqs(STREAM), self.gaps), ([1, 2, 3, 4], []))

    def test_later_bundles_wait_no_longer_than_the_retention(self):
        for number in 0x20, 0x21, 0x22:
            self.befriend(number)
        self.one.send_lines(CAROL.bundle(3))
        self.stage.pass_time(3.1)
        self.one.send_lines(CAROL.bundle(4))
        self.assertEqual((self.stage.seqs(STREAM), self.gaps), ([1, 3, 4], [(2, 2)]))

    def test_bundle_is_requested_within_the_retention_despite_earlier_delays(self):
        self.stage.core.catchup.graft_timeout.add_sample(10.0)
        self.announce(self.one, 3)
        self.stage.pass_time(2.5)
        self.assertEqual(self.grafts(self.one)[:1], [[(*STREAM, 2)]])

    def test_ordinary_network_waits_beyond_its_own_retention(self):
        self.begin(retention_age=1.0)
        self.one.send_lines(CAROL.bundle(1), CAROL.bundle(3))
        self.stage.pass_time(1.1)
        self.one.send_lines(*map(CAROL.bundle, (4, 2, 3, 4)))
        self.assertEqual((self.stage.seqs(STREAM), self.gaps), ([1, 2, 3, 4], []))
