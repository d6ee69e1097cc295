"""A gap waits for as long as its departed sender can still supply the messages.

Bob is off while Alice broadcasts. Carol joins afterwards, so she knows Alice's position but has none of the messages.
Alice then leaves, and Bob returns.
"""

import itertools
from functools import partial

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.sim.time_lapse import DAY, HOUR, Inbox, pass_time
from twisted_p2p import LAN
from twisted_p2p.core import wire
from twisted_p2p.core.broadcast.catchup import CatchUp
from twisted_p2p.core.broadcast.grafts import GraftBatcher
from twisted_p2p.core.broadcast.postponed_gaps import PostponedGaps
from twisted_p2p.core.directory.reachability_format import Traits, encode_run
from twisted_p2p.core.interfaces import COPIED_KEY
from twisted_p2p.core.status_snapshot import state_of
from twisted_p2p.nodes.joining.caught_up import AWAITED
from twisted_p2p.sim.delivery_checks import agreement, awaited_ends
from twisted_p2p.testing import MemoryNetwork


class PostponedGapCase(SynchronousTestCase):
    def begin(self, config=LAN, away=0, newcomers=1, has_dave=False, is_known=True, traits=None, leave=None, others=()):
        """Run the scenario until Bob's search has failed. Dave gets the messages, and leaves before Alice.

        Args:
            others: May name "frank", who is off together with Bob, and "loner", a genesis that has met no peer.
        """
        self.network = network = MemoryNetwork(config=config)
        self.inbox, self.sent = Inbox(), []
        self.alice, bob = network.node(), network.node()
        self.dave = network.node() if has_dave else None
        self.frank = network.node() if "frank" in others else None
        network.settle()
        self.loner = network.node(genesis=True) if "loner" in others else None
        self.alice.on_message(self.sent.append, own=True)
        if is_known:
            self.alice.broadcast(0)
        network.advance(30)
        for node in filter(None, [bob, self.frank]):
            network.result(node.stopService())
        self.backup = network.world.peers[0].snapshot()
        for number in 1, 2:
            self.alice.broadcast(number)
            network.advance(1)
        if has_dave:
            network.result(self.dave.stopService())
        self.newcomers = [network.node() for _ in range(newcomers)]
        self.carol = self.newcomers[0]
        network.advance(10) if self.loner else network.settle()
        if traits is not None:
            self.alice.shell.core.membership._run = encode_run(0, traits)
        network.kill(self.alice) if leave == "kill" else network.result(self.alice.stopService())
        network.advance(30)
        pass_time(network, self.newcomers, away)
        network.advance(61 if away else 0)
        self.bob = bob
        self.restart_bob()
        network.advance(40)

    def restart_bob(self):
        self.bob = self.inbox.start(self.network.restart(self.bob, start=False))
        self.network.result(self.bob.join_network(*self.carol.address))

    def wait(self, seconds):
        pass_time(self.network, [self.bob, *self.newcomers], seconds)
        self.network.advance(100)

    def bring_back(self, node):
        node = self.network.restart(node, start=False)
        node.startService()
        self.network.result(node.join_network(*self.carol.address))
        self.network.advance(100)
        return node

    def assert_outcome(self, values, gaps=()):
        self.assertEqual((self.inbox.values, [gap.last - gap.first + 1 for gap in self.inbox.gaps]), (values, [*gaps]))

    @property
    def awaited(self):
        return {peer: each.bundles for peer, each in state_of(self.bob.shell.core).awaited.items()}


