"""The search for history among the oldest members, with members that are dead, behind NAT, or retain little."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from tests.released import PREVIOUS, SUPPORTED
from tests.scale import sized
from tests.sim.broadcast.test_elders import ALL, GrownCase
from tests.sim.conditions.versions import CHECKOUT, VersionedWorld
from tests.sim.history_load import measure
from twisted_p2p import History
from twisted_p2p.core.actions import HistoryUnreachable
from twisted_p2p.core.joining.elders import MAX_ELDERS
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.testing import MemoryNetwork


class FoundTests(GrownCase):
    def test_young_hub_that_has_replaced_the_first(self):
        hub, sender = self.start(), self.start()
        self.send(sender)
        self.grow()
        self.retire(hub)
        self.assert_complete(self.join(self.start(self.young[0])))

    def test_contacted_hub_whose_restart_makes_it_look_young(self):
        hub = self.start()
        self.send(sender := self.start())
        self.retire(sender)
        self.grow()
        hub.kill()
        hub.restart()
        self.world.run(5)
        self.assert_complete(self.join(hub))

    def test_oldest_members_that_have_died_unnoticed_are_replaced(self):
        dead = [self.start() for _ in range(3)]
        self.start()
        self.send(dead[0])
        self.grow()
        for peer in dead:
            self.world.unplug(peer)
        self.assert_complete(self.join())

    def test_origin_has_what_the_oldest_members_have_dropped(self):
        for _ in range(4):
            self.start(retention_count=2)
        self.send(self.start())
        self.grow()
        self.assert_complete(self.join())

    def test_oldest_member_without_retention(self):
        sender = self.start(retention_count=2)
        self.start()
        self.send(sender)
        self.grow()
        self.assert_complete(self.join())

    def test_oldest_members_of_older_releases(self):
        for version in SUPPORTED[0].name, PREVIOUS.name:
            self.setUp()
            self.start(version=version)
            self.send(self.start(version=version))
            self.grow()
            self.assert_complete(self.join())

    def test_new_peer_and_sender_behind_nat(self):
        self.start()
        self.send(self.start(home="20.0.1.1"))
        self.grow()
        self.assert_complete(self.join(home="20.0.2.1"))

    def test_limited_histories(self):
        self.start()
        self.send(sender := self.start(), 7)
        self.world.run(30)
        self.send(sender, 5)
        self.grow()
        self.assert_complete(self.join(history=History(age=25)), 5)
        self.retire(self.world.peers[-1])
        self.assert_complete(self.join(history=History(count=8)), 8)

    def test_origins_on_several_pages(self):
        senders = [self.start(page=4) for _ in range(6)]
        self.world.run(1)
        broadcast_from(senders, 2)
        self.world.run(1)
        self.grow()
        self.assert_complete(self.join(), 12)

    def test_contacted_hub_in_a_network_with_partial_directories(self):
        hub = self.start(max_known=8)
        self.send(hub)
        self.old, self.young = [hub], [self.start(max_known=8) for _ in range(14)]
        self.world.run(3)
        self.assert_complete(self.join(hub, max_known=8))

    def test_only_holder_has_a_full_view(self):
        hub = self.start(active_target=2, active_max=2, active_drawn=1)
        self.send(sender := self.start())
        self.retire(sender)
        self.grow()
        self.assertEqual(len(hub.core.overlay.view), hub.core.overlay.capacity)
        self.assert_complete(self.join())


class ChoiceTests(GrownCase):
    def test_elders_whose_links_are_opening_are_not_replaced(self):
        old = [self.start(retention_count=2) for _ in range(MAX_ELDERS)]
        self.send(old[0])
        self.grow(6)
        self.assertEqual(self.asked(self.join()), 3)

    def test_members_behind_nat_do_not_count_as_elders(self):
        asked = []
        for seed in range(27):
            self.setUp()
            self.world = VersionedWorld(seed)
            hub = self.start()
            natted = [self.start(home=f"20.0.{number}.1") for number in range(1, MAX_ELDERS + 1)]
            self.start()
            self.send(natted[0])
            self.grow(8)
            self.retire(hub)
            self.assert_complete(new := self.join())
            asked.append(self.asked(new))
        # With about one seed in five, a fourth elder is asked.
        self.assertLessEqual(sum(count > 3 for count in asked), len(asked) / 3, asked)
        self.assertLessEqual(max(asked), 4, asked)

    def test_no_elder_is_asked_if_more_than_two_neighbours_cover_the_age(self):
        self.send(self.start())
        self.grow(4)
        self.world.run(10)
        self.assertEqual(self.asked(self.join(history=History(age=5))), 0)

    def test_origin_is_awaited_although_an_old_neighbour_has_answered(self):
        hub = self.start(retention_count=2)
        self.send(sender := self.start())
        self.old, self.young = [sender], [self.start(retention_count=2)]
        self.assert_complete(self.join(hub))

    def test_pages_after_the_last_incomplete_origin_are_not_awaited(self):
        old = [self.start(page=2, retention_count=2) for _ in range(5)]
        self.send(min(old, key=lambda peer: peer.peer))
        self.grow(8)
        self.assert_complete(self.join(), 2)
        self.assertLess(self.took, 1.5)


class UnreachableTests(GrownCase):
    def test_only_holder_behind_nat_causes_a_warning_but_no_delay(self):
        hub, sender = self.start(), self.start(home="20.0.1.1")
        self.send(sender)
        self.grow()
        self.retire(hub)
        new = self.join()
        self.assertEqual((new.received, self.warnings), ([], [HistoryUnreachable(sender.peer, 1)]))
        self.assertLess(self.took, 1.5)

    def test_stalled_holder_causes_a_warning_after_one_timeout(self):
        hub = self.start()
        self.send(hub)
        self.start()
        self.grow()
        hub.freeze()
        self.join()
        self.assertEqual(self.warnings, [HistoryUnreachable(hub.peer, 1)])
        self.assertLess(self.took, 2 + hub.config.handshake_timeout)

    def test_no_warning_if_an_old_member_has_dropped_the_messages(self):
        self.start(retention_count=2)
        self.send(self.start(home="20.0.1.1"))
        self.grow()
        new = self.join()
        self.assertEqual((new.gaps, self.warnings), ([], []))

    def test_elder_that_keeps_its_link_but_sends_no_page_costs_one_timeout(self):
        self.send(hub := self.start())
        self.grow()
        self.patch(hub.core.baseline, "server", mock.Mock())
        timeout = self.join().core.turn.config.handshake_timeout
        self.assertApproximates(self.took, timeout + 1, 1)
        self.assertEqual(len(self.warnings), 1)

    def test_number_of_elders_is_bounded(self):
        dead = [self.start() for _ in range(MAX_ELDERS + 2)]
        self.send(dead[0])
        self.grow(14)
        for peer in dead:
            peer.freeze()
        self.assertLessEqual(self.asked(self.join()), MAX_ELDERS)


class CostTests(GrownCase):
    def setUp(self):
        super().setUp()
        self.hub = self.start()

    def test_no_elder_is_asked_if_the_neighbours_have_everything(self):
        self.grow()
        self.send(self.hub)
        new = self.join()
        self.assert_complete(new)
        self.assertEqual(self.asked(new), 0)

    def test_no_elder_is_asked_if_the_neighbours_cover_a_limited_history(self):
        self.send(self.hub)
        self.grow()
        self.world.run(10)
        self.send(self.hub, 3)
        for history in History(age=10), History(count=3):
            self.assertEqual(self.asked(self.join(history=history)), 0)

    def test_link_to_an_elder_without_more_history_is_closed(self):
        self.send(sender := self.start(retention_count=2))
        self.grow()
        self.retire(self.hub)
        self.send(sender, 3)
        new = self.join()
        self.assertGreater(self.asked(new), 0)
        self.assertNotIn(sender.peer, self.linked)

    def test_start_that_full_logs_drop_during_the_join_holds_up_the_stream_only_briefly(self):
        self.world = VersionedWorld(1, latency=(0.015, 0.025))
        self.young, self.old = [self.start(retention_count=40) for _ in range(7)], []
        for step in range(200):
            self.world.callLater(step / 10, broadcast_from, self.young[:1])
        self.world.run(6)
        new = self.join()
        self.assertTrue(self.world.run_until(lambda: new.received, 2))
        self.assertEqual(len(new.gaps), 1)

    def test_fleet_gets_the_history_of_one_hub_without_overloading_it(self):
        load = measure(CHECKOUT, sized(30, 100), has_history=True, seed=1, sender_leaves=True)
        self.assertEqual((load.complete, load.gaps), (sized(30, 100), 0))
        self.assertLess(load.displaced, sized(30, 100))

    def test_join_without_history_asks_no_elder(self):
        self.send(self.hub)
        self.grow()
        for history in None, History(age=0, count=0):
            self.assertEqual(self.asked(self.join(history=history)), 0)


class GroupTests(SynchronousTestCase):
    def join_group(self, node, **options):
        group, seen = node.group("room", **options), []
        group.on_message(lambda message: seen.append(message.value))
        group.startService()
        self.network.result(group.join_network())
        return group, seen

    def test_history_of_a_group(self):
        self.network = network = MemoryNetwork(1)
        nodes = [network.node() for _ in range(20)]
        network.settle()
        first, _ = self.join_group(nodes[0])
        self.join_group(nodes[1])
        first.broadcast("early")
        network.advance(2)
        for node in nodes[2:-1]:
            self.join_group(node)
        network.advance(5)
        _, seen = self.join_group(nodes[-1], history=ALL)
        network.advance(5)
        self.assertEqual(seen, ["early"])
