"""Tests for catch-up in streams with several holes, for its limits, and for what it asks the overlay to do."""

import attrs

from tests.core.broadcast.test_catchup import CAROL, RETRY_WINDOW, STREAM, CatchUpCase
from tests.core.broadcast.test_dependencies import THIRD, reply
from tests.core.broadcast.test_order import NEW, OLD, OrderCase, bundles, opening
from tests.core.overlay.test_shuffle import SampleStage
from tests.core.puppet import EPOCH, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN

CONFIG = attrs.evolve(LAN, gap_patience=4.0)


class HoleCase(CatchUpCase):
    def setUp(self):
        self.begin()

    def begin(self, **settings):
        self.stage = (SampleStage if "max_known" in settings else Stage)(attrs.evolve(CONFIG, **settings))
        self.one = self.befriend(0x10)

    def respond(self, line, held, end, seconds=0.0):
        """Respond to requests for `seconds`, as a neighbour at position `end` that holds the seqs in `held`."""
        until = self.stage.now + seconds
        while True:
            while requests := [seq for streams in self.grafts(line) for _, _, seq in streams if seq < end]:
                seq = requests[-1]
                while seq in held:
                    line.send_lines(CAROL.bundle(seq))
                    seq += 1
                if seq < end:
                    line.send(wire.Floor(*STREAM, seq, min([each for each in held if each > seq], default=end), end))
            if self.stage.now >= until:
                return
            self.stage.pass_time(0.25)

    def announce(self, line, end):
        line.send(wire.Frontier([(*STREAM, end)]))

    @property
    def gaps(self):
        return [(gap.first, gap.last) for gap in self.stage.gaps]

    def record(self, event):
        """Return a list that collects the arguments of an event for the overlay."""
        calls = []
        self.patch(type(self.stage.core.catchup.events), event, lambda _, argument: calls.append(argument))
        return calls


class SeveralHolesTests(HoleCase):
    """A neighbour with a validator has a hole for each invalid bundle."""

    def respond_until_gap(self, held, end):
        """Return the seconds until the next gap is reported."""
        began, count = self.stage.now, len(self.gaps)
        while len(self.gaps) == count and self.stage.now < began + 30:
            self.respond(self.one, held, end, 0.25)
        return self.stage.now - began

    def test_one_search_covers_all_holes_below_the_position_at_its_start(self):
        self.announce(self.one, 8)
        self.assertGreater(self.respond_until_gap({2, 4, 7}, 8), CONFIG.gap_patience)
        self.assertEqual((self.gaps, self.stage.seqs(STREAM)), ([(1, 1), (3, 3), (5, 6)], [2, 4, 7]))
        self.assertEqual((self.wants, self.stage.counts["gaps"]), (0, 3))

    def test_buffered_bundles_pass_the_holes_without_further_delay(self):
        self.one.send_lines(*map(CAROL.bundle, (2, 4, 6)))
        self.respond_until_gap({2, 4, 6}, 7)
        self.assertEqual(self.gaps, [(1, 1), (3, 3), (5, 5)])

    def test_hole_that_appeared_during_the_search_gets_its_own(self):
        self.announce(self.one, 4)
        self.respond(self.one, {2, 3}, 4, 3)
        self.respond_until_gap({2, 3, 5}, 6)
        self.assertEqual(self.gaps, [(1, 1)])
        self.assertGreaterEqual(self.respond_until_gap({2, 3, 5}, 6), CONFIG.gap_patience)
        self.assertEqual(self.gaps, [(1, 1), (4, 4)])

    def test_holes_are_passed_at_a_third_of_the_request_rate(self):
        self.begin(requests_burst=30, requests_rate=6.0)
        held = {*range(2, 60, 2)}
        self.announce(self.one, 59)
        self.respond_until_gap(held, 59)
        self.assertApproximates(len(self.gaps), 1 + 10, 1)
        self.respond(self.one, held, 59, 3)
        self.assertApproximates(len(self.gaps), 1 + 10 + 3 * 2, 2)
        self.assertIsNone(self.one.ended)

    def test_search_no_longer_counts_after_six_gap_timeouts(self):
        self.begin(requests_burst=30, requests_rate=3.0)
        held = {*range(2, 100, 2)}
        self.announce(self.one, 99)
        self.respond_until_gap(held, 99)
        began = self.stage.now
        while (pause := self.respond_until_gap(held, 99)) < CONFIG.gap_patience:
            pass
        self.assertApproximates(self.stage.now - pause - began, 6 * CONFIG.gap_patience, 2)

    def test_later_hole_gets_its_own_search_while_a_neighbour_that_is_ahead_has_not_responded(self):
        self.announce(self.one, 6)
        self.respond(self.one, {2}, 6, CONFIG.gap_patience - 1)
        self.announce(self.befriend(0x11), 6)
        self.respond_until_gap({2, 5}, 6)
        self.assertGreaterEqual(self.respond_until_gap({2, 5}, 6), CONFIG.gap_patience)

    def test_neighbour_that_has_the_bundle_of_a_later_hole_is_asked_for_it(self):
        self.begin(requests_burst=30, requests_rate=3.0)
        held = {*range(2, 40, 2)}
        self.announce(self.one, 39)
        self.respond_until_gap(held, 39)
        two, count = self.befriend(0x11, self.stage.core.positions.of(STREAM)), len(self.gaps)
        self.announce(two, 39)
        for _ in range(8):
            self.respond(self.one, held, 39)
            self.respond(two, range(39), 39, 0.25)
        self.assertEqual((len(self.gaps), self.stage.core.positions.of(STREAM)), (count, 39))