class WaitTests(PostponedGapCase):
    def test_messages_arrive_if_the_sender_returns_within_its_retention(self):
        for seconds in HOUR, 3 * DAY, 29 * DAY:
            self.begin()
            self.wait(seconds)
            self.assertEqual(self.awaited, {self.alice.id: 2}, seconds)
            self.bring_back(self.alice)
            self.assert_outcome([1, 2])
            self.assertEqual((self.awaited, len(self.bob.shell.core.eager_push.postponed_gaps)), ({}, 0))

    def test_receiver_also_waits_if_the_directory_has_forgotten_the_sender_before(self):
        for is_known in True, False:
            self.begin(away=5 * DAY, is_known=is_known)
            self.wait(DAY)
            self.assertEqual(self.awaited, {self.alice.id: 2}, is_known)
            self.bring_back(self.alice)
            self.assert_outcome([1, 2])

    def test_gap_follows_once_when_the_retention_ends(self):
        for away, is_known in (0, True), (5 * DAY, True), (5 * DAY, False):
            self.begin(away=away, is_known=is_known)
            self.wait(30 * DAY - away - HOUR)
            self.assert_outcome([])
            self.wait(HOUR)
            self.assert_outcome([], [2])
            self.wait(3 * DAY)
            self.assert_outcome([], [2])

    def test_gap_survives_restarts_and_the_loss_of_the_neighbour_that_reported_it(self):
        self.begin()
        self.wait(3 * DAY)
        successor = self.network.node(join=[self.bob])
        self.network.advance(30)
        for node in self.carol, self.bob:
            self.network.result(node.stopService())
        self.carol, self.newcomers = successor, [successor]
        self.restart_bob()
        self.wait(26 * DAY)
        self.assertEqual((self.awaited, self.inbox.gaps), ({self.alice.id: 2}, []))
        self.wait(DAY)
        self.assert_outcome([], [2])

    def test_receiver_that_is_off_during_the_wait_gets_the_messages_or_the_gap(self):
        for is_known in True, False:
            for days, outcome in (3, ([1, 2], [])), (33, ([], [2])):
                self.begin(is_known=is_known)
                self.network.result(self.bob.stopService())
                pass_time(self.network, self.newcomers, days * DAY)
                self.restart_bob()
                self.network.advance(100)
                if days < 30:
                    self.bring_back(self.alice)
                self.assert_outcome(*outcome)

    def test_holder_is_found_although_it_returns_as_no_neighbour(self):
        self.begin(attrs.evolve(LAN, active_max=3), newcomers=7, has_dave=True)
        self.bring_back(self.dave)
        self.wait(HOUR)
        self.assert_outcome([1, 2])

    def test_gap_is_postponed_only_after_a_search(self):
        self.begin(attrs.evolve(LAN, gap_patience=60.0))
        self.assertEqual(self.awaited, {})
        self.network.advance(40)
        self.assertEqual(self.awaited, {self.alice.id: 2})

    def test_wait_causes_no_requests_and_no_peer_suspects_a_partition(self):
        self.begin(attrs.evolve(LAN, active_max=3), newcomers=7)
        self.network.advance(60)
        nodes, requests = [self.bob, *self.newcomers], []
        splits = [each.shell.core.turn.counts["splits"] for each in nodes]
        self.patch(GraftBatcher, "request", lambda *arguments: requests.append(arguments))
        self.network.advance(600)
        self.assertEqual((requests, [each.shell.core.turn.counts["splits"] for each in nodes]), ([], splits))
        self.assertEqual((self.awaited, state_of(self.bob.shell.core).behind), ({self.alice.id: 2}, 0))

    def test_catching_up_after_a_restart_names_the_sender_without_another_search(self):
        self.begin()
        self.network.result(self.bob.stopService())
        self.restart_bob()
        self.network.result(self.bob.when_caught_up(timeout=5))
        self.assertEqual((self.bob.catch_up_skipped, self.inbox.gaps), ({self.alice.id: AWAITED}, []))

    def test_another_holder_that_returns_supplies_the_messages(self):
        self.begin(has_dave=True)
        self.wait(3 * DAY)
        self.bring_back(self.dave)
        self.assert_outcome([1, 2])

    def test_sender_without_a_data_directory_is_awaited_if_it_may_only_be_cut_off(self):
        self.begin(traits=Traits("m", ""), leave="kill")
        self.assertEqual(self.awaited, {self.alice.id: 2})


