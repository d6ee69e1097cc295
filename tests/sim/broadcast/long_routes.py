"""Tests routes in many random networks."""

from functools import partial
from statistics import median

import attrs

from tests.scale import sized
from tests.sim.broadcast.test_routes import WASTE, RoutesCase
from tests.sim.hops import HOP, Delays, count_hops, duplicates_per_delivery, form_tree, hops_to_last
from twisted_p2p.core.actions import WriteLines
from twisted_p2p.core.broadcast.routes import REFRESH_BUNDLES, REFRESH_INTERVAL
from twisted_p2p.core.config import LAN
from twisted_p2p.core.wire import BUNDLE_PREFIX
from twisted_p2p.sim.core_checks import eager_neighbours, tree_connected
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build, settle
from twisted_p2p.sim.world import World

SEEDS = range(sized(3, 20))


class ManyNetworksTests(RoutesCase):
    def test_tree_survives_senders_that_keep_switching_to_it_and_back(self) -> None:
        for seed in SEEDS:
            self.start(seed=seed)
            pruned, rng = self.counts("pruned"), self.world.rng
            for _ in range(300):
                broadcast_from([rng.choice(self.members)], text="x" * rng.choice([10] * 30 + [20_000]))
                self.world.run(rng.choice((0.0, 0.001, 0.1)))
            self.world.run(0.05)
            self.assertEqual({len(peer.received) + len(peer.sent) for peer in self.members}, {301}, seed)
            self.assertEqual(self.counts("pruned"), pruned, seed)
            self.assert_tree_is_intact()

    def test_one_hop_returns_after_any_peer_has_crashed_and_restarted(self) -> None:
        for seed in SEEDS:
            self.start(seed=seed)
            victim = self.members[seed % 8]
            victim.kill()
            self.talk(4)
            victim.restart()
            self.world.run(10)
            self.talk(8)
            self.assertEqual(set(self.talk(1)), {1}, seed)
            self.assert_tree_is_intact()

    def test_network_that_grows_past_the_mesh_and_shrinks_again_loses_nothing(self) -> None:
        self.start(9)
        for _ in range(sized(2, 10)):
            newcomer = self.world.newcomer()
            self.world.run(0.5)  # A broadcast from before the join is not owed to the newcomer.
            self.talk(2)
            self.world.run(3)
            newcomer.leave()
            self.world.run(self.world.rng.uniform(0.5, 3))
            self.talk(1)
        self.world.run(10)
        self.talk()
        self.assertEqual(set(self.talk(1)), {1})
        self.assert_tree_is_intact()

    def test_bursts_that_keep_changing_lose_and_reorder_nothing(self) -> None:
        """The shell of a real peer scales each link's burst to its speed, which the simulated shell does not."""
        self.start(4)
        world, rng, absent = self.world, self.world.rng, self.members[3]
        world.bandwidth = 2_000_000.0
        for step in range(60):
            peer = rng.choice(world.running)
            number, factor = rng.choice([*peer.connections, 0]), rng.choice((1, 2, 8))
            peer.do(partial(peer.core.scale_burst, number, factor))
            broadcast_from([rng.choice(self.members[:3])], rng.choice((1, 6)), "x" * rng.choice((10, 60_000)))
            world.run(rng.choice((0.0, 0.05)))
            if step % 15 == 14:
                (absent.kill if absent.running else absent.restart)()
        self.assertEqual(settles(world, 60), [])
        for peer in self.members:
            self.assertLessEqual(peer.core.turn._bursts.keys(), peer.core.links.by_id.keys())