class FullLogTests(HoleCase):
    """The neighbour's log has dropped the first bundles, and some of those are in the reorder buffer."""

    def search(self, first, end, *buffered):
        """Report a floor until the search ends. Return the seqs that the peer then requests."""
        self.one.send_lines(*buffered)
        self.announce(self.one, end)
        for _ in range(round(2 * CONFIG.gap_patience / 0.25)):
            requests = self.requests()
            if self.gaps or max(requests, default=1) > 1:
                return requests
            if requests:
                self.one.send(wire.Floor(*STREAM, 1, first, end))
            else:
                self.stage.pass_time(0.25)
        raise self.failureException("The search has not ended.")

    def requests(self):
        return [seq for streams in self.grafts(self.one) for *stream, seq in streams if (*stream,) == STREAM]

    def test_buffered_bundle_above_the_floor_does_not_extend_the_gap(self):
        self.assertEqual(self.search(10, 20, *map(CAROL.bundle, (2, 15))), [10])
        self.assertEqual(self.gaps, [(1, 1)])

    def test_buffered_bundle_at_the_floor_is_not_requested_again(self):
        self.assertNotIn(10, self.search(10, 20, *map(CAROL.bundle, (2, 10))))
        self.assertEqual(self.gaps, [(1, 1), (3, 9)])

    def test_neighbour_with_an_empty_log_is_not_asked_to_end_the_gap(self):
        self.assertEqual(self.search(10, 10, CAROL.bundle(2)), [3])

    def test_buffered_reply_below_the_floor_keeps_waiting_for_its_question(self):
        self.one.send(wire.JoinedInNetwork(THIRD.record()))
        self.search(10, 20, CAROL.bundle(2), reply(CAROL, 3, (THIRD, 1)), CAROL.bundle(5))
        self.assertEqual((self.gaps, self.stage.seqs(STREAM)), ([(1, 1)], [2]))
        self.one.send_lines(THIRD.bundle(1))
        self.assertEqual(self.stage.seqs(STREAM), [2, 3])

    def test_bundle_that_expires_just_after_the_buffered_ones_is_not_sought_at_level_neighbours(self):
        self.search(3, 5, *map(CAROL.bundle, (2, 3)))
        level = self.befriend(0x11, 4)
        self.one.send(wire.Floor(*STREAM, 4, 8, 20))
        self.respond(self.one, range(8, 20), 20, RETRY_WINDOW)
        self.assertEqual((self.gaps, self.grafts(level)), ([(1, 1), (4, 7)], []))

    def test_hole_that_ends_exactly_at_a_buffered_bundle_does_not_exempt_the_next_from_its_search(self):
        """Such holes come from a validator. Without a search that covers them, each would cost a graft timeout."""
        self.search(2, 4, CAROL.bundle(2))
        self.one.send(wire.Floor(*STREAM, 3, 4, 9))
        self.respond(self.one, {2, 4, 6, 8}, 9, CONFIG.gap_patience - 1)
        self.assertEqual(self.gaps, [(1, 1)])
        self.respond(self.one, {2, 4, 6, 8}, 9, 8)
        self.assertEqual(self.stage.seqs(STREAM), [2, 4, 6, 8])

    def test_hole_after_a_bundle_that_the_neighbour_has_served_gets_its_own_search(self):
        self.search(2, 4, CAROL.bundle(2))
        self.announce(self.one, 9)
        self.one.send_lines(CAROL.bundle(3))
        self.one.send(wire.Floor(*STREAM, 4, 8, 9))
        self.respond(self.one, {2, 3, 8}, 9, CONFIG.gap_patience - 1)
        self.assertEqual((self.gaps, self.stage.seqs(STREAM)), ([(1, 1)], [2, 3]))

    def test_late_requests_of_one_gap_do_not_count_against_the_next(self):
        [seq] = self.search(3, 1000)
        for _ in range(2):
            for _ in range(3):
                self.one.send(wire.Floor(*STREAM, seq, seq + 1, 1000))
                self.assertEqual(self.requests(), [seq := seq + 1])
            self.one.send_lines(CAROL.bundle(seq))
            self.one.send(wire.Floor(*STREAM, seq + 1, seq + 5, 1000))
            self.assertEqual(self.requests(), [seq := seq + 5])