class NoWaitTests(PostponedGapCase):
    def test_sender_that_has_left_without_a_data_directory_is_not_awaited(self):
        self.begin(traits=Traits("m", "0001"))
        self.assert_outcome([])
        self.begin(traits=Traits("m", ""))
        self.assert_outcome([], [2])

    def test_expulsion_ends_the_wait(self):
        self.begin()
        self.patch(type(self.bob.shell.core.links.roster), "is_removed", lambda _, peer: peer == self.alice.id)
        self.network.advance(100)
        self.assert_outcome([], [2])

    def test_ban_ends_the_wait_without_a_gap(self):
        self.begin()
        self.bob.ban(self.alice.id)
        self.network.advance(100)
        self.assertEqual((self.awaited, self.inbox.gaps), ({}, []))

    def test_reply_to_a_missing_message_ends_the_wait(self):
        self.begin()
        self.wait(HOUR)
        self.carol.broadcast("reply", after=self.sent[-1])
        self.network.advance(40)
        self.assert_outcome(["reply"], [2])
        self.assertFalse(self.inbox.messages[0].early)

    def test_gap_precedes_a_later_message_that_does_not_name_the_missing_ones(self):
        """Alice is restored from a backup, broadcasts and leaves again, all while Bob is suspended."""
        self.begin()
        self.wait(HOUR)
        self.backup.log.saved.values[COPIED_KEY] = 1
        self.network.world.peers[0].restore(self.backup)
        gaps_before = []
        self.bob.on_message(lambda message: gaps_before.append(len(self.inbox.gaps)))
        self.network.freeze(self.bob)
        alice = self.bring_back(self.alice)
        self.network.result(alice.broadcast(3))
        self.network.result(alice.stopService())
        self.network.thaw(self.bob)
        self.network.advance(100)
        self.assert_outcome([3], [2])
        self.assertEqual(gaps_before, [1])

    def test_gap_is_not_postponed_if_the_table_is_full(self):
        self.patch(PostponedGaps, "__len__", lambda _: LAN.max_wants)
        self.begin()
        self.assert_outcome([], [2])


class NewcomerTests(PostponedGapCase):
    """Erin is new, and gets her baseline from Bob while he waits."""

    def add_erin(self, **options):
        self.network.freeze(self.carol)
        self.network.advance(60)
        inbox = Inbox()
        self.erin = inbox.start(self.network.node(start=False, join=[self.bob], **options))
        self.network.advance(30)
        self.network.thaw(self.carol)
        self.network.advance(200)
        return inbox

    def test_newcomer_neither_awaits_nor_gets_messages_from_before_its_start(self):
        for away, is_known in itertools.product((0, DAY + HOUR, 5 * DAY), (True, False)):
            self.begin(away=away, is_known=is_known)
            inbox = self.add_erin()
            core = self.erin.shell.core
            self.assertEqual(state_of(core).awaited, {}, (away, is_known))
            [(stream, gap)] = self.bob.shell.core.eager_push.postponed_gaps.items()
            found = core.positions.of(stream), core.positions.announces(stream)
            self.assertEqual(found, (gap.end, self.carol.shell.core.positions.announces(stream)), (away, is_known))
            self.network.result(self.bring_back(self.alice).broadcast(3))
            self.network.advance(60)
            self.assert_outcome([1, 2, 3])
            self.assertEqual((inbox.values, inbox.gaps), ([3], []), (away, is_known))

    def test_genesis_that_was_ready_before_the_messages_still_gets_them(self):
        self.begin(others=["loner"])
        inbox = Inbox()
        self.loner.on_message(inbox.messages.append)
        self.network.freeze(self.carol)
        self.network.advance(60)
        self.loner.shell.join([self.bob.address], genesis=True)
        self.network.advance(30)
        self.network.thaw(self.carol)
        self.bring_back(self.alice)
        self.assertEqual(inbox.values, [0, 1, 2])


