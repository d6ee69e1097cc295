"""Tests for the comparison of idle streams: what a peer lists, and how far it trusts a neighbour's list."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import FIRST, OWN, Puppet, Stage, peer_id
from twisted_p2p.core import wire
from twisted_p2p.core.broadcast.idle_server import PAGE, PAGE_INTERVAL, PAGES_BURST, RECENTLY_FORGOTTEN
from twisted_p2p.core.broadcast.idle_streams import _PAUSE, _RETRY_DELAY
from twisted_p2p.core.broadcast.positions import MAX_TOMBSTONES, period_of
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.reachability_format import MIN_LEVEL

DAY = 86_400
ALICE, BOB = Puppet(0x10), Puppet(0x20)
EVERYTHING = wire.GiveIdle([], 100 * DAY, 0)


def departed(number):
    """Return a sender that has started shortly after the peer under test."""
    puppet = Puppet(number)
    puppet.epoch = FIRST + 1_000 * number
    return puppet


GONE = departed(0x30)


def invented(count, first=0):
    return [(f"{number:064x}", FIRST + 1 + number) for number in range(first, first + count)]


class IdleCase(SynchronousTestCase):
    def setUp(self, config=LAN, age=3 * DAY):
        self.stage = Stage(config)
        self.stage.stall(age)
        self.stage.pass_time(0)
        self.sync, self.positions = self.stage.core.idle_streams, self.stage.core.positions

    def link(self, puppet=ALICE):
        """Return a new neighbour link, and the requests that the core has sent on it."""
        line = self.stage.meet(puppet, baseline=False)
        self.assertTrue(line.become_neighbour())
        line.send(*(each for each in line.peek() if isinstance(each, wire.Digest) and each.of == "streams"))
        return line, line.take_kind(wire.GiveIdle)


class RequestTests(IdleCase):
    def test_new_neighbour_is_asked_and_awaited_until_it_answers(self):
        line, requests = self.link()
        self.assertEqual((requests, self.sync.awaited_links()), ([wire.GiveIdle([], 3 * DAY + 1, 0)], {line.number}))
        line.send(wire.Idle([]))
        self.assertEqual(self.sync.awaited_links(), set())

    def test_completed_comparison_sends_nothing_more_and_leaves_no_timer(self):
        line, _ = self.link()
        line.send(wire.Idle([]))
        self.stage.pass_time(1)
        self.assertEqual([each for each in line.take() if isinstance(each, wire.Idle | wire.GiveIdle)], [])
        self.assertIsNone(self.sync._timer)

    def test_all_tombstones_are_requested_after_being_alone_for_longer_than_the_retention(self):
        for has_neighbour in False, True:
            self.setUp()
            line, _ = self.link(BOB)
            line.send(wire.Idle([]))
            if not has_neighbour:
                line.close()
            self.stage.core.turn.timers.now = self.stage.now = self.stage.now + 31 * DAY
            self.sync.note_company()
            self.assertEqual([each.all_forgotten for each in self.link()[1]], [not has_neighbour])

    def test_older_neighbour_is_not_asked(self):
        self.assertEqual(self.link(Puppet(0x10, level=MIN_LEVEL))[1], [])

    def test_newcomer_and_peer_with_a_short_retention_do_not_ask(self):
        for config, age in (LAN, 9), (attrs.evolve(LAN, retention_age=DAY / 2), 3 * DAY):
            self.setUp(config, age)
            self.assertEqual((self.link()[1], self.sync.awaited_links()), ([], set()))

    def test_silent_neighbour_delays_the_next_by_a_graft_timeout_and_is_not_awaited_for_long(self):
        self.link()
        second, requests = self.link(BOB)
        self.assertEqual(requests, [])
        self.stage.pass_time(LAN.graft_timeout + 0.3)
        self.assertEqual(len(second.take_kind(wire.GiveIdle)), 1)
        second.send(wire.Idle([]))
        self.assertEqual(len(self.sync.awaited_links()), 1)
        self.stage.pass_time(LAN.gap_patience / 2)
        self.assertEqual(self.sync.awaited_links(), set())

    def test_closed_link_is_not_awaited(self):
        self.link()[0].close()
        self.assertEqual(self.sync.awaited_links(), set())

    def test_next_page_is_requested_at_once_only_after_news(self):
        line, _ = self.link()
        line.send(wire.Idle([(*GONE.stream, 2, DAY)], next=7))
        self.assertEqual([each.after for each in line.take_kind(wire.GiveIdle)], [7])
        self.assertEqual(self.sync.awaited_links(), {line.number})
        line.send(wire.Idle([], next=8))
        self.assertEqual((line.take_kind(wire.GiveIdle), self.sync.awaited_links()), ([], set()))
        self.stage.pass_time(_PAUSE + 0.3)
        self.assertEqual([each.after for each in line.take_kind(wire.GiveIdle)], [8])

    def test_flood_of_notices_causes_one_request_after_a_pause(self):
        line, _ = self.link()
        line.send(wire.Idle([]), *[wire.Idle([], changed=True)] * 50)
        self.assertEqual(line.take_kind(wire.GiveIdle), [])
        self.stage.pass_time(_PAUSE + 0.3)
        self.assertEqual(len(line.take_kind(wire.GiveIdle)), 1)

    def test_notice_causes_no_request_while_one_is_unanswered(self):
        line, _ = self.link()
        line.send(wire.Idle([], changed=True))
        self.stage.pass_time(_PAUSE + LAN.graft_timeout)
        self.assertEqual(line.take_kind(wire.GiveIdle), [])


class ListedStreamTests(IdleCase):
    def test_listed_stream_is_fetched_and_retired_and_the_neighbours_are_notified(self):
        line, _ = self.link()
        line.send(wire.Idle([(*GONE.stream, 2, DAY)]))
        self.assertEqual([each.streams for each in line.take_kind(wire.Graft)], [[(*GONE.stream, 1)]])
        line.send_lines(GONE.bundle(1))
        self.stage.pass_time(1)
        self.assertEqual((self.stage.seqs(GONE.stream), self.positions.announces(GONE.stream)), ([1], False))
        self.assertEqual(line.take_kind(wire.Idle), [wire.Idle([], changed=True)])

    def test_unrequested_page_is_ignored(self):
        line, _ = self.link()
        line.send(wire.Idle([]), wire.Idle([(*GONE.stream, 2, DAY)]))
        self.assertEqual(self.stage.core.catchup.wants, {})

    def test_stream_that_was_idle_before_our_first_start_is_not_fetched(self):
        self.link()[0].send(wire.Idle([(*GONE.stream, 2, 4 * DAY)]))
        self.assertEqual(self.stage.core.catchup.wants, {})

    def test_stream_whose_tombstone_may_have_been_evicted_is_not_fetched(self):
        for stream in [GONE.stream, *invented(MAX_TOMBSTONES, first=100)]:
            self.positions.tombstones.add(stream, 2)
        self.link()[0].send(wire.Idle([(*GONE.stream, 2, DAY)]))
        self.assertEqual(self.stage.core.catchup.wants, {})

    def test_own_stream_is_not_fetched(self):
        self.link()[0].send(wire.Idle([(OWN, FIRST + 1_000, 2, DAY)]))
        self.assertEqual(self.stage.core.catchup.wants, {})

    def test_peer_in_its_first_hours_accepts_no_unknown_stream(self):
        self.setUp(age=LAN.announce_age - 1)
        self.link()[0].send(wire.Idle([(*GONE.stream, 2, 0)]))
        self.assertEqual(self.stage.core.catchup.wants, {})

    def test_false_position_moves_nothing_and_is_asked_for_again_later(self):
        line, _ = self.link()
        line.send(wire.Idle([(*GONE.stream, 5_000, DAY)]), wire.Floor(*GONE.stream, 1, 1, 1))
        self.stage.pass_time(_RETRY_DELAY - 5)
        self.assertEqual((self.positions.knows(GONE.stream), self.stage.gaps), (False, []))
        self.assertEqual(line.take_kind(wire.GiveIdle), [])
        self.stage.pass_time(10)
        self.assertEqual(len(line.take_kind(wire.GiveIdle)), 1)

    def test_false_age_does_not_shorten_the_life_of_a_stream(self):
        line, _ = self.link()
        line.send_lines(departed(0x31).bundle(1, epoch=(epoch := int(self.stage.now * 1000))))
        stream = peer_id(0x31), epoch
        self.positions.mark_idle(stream, since := self.stage.now - 5)
        line.send(wire.Idle([(*stream, 3, 29 * DAY)]))
        line.send_lines(departed(0x31).bundle(2, epoch=epoch))
        self.stage.pass_time(0.3)
        self.assertEqual((self.positions.idle_since(stream), self.positions.announces(stream)), (since, True))

    def test_only_a_peer_that_was_absent_exempts_more_than_a_tenth_of_max_streams(self):
        for absence, exempt in (0, 20), (DAY, 100):
            self.setUp(attrs.evolve(LAN, max_streams=200, introductions_burst=5))
            self.link(BOB)[0].close()
            self.stage.stall(absence)
            line, _ = self.link()
            line.send(wire.Idle([(*each, 2, 0) for each in invented(150)]))
            self.assertEqual(len(self.stage.core.catchup.wants), exempt + 5)
            self.assertEqual(self.sync.throttled_neighbours(), [ALICE.peer])

    def test_exempt_stream_without_a_bundle_is_charged_afterwards(self):
        self.setUp(attrs.evolve(LAN, introductions_burst=5))
        line, _ = self.link()
        line.send(wire.Idle([(*each, 2, 0) for each in invented(10)]))
        self.assertTrue(self.stage.core.eager_push.new_streams.may_begin(GONE.stream, ALICE.peer))
        line.send(*(wire.Floor(*each, 1, 1, 1) for each in invented(10)))
        self.stage.pass_time(0.3)
        self.assertFalse(self.stage.core.eager_push.new_streams.may_begin(GONE.stream, ALICE.peer))


class ForgottenStreamTests(IdleCase):
    def gaps(self):
        self.stage.pass_time(LAN.gap_patience + 0.3)
        return [(gap.origin, gap.first, gap.last) for gap in self.stage.gaps]

    def test_missed_stream_gets_a_gap_after_the_gap_timeout(self):
        self.link()[0].send(wire.Idle([], forgotten=[(*GONE.stream, 4)]))
        self.assertEqual((self.stage.gaps, self.sync.pending_gaps()), ([], {GONE.stream: 4}))
        self.assertEqual((self.gaps(), self.sync.pending_gaps()), ([(GONE.peer, 1, 3)], {}))
        self.assertFalse(self.positions.announces(GONE.stream))

    def test_stream_that_another_neighbour_supplies_meanwhile_gets_no_gap(self):
        self.link()[0].send(wire.Idle([], forgotten=[(*GONE.stream, 2)]))
        second, _ = self.link(BOB)
        second.send(wire.Idle([(*GONE.stream, 2, DAY)]))
        second.send_lines(GONE.bundle(1))
        self.assertEqual((self.gaps(), self.stage.seqs(GONE.stream)), ([], [1]))

    def test_streams_of_a_live_origin_and_from_before_our_first_start_get_no_gap(self):
        line, _ = self.link()
        line.send(wire.JoinedInNetwork(GONE.record()))
        line.send(wire.Idle([], forgotten=[(*GONE.stream, 4), (peer_id(0x31), FIRST - 2_000 * DAY, 4)]))
        self.assertEqual((self.sync.pending_gaps(), self.gaps()), ({}, []))

    def test_stream_that_its_live_origin_has_forgotten_gets_a_gap(self):
        line, _ = self.link()
        self.stage.core.membership.merge([ALICE.record()])
        line.send(wire.Idle([], forgotten=[(ALICE.peer, FIRST + 1, 4)]))
        self.assertEqual(self.gaps(), [(ALICE.peer, 1, 3)])

    def test_gap_in_a_live_origins_stream_waits_until_the_stream_has_ended(self):
        line, _ = self.link()
        line.send(wire.JoinedInNetwork(GONE.record()), wire.Idle([], forgotten=[(*GONE.stream, 4)]))
        self.assertEqual(self.gaps(), [])
        self.sync.report_ended_streams()
        self.assertEqual(self.stage.gaps, [])
        line.send_lines(GONE.bundle(1, epoch=GONE.epoch + 1))
        self.sync.report_ended_streams()
        self.assertEqual((self.gaps(), self.stage.core.turn.limits_reached), ([(GONE.peer, 1, 3)], {}))

    def test_stream_that_its_live_origin_continues_gets_no_gap_when_it_ends(self):
        line, _ = self.link()
        line.send(wire.JoinedInNetwork(GONE.record()), wire.Idle([], forgotten=[(*GONE.stream, 4)]))
        self.assertEqual(self.gaps(), [])
        line.send_lines(GONE.bundle(1), GONE.bundle(1, epoch=GONE.epoch + 1))
        self.sync.report_ended_streams()
        self.assertEqual((self.gaps(), self.stage.seqs(GONE.stream)), ([], [1]))

    def test_all_tombstones_are_requested_once_if_a_full_list_has_a_missed_stream(self):
        line, _ = self.link()
        forgotten = [(*each, 2) for each in invented(RECENTLY_FORGOTTEN + 1)]
        line.send(wire.Idle([], forgotten=forgotten[:-1]))
        self.assertEqual([each.all_forgotten for each in line.take_kind(wire.GiveIdle)], [True])
        line.send(wire.Idle([], forgotten=forgotten))
        self.assertEqual((len(self.gaps()), [*self.stage.core.turn.limits_reached]), (100, ["retention_age"]))
        self.assertEqual(line.take_kind(wire.GiveIdle), [])

    def test_short_list_with_a_missed_stream_causes_no_further_request(self):
        line, _ = self.link()
        line.send(wire.Idle([], forgotten=[(*GONE.stream, 4)]))
        self.assertEqual(line.take_kind(wire.GiveIdle), [])

    def test_own_and_announced_streams_get_no_gap(self):
        line, _ = self.link()
        self.positions.move(GONE.stream, 2)
        line.send(wire.Idle([], forgotten=[(*GONE.stream, 4), (OWN, FIRST - 1, 4)]))
        self.assertEqual(self.gaps(), [])

    def test_silent_neighbour_does_not_delay_the_gap(self):
        self.link()[0].send(wire.Idle([], forgotten=[(*GONE.stream, 4)]))
        self.stage.pass_time(LAN.gap_patience - 1)
        self.link(BOB)
        self.stage.pass_time(1.3)
        self.assertEqual(len(self.stage.gaps), 1)

    def test_long_list_without_a_gap_causes_no_warning(self):
        line, _ = self.link()
        line.send(wire.Idle([], forgotten=[(BOB.peer, FIRST + number, 2) for number in range(150)]))
        self.stage.core.membership.merge([BOB.record()])
        self.assertEqual((self.gaps(), self.stage.core.turn.limits_reached), ([], {}))

    def test_gaps_count_against_the_neighbours_rate(self):
        self.setUp(attrs.evolve(LAN, introductions_burst=5))
        self.link()[0].send(wire.Idle([], forgotten=[(*each, 2) for each in invented(50)]))
        self.assertEqual(len(self.gaps()), 5)


class ServerTests(IdleCase):
    def ask(self, request, line=None):
        line = line or self.link()[0]
        line.send(request)
        return line.take_kind(wire.Idle)

    def add(self, streams):
        for stream in streams:
            self.positions.move(stream, 2)
            self.positions.retire(stream, self.stage.now - DAY)

    def test_streams_are_listed_unless_the_hash_is_equal_or_the_requester_is_newer(self):
        self.add([GONE.stream])
        equal = [(period_of(GONE.epoch), self.positions.idle_hashes()[period_of(GONE.epoch)])]
        self.assertEqual(self.ask(EVERYTHING), [wire.Idle([(*GONE.stream, 2, DAY)])])
        self.assertEqual(self.ask(wire.GiveIdle(equal, 100 * DAY, 0)), [wire.Idle([])])
        self.assertEqual(self.ask(wire.GiveIdle([], DAY - 1, 0)), [wire.Idle([])])

    def test_pages_list_each_stream_once(self):
        self.add(streams := invented(PAGE + 1))
        [first] = self.ask(EVERYTHING)
        [last] = self.ask(wire.GiveIdle([], 100 * DAY, first.next))
        self.assertEqual(([each[:2] for each in first.streams + last.streams], last.next), (streams, 0))
        self.assertEqual(len(first.streams), PAGE)

    def test_most_recently_forgotten_streams_come_first(self):
        for stream in reversed(streams := invented(150)):
            self.positions.tombstones.add(stream, 2)
        for wants_all, count in (False, RECENTLY_FORGOTTEN), (True, 150):
            [page] = self.ask(wire.GiveIdle([], DAY, 0, wants_all))
            self.assertEqual([each[:2] for each in page.forgotten], streams[:count])

    def test_stranger_gets_no_answer(self):
        self.assertEqual(self.ask(EVERYTHING, self.stage.meet(BOB)), [])

    def test_requests_beyond_the_rate_share_one_later_answer_also_on_a_new_link(self):
        line, _ = self.link()
        line.send(*[EVERYTHING] * (PAGES_BURST + 50))
        self.assertEqual(len(line.take_kind(wire.Idle)), PAGES_BURST)
        self.stage.pass_time(PAGE_INTERVAL + 0.1)
        self.assertEqual(len(line.take_kind(wire.Idle)), 1)
        line.close()
        self.assertEqual(self.ask(EVERYTHING), [])
        self.assertEqual(len(self.ask(EVERYTHING, self.link(BOB)[0])), 1)