class SearchTests(HoleCase):
    def test_origin_is_sought_at_a_limited_rate_once_a_round_has_failed(self):
        sought = self.record("on_unavailable")
        self.announce(self.one, 5)
        self.stage.pass_time(RETRY_WINDOW)
        self.assertEqual(sought, [])
        self.respond(self.one, {3, 4}, 5, 3)
        self.assertEqual(sought, [CAROL.peer] * 6)
        self.stage.core.catchup.graft_timeout.add_sample(0)  # which makes the retries four times as frequent
        self.respond(self.one, {3, 4}, 5, 1)
        self.assertEqual(sought, [CAROL.peer] * 8)

    def test_origin_is_needed_until_it_has_reported_the_hole_itself(self):
        carol, catchup = self.stage.befriend(CAROL), self.stage.core.catchup
        self.announce(self.one, 5)
        self.assertFalse(catchup.needs_origin(STREAM))
        self.respond(self.one, {2}, 5, 3)
        self.assertTrue(catchup.needs_origin(STREAM))
        carol.send(wire.Floor(*STREAM, 1, 2, 5))
        self.assertFalse(catchup.needs_origin(STREAM))

    def test_unconfirmed_end_of_a_live_stream_asks_for_a_link_to_its_origin(self):
        unconfirmed = self.record("on_gap_unconfirmed")
        self.one.send(wire.JoinedInNetwork(CAROL.record()))
        self.announce(self.one, 5)
        self.respond(self.one, set(), 5, 8)
        self.assertEqual((unconfirmed, self.gaps, self.wants), ([CAROL.peer], [], 0))
        self.assertGreater(self.stage.core.promises.penalty(self.one.number), 1)

    def test_origin_is_probed_after_each_attempt_that_ends_without_its_confirmation(self):
        """The gap timeout has passed already, so a later attempt has no search during which the origin is probed."""
        self.one.send(wire.JoinedInNetwork(CAROL.record()))
        self.announce(self.one, 5)
        self.respond(self.one, set(), 5, 8)
        probed = []
        self.patch(type(self.stage.core.detection), "seek", lambda _, origin: probed.append(origin))
        self.announce(self.one, 5)
        self.respond(self.one, set(), 5, 3)
        self.assertEqual((probed, self.wants), ([CAROL.peer], 0))
        self.assertTrue(self.stage.core.catchup.needs_origin(STREAM))

    def test_origin_is_not_probed_beyond_the_rate_limit(self):
        unconfirmed = self.record("on_gap_unconfirmed")
        self.stage.core.catchup._origin_probes.take("", self.stage.now + 1_000)
        self.one.send(wire.JoinedInNetwork(CAROL.record()))
        self.announce(self.one, 5)
        self.respond(self.one, set(), 5, 8)
        self.assertEqual((unconfirmed, self.gaps, self.wants), ([], [], 0))

    def test_only_the_origin_confirms_a_gap_without_being_a_neighbour(self):
        self.one.send(wire.JoinedInNetwork(CAROL.record()))
        self.announce(self.one, 5)
        self.respond(self.one, set(), 5, 8)
        for puppet, gaps in (Puppet(0x11), []), (CAROL, [(1, 4)]):
            self.stage.meet(puppet).send(wire.Floor(*STREAM, 1, 5, 5))
            self.announce(self.one, 5)
            self.respond(self.one, set(), 5, 3)
            self.assertEqual(self.gaps, gaps)

    def test_origin_outside_the_sample_counts_as_gone_only_if_most_neighbours_lack_its_stream(self):
        for others, has_later, gaps in (0, False, [(1, 4)]), (1, False, []), (1, True, [(1, 4)]):
            self.begin(max_known=50, retention_age=1.0)  # The origin cannot return with the bundles.
            for number in range(others):
                self.befriend(0x11 + number)
            if has_later:
                self.one.send_lines(CAROL.bundle(1, epoch=EPOCH + 1))
            self.announce(self.one, 5)
            self.respond(self.one, set(), 5, 10)
            self.assertEqual(self.gaps, gaps)

    def test_search_that_was_abandoned_long_ago_does_not_shorten_the_next(self):
        self.announce(self.one, 5)
        self.respond(self.one, {3, 4}, 5, 3)
        self.one.close()
        self.stage.pass_time(CONFIG.gap_patience + 1)
        two = self.befriend(0x11)
        self.announce(two, 5)
        self.respond(two, {3, 4}, 5, CONFIG.gap_patience)
        self.assertEqual(self.gaps, [])

    def test_progress_restarts_the_gap_timeout(self):
        self.announce(self.one, 5)
        self.respond(self.one, {3, 4}, 5, 3)
        self.stage.pass_time(1)
        self.one.send_lines(CAROL.bundle(1))
        self.respond(self.one, {3, 4}, 5, CONFIG.gap_patience - 0.5)
        self.assertEqual(self.gaps, [])
        self.respond(self.one, {3, 4}, 5, 5)
        self.assertEqual(self.gaps, [(2, 2)])

    def test_gap_is_reported_for_the_bundles_before_a_buffered_one_if_the_floor_is_higher(self):
        self.one.send_lines(CAROL.bundle(2))
        self.respond(self.one, {4}, 5, 10)
        self.assertEqual((self.gaps, self.stage.seqs(STREAM)), ([(1, 1), (3, 3)], [2, 4]))


