"""Tests for the graft timeout's estimator, the scores of promises, the budget for requests, and leftover state."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.broadcast.test_catchup import CAROL, RETRY_WINDOW, STREAM
from tests.core.broadcast.test_echo import neighbour
from tests.core.broadcast.test_order import HOLD_TIMEOUT, NEW, OLD, OrderCase, bundles
from tests.core.overlay.test_shuffle import SampleStage
from tests.core.puppet import Puppet, Stage, message
from twisted_p2p.core import wire
from twisted_p2p.core.actions import ReceiptUpdate
from twisted_p2p.core.broadcast.echo import short_id
from twisted_p2p.core.config import LAN


class RequestCase(SynchronousTestCase):
    def setUp(self):
        self.begin()

    def begin(self, **settings):
        self.stage = Stage(attrs.evolve(LAN, **settings))
        self.core, self.one = self.stage.core, self.stage.befriend(Puppet(0x10))
        self.link = self.core.links.by_id[self.one.number]


class EstimatorTests(RequestCase):
    def test_timeout_follows_the_estimator_of_rfc_6298(self):
        estimator = self.core.catchup.graft_timeout
        for sample, mean, deviation in (0.5, 0.5, 0.25), (1.5, 0.625, 0.4375), (0.125, 0.5625, 0.453125):
            estimator.add_sample(sample)
            self.assertEqual(estimator.timeout, mean + 4 * deviation)

    def test_bundle_on_a_link_that_became_eager_after_its_announcement_is_no_sample(self):
        estimator, announced = self.core.catchup.graft_timeout, self.stage.now
        self.stage.pass_time(2)
        estimator.on_made_eager(self.link)
        estimator.on_unrequested_bundle(self.link, announced)
        self.assertEqual(estimator.timeout, LAN.graft_timeout)


class ScoreTests(RequestCase):
    def test_kept_promise_earns_no_credit_and_a_score_decays_to_nothing(self):
        promises, number = self.core.promises, self.one.number
        promises.penalise(self.link, 0.5)
        promises.expect(number, STREAM)
        promises.mark_kept(self.link, STREAM)
        self.assertEqual(promises._scores, {})
        for _ in range(2):
            promises.penalise(self.link, 2)
        self.stage.stall(LAN.promises_decay)
        self.stage.pass_time(0)
        self.assertEqual(promises.penalty(number), LAN.promises_max / 2 - 1)

    def test_unhelpful_report_does_not_reduce_a_high_score(self):
        promises = self.core.promises
        for _ in range(int(LAN.promises_max / 2) + 1):
            promises._mark_broken(self.link)
        score = promises.penalty(self.one.number)
        promises.penalise(self.link, 0.5)
        self.assertEqual(promises.penalty(self.one.number), score)

    def test_link_with_an_overdue_request_is_asked_last(self):
        self.core.promises.expect(self.one.number, STREAM)
        for pause, penalty in (0.5, 0), (0.5, 1):
            self.stage.pass_time(pause * LAN.graft_timeout)
            self.core.turn.timers.advance(self.stage.now, LAN.stall)
            self.assertEqual(self.core.promises.penalty(self.one.number), penalty)

    def test_closed_link_leaves_no_state(self):
        self.stage.befriend(Puppet(0x20))
        self.one.send(wire.Prune(0), wire.Frontier([(*STREAM, 9), (*Puppet(0x40).stream, 9)]))
        self.stage.pass_time(RETRY_WINDOW)
        self.one.send_lines(CAROL.bundle(1))
        self.one.send(wire.GiveNodesInNetwork(history=wire.History(count=1)))
        self.core.antientropy.compare(self.link)
        catchup, promises = self.core.catchup, self.core.promises
        tables = promises.expected, promises._served, catchup.sources._served, catchup.graft_timeout._grafted
        tables += catchup._raised, self.core.eager_push.order._wanted, self.core.antientropy._comparisons
        self.assertTrue(all(tables))
        self.one.close()
        self.assertEqual([table for table in tables if table], [])


class BudgetTests(RequestCase):
    def test_peer_gets_old_bundles_only_within_its_budget_even_on_a_new_link(self):
        self.begin(served_burst=3, served_rate=1.0)
        self.one.send_lines(*map(CAROL.bundle, range(1, 6)))
        for pause, count in (0, 5), (1, 0), (1.5, 5):
            self.stage.pass_time(pause)
            self.core.serving.expire()
            line = self.stage.befriend(Puppet(0x20))
            line.send(wire.Graft([(*STREAM, 1)]))
            self.stage.pass_time(0)
            self.assertEqual(len(line.take_seqs()), count)
            line.close()
        self.assertEqual(self.stage.counts["grafts_over_rate"], 1)

    def test_request_for_an_expired_bundle_does_not_rewind_the_cursor_for_free(self):
        self.begin(served_burst=3, served_rate=0.001, retention_count=5)
        self.one.send_lines(*map(CAROL.bundle, range(1, 11)))
        self.stage.pass_time(0)
        served = 0
        for _ in range(3):
            line = self.stage.befriend(Puppet(0x20))
            for position in (1, self.stage.log.floor(STREAM)):
                line.send(wire.Graft([(*STREAM, position)]))
                self.stage.pass_time(0)
            served += len(line.take_seqs())
            line.close()
        self.assertLessEqual(served, 5)

    def test_request_before_the_initial_sync_is_not_served(self):
        self.one.send_lines(CAROL.bundle(1))
        line = self.stage.meet(Puppet(0x20), baseline=False)
        line.become_neighbour()
        line.send(wire.Graft([(*STREAM, 1)]))
        line.go_live()
        self.stage.pass_time(0)
        self.assertEqual((line.take_seqs(), self.stage.counts["graft_too_early"]), ([], 1))


class HoldTimeoutTests(OrderCase):
    def test_claim_that_was_dropped_long_ago_does_not_shorten_the_next_wait(self):
        for _ in range(2):
            line = self.stage.befriend(Puppet(0x40), (CAROL.peer, OLD, 5))
            line.send_lines(*bundles(NEW, 1))
            line.close()
            self.stage.stall(HOLD_TIMEOUT + 1)
        self.assertEqual(self.delivered, [])


class SampledReceiptTests(SynchronousTestCase):
    def test_peers_outside_the_sample_are_counted_once_and_end_only_copy(self):
        stage = SampleStage(attrs.evolve(LAN, max_known=50))
        line = stage.befriend(neighbour(0x10))
        stage.broadcast("a")
        stage.perform(stage.core.who_has(1, message("a")[wire.BATCH_ID].decode(), 9.0, stage.now))
        [wave] = line.take_kind(wire.Wave)
        line.send(wire.Echo(wave.wave, short_id(CAROL.peer) * 2 + "someone-"))
        receipt = [each.receipt for each in stage.changes if isinstance(each, ReceiptUpdate)][-1]
        self.assertEqual((str(receipt), receipt.only_copy), ("0 of 1 have it, 1 waiting, 2 others have it", False))