class LargerNetworkTests(RoutesCase):
    def distance(self, sender: SimPeer) -> int:
        """Return the length of the overlay's shortest path to the farthest peer."""
        found, hops = {sender.peer}, 0
        while len(found) < len(self.world.running):
            found |= {other for peer in self.world.running if peer.peer in found for other in peer.core.overlay.active}
            hops += 1
        return hops

    def test_every_sender_takes_the_shortest_paths_and_floods_only_once(self) -> None:
        self.start(20)
        senders = self.members[2:10]
        shortest = [*map(self.distance, senders)]
        self.assertEqual(hops_to_last(self.world, senders), shortest)
        self.world.run(1)
        duplicates = self.counts("duplicate")
        self.assertEqual(hops_to_last(self.world, senders), shortest)
        self.world.run(LAN.ping_timeout + REFRESH_INTERVAL)
        self.assertEqual((hops_to_last(self.world, senders), self.counts("duplicate")), (shortest, duplicates))

    def test_first_burst_of_100_bundles_has_few_duplicates(self) -> None:
        """The limits are for the mean of four overlays: at a pause of 1 ms, a single one gives 0.1 to 0.5."""
        limits, totals = {0.0: 0.2, 0.001: 0.4, 0.01: 0.1}, [0.0] * 3
        for seed in range(1, 5):
            self.start(20, seed)
            self.world.latency = (HOP, HOP)
            for index, pause in enumerate(limits):
                totals[index] += duplicates_per_delivery(self.world, self.members[2 + index], 100, pause)
        for total, (pause, limit) in zip(totals, limits.items(), strict=True):
            self.assertLess(total / 4, limit, pause)

    def test_silent_failures_delay_no_message_by_a_second(self) -> None:
        self.start(20)
        self.world.latency = (HOP, HOP)
        senders = self.members[:3]
        Delays(self.world).talk(senders, 4)
        for victim in self.members[-3:]:
            self.world.unplug(victim)
        delays = Delays(self.world, self.members[:-3])
        delays.talk(senders, 10)
        self.world.run(1)
        self.assertLess(max(delays.to_last()), 1.0)
        self.assertGreater(self.counts("fanout_missed")[0], 0)

    def test_small_messages_alone_keep_the_shared_tree_whole_and_free_of_cycles(self) -> None:
        for seed in SEEDS:
            self.start(16, seed)
            for victim in self.members[-4:]:
                victim.kill()
                self.world.newcomer()
                Delays(self.world).talk(self.members[:2], 1)
            Delays(self.world).talk(self.members[:2], 10)
            self.assert_tree_is_intact()

    def test_marks_repair_a_cut_in_the_shared_tree(self) -> None:
        self.start(12)
        one = next(peer for peer in self.members if len(eager_neighbours(peer)) > 1)
        other = next(peer for peer in self.members if peer.peer in eager_neighbours(one))
        for peer, neighbour in ((one, other), (other, one)):
            peer.core.sender.flows[peer.core.overlay.active[neighbour.peer].id].make_lazy()
        self.assertNotEqual(tree_connected(self.world, self.members), [])
        Delays(self.world).talk(self.members[:1], 10)
        self.assert_tree_is_intact()

    def test_peer_with_a_burst_of_zero_forwards_only_along_the_shared_tree(self) -> None:
        world = self.world = World(1)
        build(world, 11)
        frugal = world.newcomer(config=attrs.evolve(LAN, fanout_burst=0))
        self.members = world.peers
        world.run(5)
        Delays(world).talk(self.members, 8, 1)
        flows, links = frugal.core.sender.flows, set[int]()
        write = world.write

        def record(peer: SimPeer, action: WriteLines) -> None:
            if peer is frugal and any(line.startswith(BUNDLE_PREFIX) for line in action.lines):
                links.add(action.link)
            write(peer, action)

        self.patch(world, "write", record)
        self.assertLessEqual(max(self.talk(1)), 11)
        self.assertEqual(links, {link for link, flow in flows.items() if flow.eager})


class SmallNetworkTests(RoutesCase):
    def test_suspended_hub_of_the_shared_tree_delays_no_other_peer(self) -> None:
        for seed in SEEDS:
            self.start(seed=seed)
            self.talk(1)
            hub = max(self.members, key=lambda peer: len(eager_neighbours(peer)))
            hub.freeze()
            delays = Delays(self.world, [peer for peer in self.members if peer is not hub])
            delays.talk(delays.receivers, 12, 1)
            self.assertLess(max(delays.to_last()), 0.05, seed)

    def test_link_that_turns_slow_is_avoided_after_the_next_offers(self) -> None:
        self.start(4)
        sender, write = self.leaf(), self.world.write
        slow = sender.core.overlay.active[self.lazy_neighbour(sender).peer].id
        self.assertEqual(hops_to_last(self.world, [sender]), [1])
        self.world.run(1)  # so that the first message does not wait behind the one that counted the hops

        def delay(peer: SimPeer, action: WriteLines) -> None:
            self.world.latency = (0.2, 0.2) if peer is sender and action.link == slow else (HOP, HOP)
            write(peer, action)

        self.patch(self.world, "write", delay)
        delays = Delays(self.world)
        delays.talk([sender], REFRESH_BUNDLES / 2 + 2)
        self.assertAlmostEqual(delays.to_last()[0], 0.2, 3)
        self.assertAlmostEqual(delays.to_last()[-1], 2 * HOP, 3)


class FailureDetectionTests(RoutesCase):
    def seconds_to_detect(self, seed: int, failures: int) -> float:
        """Unplug several of nine idle peers at once, and return when all survivors have declared them failed."""
        world = World(seed)
        members = build(world, 9)
        world.run(20 + 1.3 * seed)
        world.rng.shuffle(members)
        for peer in members[:failures]:
            world.unplug(peer)
        began, directories = world.now, [peer.core.membership.live_peers for peer in members[failures:]]
        self.assertTrue(world.run_until(lambda: all(each.living == 8 - failures for each in directories), 60))
        return world.now - began

    def test_mesh_does_not_delay_the_detection_of_peers_that_fail_together(self) -> None:
        """Without a mesh, this typically takes 13 s."""
        self.assertLess(median(self.seconds_to_detect(seed, 4) for seed in SEEDS), 20)

    def test_peer_that_is_cut_off_declares_no_peer_failed_even_if_all_its_links_are_spare(self) -> None:
        self.start(9)
        peer = self.members[-1]
        for link in peer.core.overlay.active.values():
            link.is_spare = True
        self.world.unplug(peer)
        self.world.run(60)
        self.assertEqual(peer.core.membership.live_peers.living, 8)