class RequestRuleTests(HoleCase):
    def test_floor_beyond_our_position_starts_a_request(self):
        for following, requests in (1, []), (4, [[(*STREAM, 1)]]):
            self.one.send(wire.Floor(*STREAM, 1, following, following))
            self.assertEqual(self.grafts(self.one), requests)

    def test_neighbour_that_takes_back_its_announcement_is_replaced_at_once(self):
        two = self.befriend(0x11)
        self.announce(self.one, 5)
        self.stage.pass_time(RETRY_WINDOW)
        self.announce(two, 5)
        self.one.send(wire.Floor(*STREAM, 1, 1, 1))
        self.assertEqual(self.grafts(two), [[(*STREAM, 1)]])
        two.send(wire.Floor(*STREAM, 1, 1, 1))
        self.assertEqual(self.wants, 0)

    def test_lower_announcement_does_not_cancel_a_higher_one(self):
        self.announce(self.one, 5)
        self.announce(self.one, 2)
        self.one.send_lines(CAROL.bundle(1))
        self.stage.pass_time(RETRY_WINDOW)
        self.assertEqual(self.grafts(self.one), [[(*STREAM, 2)]])

    def test_loss_of_a_link_that_was_not_asked_causes_no_second_request(self):
        two, three = self.befriend(0x11), self.befriend(0x12)
        self.announce(self.one, 5)
        self.stage.pass_time(LAN.graft_timeout)
        for line in two, three:
            self.announce(line, 5)
        two.close()
        self.assertEqual((len(self.grafts(self.one)), self.grafts(three)), (1, []))

    def test_progress_postpones_the_request_for_the_next_announced_bundle(self):
        self.announce(self.one, 5)
        self.stage.pass_time(0.75 * LAN.graft_timeout)
        self.one.send_lines(CAROL.bundle(1))
        self.stage.pass_time(LAN.graft_timeout)
        self.assertEqual(self.grafts(self.one), [])

    def test_immediate_request_is_sent_once_and_not_during_a_search(self):
        catchup = self.stage.core.catchup

        def request_now():
            catchup.request_now(STREAM)
            self.stage.perform(self.stage.core.wake(self.stage.now))
            return len(self.grafts(self.one))

        self.assertEqual(request_now(), 0)
        self.announce(self.one, 5)
        self.assertEqual((catchup.has_asked(STREAM), request_now(), request_now()), (False, 1, 0))
        self.assertTrue(catchup.has_asked(STREAM))
        self.one.send(wire.Floor(*STREAM, 1, 3, 5))
        self.assertEqual(request_now(), 0)

    def test_requested_bundles_are_exempt_from_the_line_rate_up_to_a_budget(self):
        for is_requested, budget, is_paused in (True, 100, False), (False, 100, True), (True, 5, True):
            self.begin(lines_burst=40, lines_rate=1.0, served_burst=budget)
            self.announce(self.one, 61)
            self.stage.pass_time(RETRY_WINDOW if is_requested else 0)
            for seq in range(1, 61):
                self.one.send_lines(CAROL.bundle(seq))
            self.assertEqual(bool(self.stage.pauses), is_paused)

    def test_neighbour_with_the_most_wanted_streams_gives_up_its_newest_until_shares_are_equal(self):
        self.begin(max_wants=5)
        two, streams = self.befriend(0x11), [Puppet(0x90 + number).stream for number in range(10)]
        self.one.send(wire.Frontier([(*stream, 2) for stream in streams[:5]]))
        two.send(wire.Frontier([(*stream, 2) for stream in streams[5:]]))
        self.assertEqual([*self.stage.core.catchup.wants], streams[:3] + streams[5:7])

    def test_announced_streams_of_unknown_origins_count_against_the_neighbours_allowance_once(self):
        self.begin(introductions_burst=2)
        puppets = [Puppet(0x90 + number) for number in range(3)]
        self.one.send(wire.Frontier([(*puppets[0].stream, 2)]))
        self.one.send_lines(puppets[0].bundle(1))
        self.one.send(wire.Frontier([(*puppet.stream, 2) for puppet in puppets]))
        self.assertEqual((self.wants, self.stage.counts["streams_over_rate"]), (1, 1))
        self.one.send_lines(*(puppet.bundle(1) for puppet in puppets))
        self.assertEqual([bundle.origin for bundle in self.stage.received], [puppets[0].peer, puppets[1].peer])

    def test_early_bundle_is_not_buffered_if_its_stream_cannot_be_requested(self):
        self.begin(max_wants=1)
        self.one.send_lines(CAROL.bundle(2), Puppet(0x90).bundle(2))
        self.assertEqual([*self.stage.core.eager_push.reorder_buffer.streams], [STREAM])

    def test_ban_cancels_the_requests_and_promises_of_that_origin_only(self):
        other = Puppet(0x90).stream
        self.one.send(wire.Frontier([(*STREAM, 5), (*other, 5)]))
        self.one.send_lines(CAROL.bundle(3))
        self.stage.pass_time(RETRY_WINDOW)
        core = self.stage.core
        self.stage.perform(core.ban(CAROL.peer, "spam", 60, self.stage.now))
        self.assertEqual(([*core.catchup.wants], [*core.promises.expected[self.one.number]]), ([other], [other]))
        self.assertEqual(core.eager_push.reorder_buffer.count, 0)


