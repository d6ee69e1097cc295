"""A leaving peer with a data directory passes on its bundles too, because its next start may be far off."""

from twisted.trial.unittest import SynchronousTestCase

from tests.sim.leave_fuzz import on_one_line, reported
from twisted_p2p.core.config import LAN
from twisted_p2p.core.queries import is_leave_acknowledged
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World

LATENCY = (0.02, 0.022)
LARGE = "x" * 100_000


class SiteCase(SynchronousTestCase):
    rate = 0
    """The default bytes per second of the site's line; 0 is unlimited."""

    def network(self, peers, seed=0, rate=None):
        """Return a server, and the other peers behind one line."""
        self.world = World(seed, latency=LATENCY)
        server, *site = build(self.world, peers)
        self.world.run(6)
        on_one_line(self.world, site, self.rate if rate is None else rate)
        return server, site


class DurableHandoffTests(SiteCase):
    def leave(self, durable, volatile=()):
        """Let peers leave at once, and return the seconds until the last one has finished."""
        began, leavers = self.world.now, [*volatile, *durable]
        for peer in leavers:
            peer.leave(is_volatile=peer in volatile)
        self.assertTrue(self.world.run_until(lambda: all(peer.finished for peer in leavers), 60))
        return self.world.now - began

    def stall(self, peer, seconds):
        peer.freeze()
        self.world.callLater(seconds, peer.thaw)

    def assert_received(self, peer, count):
        self.world.run(30)
        self.assertEqual(len(peer.received), count)

    def test_two_senders_that_leave_together_do_not_rely_on_each_other(self):
        server, site = self.network(3)
        self.stall(server, 1.5)
        broadcast_from(site, 3, LARGE)
        self.leave(site)
        self.assert_received(server, 6)

    def test_sender_does_not_rely_on_a_neighbour_that_hands_off_only_earlier_bundles(self):
        server, [sender, other] = self.network(3, rate=1_250_000)
        self.stall(server, 1)
        broadcast_from([other], 1, LARGE)
        broadcast_from([sender], 12, LARGE)
        self.leave([sender], [other])
        self.assert_received(server, 13)

    def test_neighbours_that_have_confirmed_the_bundles_pass_them_on_if_they_leave_next(self):
        server, [sender, *others] = self.network(4)
        self.stall(server, 2)
        broadcast_from([sender], 3, LARGE)
        self.leave([], [sender])
        self.leave(others)
        self.assert_received(server, 3)

    def test_site_that_stops_at_once_delivers_to_a_server_that_is_no_neighbour_of_the_sender(self):
        server, site = self.network(14, rate=1_250_000)
        sender = next(peer for peer in site if server.peer not in peer.core.overlay.active)
        self.stall(server, 1)
        broadcast_from([sender], 3, LARGE)
        self.world.run(0.2)
        self.leave(site)
        self.assert_received(server, 3)

    def test_wait_on_a_slow_line_ends_at_the_leave_timeout_and_the_next_start_sends_the_rest(self):
        server, [sender] = self.network(2, rate=32_000)
        broadcast_from([sender], 10, LARGE)
        self.assertAlmostEqual(self.leave([sender]), LAN.leave_timeout, places=1)
        self.assertEqual((is_leave_acknowledged(sender.core), reported([sender])), (False, 0))
        self.world.run(30)
        sender.restart()
        self.world.run(30)
        self.assert_received(server, 10)

    def test_departure_is_acknowledged_although_the_bundles_of_another_leaver_remain(self):
        _, [sender, other] = self.network(3, rate=125_000)
        broadcast_from([other])
        self.world.run(2 * LAN.sync_interval)
        broadcast_from([sender], 10, LARGE)
        self.leave([sender])
        self.assertAlmostEqual(self.leave([other]), LAN.leave_timeout, places=1)
        self.assertEqual((is_leave_acknowledged(other.core), reported([other])), (True, 0))

    def test_peer_does_not_wait_for_the_bundles_of_a_sender_that_stays(self):
        _, [sender, other] = self.network(3, rate=32_000)
        broadcast_from([sender], 10, LARGE)
        self.world.run(1)
        self.assertEqual(len(other.received), 10)
        self.assertLess(self.leave([other]), 0.5)

    def test_usual_stop_takes_two_round_trips_and_the_linger(self):
        for peers in (2, 12):
            _, site = self.network(peers)
            broadcast_from(self.world.peers, 3)
            self.world.run(1)
            self.assertLess(self.leave(site[:1]), 4 * LATENCY[1] + LAN.leave_linger + 0.001)
            self.assertTrue(is_leave_acknowledged(site[0].core))

    def test_whole_network_stops_without_waiting_for_the_timeout(self):
        for peers in (2, 3, 16):
            self.network(peers)
            broadcast_from(self.world.peers, 3)
            self.assertLess(self.leave(self.world.peers), 1)
            self.assertTrue(all(is_leave_acknowledged(peer.core) for peer in self.world.peers))

    def test_silent_neighbour_that_has_everything_delays_the_stop_by_one_second(self):
        server, site = self.network(3)
        broadcast_from(site)
        self.world.run(4 * LAN.sync_interval)
        server.freeze()
        self.assertTrue(1 < self.leave(site) < 1.5)

    def test_member_that_has_been_declared_failed_does_not_delay_the_stop(self):
        server, site = self.network(3)
        server.freeze()
        broadcast_from(site)
        self.world.run(40)
        self.assertFalse(site[0].core.membership.is_alive(server.peer))
        self.assertLess(self.leave(site), 0.5)

    def test_departure_is_acknowledged_if_only_a_leaving_neighbour_has_confirmed_the_bundles_in_time(self):
        server, site = self.network(3)
        server.freeze()
        broadcast_from(site)
        self.assertAlmostEqual(self.leave(site), LAN.leave_timeout, places=1)
        self.assertEqual([is_leave_acknowledged(peer.core) for peer in site], [True, True])

    def test_open_link_to_a_failed_member_does_not_hide_the_departure_from_a_distant_peer(self):
        server, site = self.network(12)
        distant = [peer for peer in site if server.peer not in peer.core.overlay.active]
        hung = max(site, key=lambda peer: sum(peer.peer in each.core.overlay.active for each in distant))
        hung.freeze()
        self.world.run_until(lambda: not any(each.core.membership.is_alive(hung.peer) for each in distant), 60)
        leavers = [peer for peer in site if peer is not hung]
        self.assertTrue(any(hung.peer in peer.core.overlay.active for peer in leavers))
        broadcast_from(leavers)
        self.leave(leavers)
        self.world.run(25)
        self.assertEqual({server.core.membership.entries[peer.peer].record.state for peer in leavers}, {"left"})

    def test_member_that_has_left_with_its_log_does_not_delay_the_last_peers(self):
        server, [sender, other] = self.network(3)
        self.leave([server])
        broadcast_from([sender])
        self.world.run(1)
        self.assertLess(self.leave([sender], [other]), 0.5)
        self.assertIs(sender.core.leaving.handoff.failure, None)