class OneHopTests(RoutesCase):
    def test_every_sender_reaches_all_peers_in_one_hop_with_one_copy_each(self) -> None:
        for peers in (3, 6, 9):
            self.start(peers)
            self.talk(1)
            self.world.run(2)
            waste, written = self.counts(*WASTE), self.written()
            self.assertEqual(set(self.talk()), {1})
            self.assertEqual((self.counts(*WASTE), written["#BROADCAST"]), (waste, 5 * peers * (peers - 1)))
            self.assertEqual([written[title] for title in ("#FOLLOW", "#UNFOLLOW", "#SEEK", "#MARK")], [0] * 4)
            self.assert_tree_is_intact()


class UplinkTests(RoutesCase):
    def test_bulk_and_large_messages_leave_the_route_without_a_stall_at_either_switch(self) -> None:
        """The seed draws the first round trips, which decide whether a large message is pulled or takes the tree."""
        for seed, count, size, is_pulled in ((2, 100, 1_000, False), (0, 1, 65_536, False), (2, 1, 65_536, True)):
            self.start(seed=seed)
            sender = self.leaf()
            self.assertEqual(hops_to_last(self.world, [sender]), [1])
            self.world.run(1)
            self.world.latency = (HOP, HOP)
            waste, before = self.counts(*WASTE), sender.traffic.bytes_out
            for _ in range(3):
                broadcast_from([sender])
                broadcast_from([sender], count, "x" * size)
                broadcast_from([sender])
                # A holder that declines a request for a large message costs a further round trip or two.
                self.world.run((8.5 if is_pulled else 4.5) * HOP)
                self.assertEqual(
                    {peer.core.positions.of(sender.stream) for peer in self.members}, {len(sender.sent) + 1}
                )
                self.world.run(2)
            if not is_pulled:
                self.assertLess(sender.traffic.bytes_out - before, 2 * 3 * count * (size + 400))
            else:
                # Each receiver's range repeats the small message that was pushed.
                waste[WASTE.index("duplicate")] += 3 * (len(self.members) - 1)
            self.assertEqual((hops_to_last(self.world, [sender]), self.counts(*WASTE)), ([1], waste))
            self.assert_tree_is_intact()


class FallbackTests(RoutesCase):
    def test_silent_cut_delays_one_message_by_less_than_the_graft_timeout(self) -> None:
        for is_eager in (False, True):
            self.start()
            sender = self.leaf()
            parent = next(peer for peer in self.members if peer.peer in eager_neighbours(sender))
            target = parent if is_eager else self.lazy_neighbour(sender)
            self.assertEqual(hops_to_last(self.world, [sender]), [1])
            self.world.cut(sender, target)
            hops = count_hops(self.world, sender)
            self.assertLess(hops.pop(target) * HOP, LAN.graft_timeout / 2)
            self.assertEqual(set(hops.values()), {1})
            for _ in range(100):
                self.world.run(0.2)
                self.assertLessEqual(max(count_hops(self.world, sender).values()), 4)
            self.world.heal()
            self.world.run(90)
            self.talk()
            self.assertEqual(set(self.talk(1)), {1})
            self.assert_tree_is_intact()


class MeshTests(RoutesCase):
    def test_unreachable_peer_is_asked_less_and_less_often(self) -> None:
        self.start(6)
        one, other = self.members[:2]
        self.world.cut(one, other)
        requests = []
        for _ in range(2):
            before = self.counts("spare_requests")[0]
            self.world.run(300)
            requests.append(self.counts("spare_requests")[0] - before)
        self.assertIn(requests[0], range(4, 15))
        self.assertIn(requests[1], range(1, 5))


class LongFallbackTests(RoutesCase):
    def test_peer_behind_nat_gets_one_copy_without_a_wait(self) -> None:
        world = self.world = World(1, at_home=1e-9)
        public = build(world, 7)
        hidden = world.newcomer(home="20.0.0.1")
        self.members = world.peers
        form_tree(world, public[1])
        self.talk(1)
        world.run(2)
        waste = self.counts(*WASTE)
        for sender in public:
            hops = count_hops(world, sender)
            self.assertEqual(hops.pop(hidden), 1 if hidden.peer in sender.core.overlay.active else 2)
            self.assertEqual(set(hops.values()), {1})
        self.assertLessEqual(max(self.talk()), 4)
        self.assertEqual(self.counts(*WASTE), waste)


class LongMeshTests(RoutesCase):
    def test_tenth_peer_finds_neighbours_at_once_and_ends_the_mesh(self) -> None:
        self.start(9)
        newcomer = self.world.newcomer()
        self.world.run(1)
        self.assertGreaterEqual(len(newcomer.core.overlay.active), LAN.active_target)
        settle(self.world)
        self.world.run(5)
        self.assertLess(sum(len(peer.core.overlay.active) for peer in self.world.peers), 10 * 6)
        newcomer.leave()
        self.world.run(10)
        self.talk()
        self.assertEqual(set(self.talk(1)), {1})
