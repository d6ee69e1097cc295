"""Tests for the local peer's stream: its epoch, the check for a stale log, and what neighbours have been sent."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.broadcast.test_forwarding import PushCase
from tests.core.puppet import BEGINNING, EPOCH, FIRST, OWN, Puppet, Stage, message
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Fork
from twisted_p2p.core.config import LAN

ALICE, BOB, TWIN = Puppet(0x10), Puppet(0x20), Puppet(0x80)


class OwnStreamCase(SynchronousTestCase):
    def setUp(self):
        self.stage = Stage()
        self.line, self.old = self.stage.befriend(ALICE), self.own

    @property
    def own(self):
        return self.stage.core.eager_push.own

    def restart(self, now=BEGINNING + 1):
        self.stage = Stage(log=self.stage.log, now=now)

    def publish(self, texts):
        for text in texts:
            self.stage.broadcast(text)

    def logged(self, stream):
        return [
            batch
            for line in self.stage.log.read(stream, 1, 100_000)
            for batch in wire.message_batches(wire.read_bundle(line).messages)
        ]


class StaleLogTests(OwnStreamCase):
    """The peer has broadcast two bundles, restarts, and broadcasts two more before it has a neighbour."""

    def setUp(self):
        super().setUp()
        self.publish("ab")
        self.restart()
        self.publish("cd")

    def test_neighbour_that_is_not_beyond_the_restart_confirms_the_stream_for_good(self):
        self.stage.befriend(ALICE, (*self.old, 3))
        self.stage.befriend(BOB, (*self.old, 5))
        self.assertEqual((self.own, len(self.logged(self.old))), (self.old, 4))

    def test_neighbour_beyond_the_restart_moves_the_new_messages_to_a_new_stream(self):
        line = self.stage.befriend(ALICE, (*self.old, 4))
        self.assertEqual((self.logged(self.old), self.logged(self.own)), ([*map(message, "ab")], [*map(message, "cd")]))
        self.assertEqual((self.stage.core.positions.of(self.old), self.stage.counts["fell_behind_itself"]), (3, 1))
        line.send_lines(TWIN.bundle(3, epoch=self.old[1]))
        self.assertEqual((self.stage.core.positions.of(self.old), self.stage.forks), (4, []))

    def test_neighbour_that_lacks_the_stream_confirms_it(self):
        line = self.stage.meet(ALICE, baseline=False)
        line.become_neighbour()
        line.send(wire.Digest("streams", {}), wire.Positions([], [0x80]))
        self.assertEqual((line.is_live, self.own), (True, self.old))

    def test_equal_digest_reveals_a_stale_log_too(self):
        self.stage.befriend(ALICE)
        self.assertEqual(self.logged(self.own), [*map(message, "cd")])

    def test_bundles_stay_unproven_across_another_restart(self):
        self.restart(BEGINNING + 2)
        self.publish("e")
        self.stage.befriend(ALICE, (*self.old, 4))
        self.assertEqual(self.logged(self.own), [*map(message, "cde")])

    def test_position_that_we_have_served_as_a_baseline_reveals_nothing(self):
        self.stage.meet(BOB, baseline=False).send(wire.GiveNodesInNetwork())
        self.stage.befriend(ALICE, (*self.old, 5))
        self.assertEqual(self.own, self.old)


class EpochTests(OwnStreamCase):
    def test_new_stream_follows_the_last_one_although_the_clock_has_gone_back(self):
        for step in range(1, 4):
            self.stage.log.saved.is_whole = False
            self.restart(BEGINNING - 100)
            self.assertEqual(self.own[1], self.old[1] + step)

    def test_new_stream_is_above_a_later_stream_of_ours_that_a_neighbour_delivers(self):
        for epoch in FIRST + 5_000, FIRST + 7_001:
            self.line.send_lines(TWIN.bundle(1, epoch=epoch))
            self.stage.pass_time(0)
            self.assertEqual((self.own[1], self.stage.received), (epoch + 1, []))

    def test_stream_after_a_restart_is_above_every_stream_of_ours_in_the_log(self):
        self.line.send_lines(TWIN.bundle(1, epoch=FIRST + 5_001))
        self.stage.log.saved.values["epoch"] = self.old[1]
        self.restart(BEGINNING - 100)
        self.assertEqual(self.own[1], FIRST + 5_002)

    def test_first_bundle_names_the_most_recent_streams_up_to_a_quarter_of_the_limit(self):
        self.stage = Stage(attrs.evolve(LAN, max_epochs=9))
        for epoch, position in (1, 5), (2, 6), (3, 7), (4, 1):
            self.stage.core.positions.move((OWN, epoch), position)
        self.assertEqual(self.stage.core.eager_push.order.predecessors(self.own), {2: 6, 3: 7})

    def test_overtaking_reports_a_fork_only_if_other_peers_have_bundles_of_the_current_stream(self):
        for texts in "", "a":
            self.setUp()
            self.publish(texts)
            self.line.send_lines(TWIN.bundle(1, epoch=FIRST + 5_000))
            self.publish("b")
            first = wire.read_bundle(self.stage.log.read(self.own, 1, 1)[0])
            self.assertEqual(wire.reports_fork(1, first.messages), bool(texts))
            self.assertEqual((self.logged(self.old), self.logged(self.own)), ([*map(message, texts)], [message("b")]))

    def test_overtaking_moves_the_bundles_that_were_broadcast_without_a_neighbour(self):
        self.publish("a")
        self.line.close()
        self.publish("bc")
        self.stage.befriend(BOB, (*self.old, 2), (OWN, FIRST + 5_000, 2))
        self.assertEqual((self.logged(self.old), self.logged(self.own)), ([message("a")], [*map(message, "bc")]))

    def test_foreign_bundle_in_our_stream_is_reported_as_a_fork(self):
        line = TWIN.bundle(1, epoch=self.old[1])
        self.line.send_lines(line)
        self.assertEqual((self.stage.forks, self.stage.counts["own_forks"]), ([Fork(*self.old, 1, b"", line)], 1))

    def test_gap_in_our_stream_starts_a_new_one(self):
        self.stage.core.eager_push.skip_to(self.old, 5)
        self.assertGreater(self.own, self.old)


class PackingTests(SynchronousTestCase):
    def test_bundle_takes_batches_and_their_separators_up_to_exactly_its_size(self):
        size = 3 * (len(message("a" * 400)) + 1)
        for limit, counts in (size, [3, 3, 1]), (size - 1, [2, 2, 2, 1]):
            stage = Stage(attrs.evolve(LAN, bundle_bytes=limit))
            stage.broadcast(*["a" * 400] * 7)
            lines = stage.log.read(stage.core.eager_push.own, 1, 100_000)
            self.assertEqual([len(wire.batches_of(line)) for line in lines], counts)


class ReceivingTests(PushCase):
    def test_early_bundle_is_not_sent_back_to_its_sender_when_it_is_released(self):
        self.to_alice.send_lines(self.carol.bundle(2))
        self.to_carol.send_lines(self.carol.bundle(1))
        self.assertEqual((self.to_alice.take_seqs(), self.to_bob.take_seqs()), ([], [1, 2]))

    def test_known_origin_starts_a_stream_although_the_neighbour_has_used_its_allowance(self):
        self.begin(attrs.evolve(LAN, introductions_burst=1))
        self.to_alice.send_lines(Puppet(0x90).bundle(1), Puppet(0x91).bundle(1), self.carol.bundle(1))
        self.assertEqual([each.origin for each in self.stage.received], [Puppet(0x90).peer, self.carol.peer])

    def test_eviction_is_remembered_across_a_restart(self):
        config = attrs.evolve(LAN, max_streams=2)
        self.begin(config)
        for number in range(3):
            self.to_alice.send_lines(Puppet(0x90 + number).bundle(1, epoch=EPOCH + number))
        self.assertEqual(
            (self.stage.counts["streams_displaced"], self.stage.log.floor((Puppet(0x90).peer, EPOCH))), (1, 0)
        )
        stage = Stage(config, log=self.stage.log, now=self.stage.now + 1)
        stage.befriend(ALICE).send_lines(Puppet(0xA0).bundle(1), Puppet(0xA1).bundle(1, epoch=EPOCH + 1))
        self.assertEqual([each.origin for each in stage.received], [Puppet(0xA1).peer])
        self.assertEqual(stage.counts["streams_forgotten"], 1)

    def test_failed_search_for_streams_to_evict_is_repeated_only_after_a_pause(self):
        self.begin(attrs.evolve(LAN, max_streams=1))
        self.to_bob.send_lines(self.bob.bundle(1), self.alice.bundle(1))
        self.to_bob.send(wire.Disconnect(self.bob.record(2, "left")))
        for pause, seqs in (9, []), (2, [1]):
            self.stage.pass_time(pause)
            self.to_alice.send_lines(self.alice.bundle(1))
            self.assertEqual(self.stage.seqs(self.alice.stream), seqs)

    def test_our_own_streams_are_never_evicted(self):
        self.begin(attrs.evolve(LAN, max_streams=1))
        self.stage.broadcast("a")
        self.to_alice.send_lines(Puppet(0x90).bundle(1, epoch=FIRST + 1))
        self.assertEqual((self.stage.received, self.stage.counts["streams_full"]), ([], 1))

    def test_replaced_stream_is_removed_from_the_log(self):
        self.begin(attrs.evolve(LAN, max_epochs=4))
        for epoch in range(EPOCH, EPOCH + 5):
            self.to_alice.send_lines(self.carol.bundle(1, epoch=epoch))
        floors = [self.stage.log.floor((self.carol.peer, epoch)) for epoch in range(EPOCH, EPOCH + 5)]
        self.assertEqual((floors, self.stage.counts["streams_replaced"]), ([0, 1, 1, 1, 1], 1))