class IndirectTests(PostponedGapCase):
    """Frank lacks the messages too, and reaches only Bob, as behind NAT. Bob's position does not reveal them."""

    def bring_back_frank(self, **options):
        self.begin(others=["frank"], **options)
        self.network.world.relays_across_cuts = False
        self.inbox, self.frank = Inbox(), self.network.restart(self.frank, start=False)
        self.network.partition([self.frank], [self.carol])
        self.network.result(self.inbox.start(self.frank).join_network(*self.bob.address))
        self.newcomers.append(self.frank)
        self.network.advance(100)

    def test_neighbour_of_a_waiting_peer_waits_too_and_gets_the_gap(self):
        for away, is_known in itertools.product((0, 5 * DAY), (True, False)):
            self.bring_back_frank(away=away, is_known=is_known)
            self.assertEqual([*state_of(self.frank.shell.core).awaited], [self.alice.id], (away, is_known))
            self.wait(30 * DAY - away - HOUR)
            self.assert_outcome([])
            self.wait(HOUR)
            self.assert_outcome([], [2])

    def test_neighbour_of_a_waiting_peer_gets_the_messages_from_a_holder_that_returns(self):
        self.bring_back_frank(has_dave=True)
        self.network.partition([self.frank], [self.dave])
        self.bring_back(self.dave)
        self.assert_outcome([1, 2])

    def report(self, *awaited):
        """Let Carol report gaps to Bob, and return the further streams that he then awaits."""
        core = self.carol.shell.core
        frame = wire.Frontier([], awaited=[*awaited])
        send = partial(core.links.send, core.overlay.active[self.bob.id], frame)
        self.carol.shell.run(lambda core, now: core._run_turn(now, send))
        self.network.advance(2)
        return [stream for stream, _ in self.bob.shell.core.eager_push.postponed_gaps.items()][1:]

    def test_report_about_a_live_sender_or_one_from_before_the_first_start_is_ignored(self):
        self.begin()
        self.assertEqual(self.report((self.carol.id, 5, 9, 0), (self.bob.id, 5, 9, 0), ("ab" * 32, 5, 9, HOUR)), [])

    def test_later_end_replaces_the_stored_one(self):
        self.begin()
        [(stream, gap)] = self.bob.shell.core.eager_push.postponed_gaps.items()
        self.report((*stream, gap.end + 1, 0))
        self.network.result(self.bob.stopService())
        self.restart_bob()
        gaps = self.bob.shell.core.eager_push.postponed_gaps
        self.assertEqual((len(gaps), gaps.get(stream).end), (1, gap.end + 1))

    def test_invented_end_causes_no_gap_if_the_sender_returns(self):
        self.begin()
        [(stream, gap)] = self.bob.shell.core.eager_push.postponed_gaps.items()
        self.report((*stream, gap.end + 5, 0), (stream[0], stream[1] + 1, 5, 0))
        self.bring_back(self.alice)
        self.assert_outcome([1, 2])
        self.assertEqual(len(self.bob.shell.core.eager_push.postponed_gaps), 0)

    def test_invented_reports_are_limited(self):
        self.begin(attrs.evolve(LAN, max_epochs=20))
        self.assertEqual(len(self.report(*((self.alice.id, 2**42 + each, 9, 0) for each in range(50)))), 19)
        self.assertLess(len(self.report(*((f"{number:064x}", 5, 9, 0) for number in range(2_000)))), 1_500)

    def test_report_is_ignored_if_the_table_is_full(self):
        self.begin()
        self.patch(PostponedGaps, "__len__", lambda _: LAN.max_wants)
        self.assertEqual(self.report((self.alice.id, 2**42, 9, 0)), [])

    def test_gap_is_reported_once_an_hour(self):
        self.bring_back_frank()
        reports = []
        self.patch(CatchUp, "on_awaited", lambda *arguments: reports.append(arguments))
        self.network.advance(600)
        self.assertEqual(reports, [])
        self.wait(HOUR)
        self.assertIn(len(reports), (1, 2))


class CheckerTests(PostponedGapCase):
    """The simulator's checks accept a postponed gap only under the conditions that the manual states."""

    def accepted(self):
        return [*awaited_ends(self.network._peers[self.bob], self.network.world.honest)]

    def test_wait_beyond_the_retention_is_not_accepted(self):
        self.begin()
        [stream] = self.accepted()
        self.bob.shell.core.eager_push.postponed_gaps.get(stream).due += DAY
        self.assertEqual(self.accepted(), [])

    def test_wait_for_messages_that_a_running_member_holds_is_a_violation(self):
        self.begin(has_dave=True)
        self.patch(CatchUp, "is_known_to_lack", lambda *_: True)
        self.patch(CatchUp, "review_postponed", lambda _: None)
        self.bring_back(self.dave)
        self.assertEqual(self.awaited, {self.alice.id: 2})
        self.assertEqual(len(agreement(self.network.world, self.network.world.honest)), 1)