class HeldStreamTests(OrderCase):
    config = CONFIG

    def test_held_stream_is_counted_once_and_its_rest_is_requested_at_its_release(self):
        self.bob.send_lines(opening(NEW, {OLD: 3}), *bundles(NEW, 3))
        self.stage.pass_time(1)
        self.assertEqual((self.requested(self.bob) - {OLD}, self.stage.counts["streams_held"]), (set(), 1))
        self.alice.send_lines(*bundles(OLD, 2))
        self.assertEqual((self.delivered, NEW in self.requested(self.bob)), ([(OLD, 2), (NEW, 1)], True))

    def test_named_predecessor_gets_room_in_a_full_table(self):
        self.config = attrs.evolve(CONFIG, max_wants=1)
        self.setUp()
        self.bob.send(wire.Frontier([(*Puppet(0x40).stream, 2)]))
        self.bob.send_lines(opening(NEW, {OLD: 3}))
        self.assertIn((CAROL.peer, OLD), self.stage.core.catchup.wants)

    def test_released_stream_that_is_complete_is_not_requested(self):
        self.bob.send_lines(opening(NEW, {OLD: 3}))
        self.alice.send_lines(*bundles(OLD, 2))
        self.assertEqual((self.delivered, self.requested(self.alice)), ([(OLD, 2), (NEW, 1)], set()))

    def test_held_stream_is_dropped_with_a_predecessor_that_was_forgotten(self):
        self.bob.send_lines(opening(NEW, {OLD: 3}))
        self.stage.core.catchup.forget((CAROL.peer, OLD))
        self.stage.pass_time(1)
        self.assertEqual((self.delivered, self.stage.core.catchup.wants), ([], {}))

    def test_gap_before_a_named_end_spares_a_buffered_bundle(self):
        self.alice.send_lines(*bundles(OLD, 3))
        self.bob.send_lines(opening(NEW, {OLD: 6}))
        self.alice.close()
        self.stage.pass_time(4 * CONFIG.gap_patience)
        self.assertEqual([(gap.first, gap.last) for gap in self.stage.gaps], [(2, 2), (4, 5)])
        self.assertEqual(self.delivered, [(OLD, 3), (NEW, 1)])
