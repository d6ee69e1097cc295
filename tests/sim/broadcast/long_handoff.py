"""Peers leave with their last messages unsent. `tests.sim.leave_fuzz` runs more plans."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.released import PREVIOUS
from tests.released.peers import old_core_class
from tests.scale import sized
from tests.sim.broadcast.test_durable_handoff import LATENCY, SiteCase
from tests.sim.leave_fuzz import departed_validity, generate_plan, leave_together, on_one_line, play, reported, restart
from twisted_p2p.core.config import LAN, TEST
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World


class LeaversTests(SiteCase):
    rate = 125_000

    def assert_delivered(self, leavers):
        self.world.run(5)
        self.assertEqual((reported(leavers), departed_validity(self.world, leavers)), (0, []))

    def test_two_senders_behind_one_line_deliver_everything(self):
        for spread in (0, 0.3, 3):
            _, site = self.network(3)
            broadcast_from(site, 10, "x" * 100_000)
            self.world.run(1)
            leave_together(self.world, site, spread)
            self.assert_delivered(site)

    def test_last_peer_of_a_site_finds_the_server_although_its_neighbours_had_everything(self):
        for seed in range(sized(2, 10)):
            _, site = self.network(20, seed)
            broadcast_from(site[:4], 5, "x" * 50_000)
            self.world.run(0.5)
            leave_together(self.world, site, 2)
            self.assert_delivered(site)

    def test_last_peer_of_a_site_that_is_cut_off_reports_what_a_server_may_lack_that_was_never_its_neighbour(self):
        server, site = self.network(14)
        last = next(peer for peer in site if server.peer not in peer.core.overlay.active)
        first = [peer for peer in site if peer is not last]
        broadcast_from(first[:1], 7)
        self.world.run(LAN.paused_timeout + 5)
        self.world.partition([server], site)
        broadcast_from(first[:1], 3)
        self.world.run(0.5)
        for peer in first:
            leave_together(self.world, [peer])
        leave_together(self.world, [last])
        self.assertEqual((len(server.received), reported([last])), (7, 3))

    def test_peer_that_joins_meanwhile_does_not_confirm_what_it_has_skipped(self):
        server, [sender, helper] = self.network(3, rate=32_000)
        broadcast_from([sender], 10, "x" * 50_000)
        self.world.run(1)
        leave_together(self.world, [sender])
        newcomer = self.world.add()
        on_one_line(self.world, [helper, newcomer], 32_000)
        newcomer.start()
        newcomer.join([helper.address])
        self.assertTrue(self.world.run_until(lambda: newcomer.member_since, 5))
        leave_together(self.world, [helper])
        self.world.run(1)
        self.assertEqual((len(server.received), reported([sender, helper])), (10, 0))

    def test_last_holder_behind_a_failed_line_reports_the_messages_of_others(self):
        for pause in (0, 30):
            server, [sender, helper] = self.network(3)
            self.world.partition([server], [sender, helper])
            broadcast_from([sender], 3)
            self.world.run(pause)
            leave_together(self.world, [sender])
            leave_together(self.world, [helper])
            self.assertEqual((reported([sender]), reported([helper])), (0, 3))

    def test_server_that_restarts_during_an_upload_gets_the_rest_or_the_sender_reports_it(self):
        for downtime in (0.5, 4, 20):
            server, [sender] = self.network(2, rate=32_000)
            for _ in range(5):
                broadcast_from([sender], 1, "x" * 50_000)
                self.world.run(0.02)
            self.world.callLater(0.1, restart, self.world, server, downtime)
            leave_together(self.world, [sender])
            self.world.run(downtime)
            self.assertEqual(len(server.received) + reported([sender]), 5)
            self.assertEqual(reported([sender]) > 0, downtime > LAN.ping_timeout)

    def test_two_programs_that_stop_while_their_server_restarts_deliver_or_report(self):
        for downtime in (2, 20):
            server, site = self.network(3, rate=32_000)
            broadcast_from(site[:1], 15, "x" * 10_000)
            self.world.callLater(1, restart, self.world, server, downtime)
            leave_together(self.world, site)
            self.world.run(downtime)
            self.assertEqual(len(server.received) + reported(site[:1]), 15)
            self.assertEqual(reported(site) > 0, downtime > LAN.ping_timeout)

    def test_network_with_some_data_directories_stops_in_any_order_quickly_and_without_a_warning(self):
        for seed in range(sized(12, 60)):
            self.network((3, 6, 12)[seed % 3], seed, rate=0)
            world, pause = self.world, (0, 0.03, 0.3, 5)[seed % 4]
            broadcast_from(world.peers, 3)
            world.run(0.1)
            for peer in world.rng.sample(world.peers, len(world.peers)):
                world.run(pause)
                peer.leave(is_volatile=world.rng.random() < 0.6)
            world.run(LAN.leave_timeout + 1)
            self.assertEqual((all(peer.finished for peer in world.peers), reported(world.peers)), (True, 0), seed)

    def test_sender_that_stops_after_its_server_does_not_warn_of_what_has_arrived(self):
        for server_class in (SimPeer, ReleasedPeer):
            world = World(0, latency=LATENCY)
            world.peer_class = server_class
            [server] = build(world, 1)
            world.peer_class = SimPeer
            sender = world.add()
            sender.start()
            sender.join([server.address])
            world.run(6)
            broadcast_from([sender], 3)
            server.leave()
            world.run(0.5)
            self.assertLess(leave_together(world, [sender]), 0.1)
            self.assertEqual((len(server.received), reported([sender])), (3, 0))

    def test_usual_stop_takes_two_round_trips_and_the_linger(self):
        for peers in (2, 12):
            _, site = self.network(peers, rate=0)
            broadcast_from(self.world.peers, 3)
            self.world.run(1)
            self.assertLess(leave_together(self.world, site[:1]), 4 * LATENCY[1] + LAN.leave_linger + 0.001)

    def test_idle_network_stops_without_a_search(self):
        self.network(16, rate=0)
        broadcast_from(self.world.peers[:3])
        self.world.run(LAN.paused_timeout + 1)
        self.assertLess(leave_together(self.world, self.world.peers), 0.3)
        self.assertEqual(reported(self.world.peers), 0)

    def test_busy_network_stops_without_a_warning(self):
        for peers, limit in ((3, 0.5), (16, LAN.leave_timeout + 1)):
            self.network(peers, rate=0)
            broadcast_from(self.world.peers, 3)
            self.assertLess(leave_together(self.world, self.world.peers, 0.05), limit)
            self.assertEqual(reported(self.world.peers), 0)

    def test_burst_reaches_the_remaining_peers_although_a_neighbour_fails(self):
        for seed in range(sized(6, 40)):
            world = self.world = World(seed, latency=LATENCY)
            rng, peers = world.rng, build(world, 5)
            leaver, victim = rng.sample(peers, 2)
            for peer in peers:
                world.shape(peer, rng.choice((16_000, 32_000, 125_000)))
            count, size = rng.choice(((5, 150_000), (40, 20_000), (100, 4_000)))
            broadcast_from([leaver], count, "x" * size)
            world.callLater(rng.uniform(0, 1), rng.choice((SimPeer.kill, SimPeer.leave, world.unplug)), victim)
            leave_together(world, [leaver])
            victim.kill()
            self.assertEqual(settles(world, 300, step=2), [], seed)
            self.assert_delivered([leaver])


class StalledNetworkTests(SynchronousTestCase):
    """Senders with and without a data directory leave while the peers that stay are repeatedly stalled."""

    SIZES = (200_000, 10, 10, 40_000, 5_000, 200_000, 20_000, 10, 200_000)

    def send_and_leave(self, peer, is_volatile):
        world, at = peer.world, peer.world.rng.uniform(0, 0.2)
        for size in self.SIZES:
            at += world.rng.uniform(0, 0.15) if size > 10_000 else 0.002
            world.callLater(at, broadcast_from, [peer], 1, "x" * size)
        world.callLater(at + 0.002, peer.leave, is_volatile)

    def stall_repeatedly(self, peer):
        world, at = peer.world, 0.0
        for _ in range(4):
            world.callLater(at := at + world.rng.uniform(0, 0.3), peer.freeze)
            world.callLater(at := at + world.rng.uniform(0, 0.6), peer.thaw)

    def test_peers_that_stay_get_every_message(self):
        for seed in range(sized(30, 300)):
            world = World(seed, attrs.evolve(TEST, leave_timeout=20, ping_timeout=20), latency=(0.03, 0.032))
            peers = build(world, 5)
            for peer in peers:
                world.shape(peer, 2_000_000)
            staying, leavers = peers[:3], peers[3:]
            for peer in staying:
                self.stall_repeatedly(peer)
            self.send_and_leave(leavers[0], is_volatile=seed % 2 == 0)
            self.send_and_leave(leavers[1], is_volatile=False)
            world.run(10)
            self.assertEqual([len(peer.received) for peer in staying], [2 * len(self.SIZES)] * 3, seed)


class ReleasedPeer(SimPeer):
    def _make_core(self):
        return super()._make_core(old_core_class(PREVIOUS))


class PlanTests(SynchronousTestCase):
    def test_plans_lose_nothing_silently(self):
        for seed in range(sized(12, 60)):
            self.assertEqual(play(generate_plan(seed)).violations, [], seed)
