"""LAN discovery merges open networks only on a trusted LAN, and runs in addition to given addresses."""

from twisted.trial.unittest import SynchronousTestCase

from tests.net.machines import CAFE, HOME, INTERNET, MachinesCase
from twisted_p2p.net.discovery import CACHE_SECONDS, Lan, TrustedLans
from twisted_p2p.store.network_state import NetworkStateFile


class RoamingTests(MachinesCase):
    """A laptop and a desktop have met on one LAN. On another LAN, an unrelated peer runs."""

    def setUp(self):
        super().setUp()
        self.laptop, self.desktop, self.data = self.machine(), self.machine(), self.folder()
        self.ann, self.bob = self.discover(self.laptop, data_dir=self.data), self.discover(self.desktop, port=5050)
        self.assert_delivers(self.bob, self.ann, 1)
        # The laptop still has the desktop's address and port, which lead to this peer in the cafe.
        self.unrelated = self.discover(self.machine(CAFE, 11), port=5050)

    def discover(self, machine, **settings):
        node = self.start(machine, lan=True, **settings)
        self.assertTrue(self.join(node, seconds=4))
        return node

    def test_laptop_on_a_foreign_lan_stays_apart_also_after_a_restart(self):
        self.laptop.move(CAFE, "192.168.1.99")
        self.net.run(40)
        self.stop(self.ann)
        again = self.discover(self.laptop, data_dir=self.data)
        self.net.run(20)
        self.assert_apart([self.unrelated], [self.ann, again, self.bob])
        self.assert_logged("--trust-lan")
        self.assert_logged("To join that network anyway")

    def test_peers_that_know_each_other_meet_on_a_foreign_lan(self):
        self.laptop.move(CAFE, "192.168.1.98")
        self.desktop.move(CAFE, "192.168.1.99")
        self.assert_delivers(self.bob, self.ann, 40)
        self.assert_apart([self.unrelated], [self.ann, self.bob])

    def test_newcomer_on_the_trusted_lan_joins_unaided(self):
        self.assert_delivers(self.discover(self.machine()), self.ann, 5)

    def test_invitation_and_address_work_on_a_foreign_lan(self):
        self.laptop.move(CAFE, "192.168.1.99")
        self.net.run(6)
        for where in ([self.ann.invite()], self.ann.address):
            friend = self.start(self.machine(CAFE))
            self.assertTrue(self.join(friend, *where))
            self.assert_apart([self.unrelated], [self.ann, friend])

    def test_trust_lan_is_remembered(self):
        self.stop(self.ann)
        self.laptop.move(CAFE, "192.168.1.99")
        self.stop(self.start(self.laptop, lan=True, trust_lan=True, data_dir=self.data))
        self.assert_delivers(self.discover(self.laptop, data_dir=self.data), self.unrelated)


class PlaintextRoamingTests(RoamingTests):
    """Without TLS, the dialler sends its HELLO before it knows the other end."""

    plaintext = True


class DiscoveryTests(MachinesCase):
    def test_peers_with_a_server_address_meet_offline_and_ignore_unknown_peers(self):
        server = self.start(self.machine(INTERNET), lan=True, genesis=True, open=True)
        laptops = {self.machine(): self.folder() for _ in range(2)}

        def start():
            return [self.start(each, lan=True, join=[server.address], data_dir=data) for each, data in laptops.items()]

        first = start()
        self.net.run(10)
        for node in (*first, server):
            self.stop(node)
        for number, laptop in enumerate(laptops, 100):
            laptop.move(HOME, f"192.168.1.{number}")
        unrelated, again = self.start(self.machine(), lan=True, genesis=True), start()
        self.assert_delivers(*again)
        self.assert_apart([unrelated], again)

    def test_lan_discovers_with_interface_or_advertise(self):
        first = self.start(self.machine(), lan=True)
        self.join(first, seconds=1)
        for name in ("interface", "advertise"):
            machine = self.machine()
            node = self.start(machine, lan=True, **{name: machine.host})
            self.join(node, seconds=4)
            self.assert_delivers(node, first, 1)

    def test_stranger_at_the_address_of_a_peer_on_another_lan_with_our_subnet_is_refused(self):
        server = self.start(self.machine(INTERNET), lan=True, genesis=True, open=True)
        stranger = self.start(self.machine(HOME, 20), lan=False, interface="0.0.0.0", genesis=True, port=5050)
        away = self.start(self.machine(CAFE, 20), lan=True, join=[server.address], port=5050)
        self.net.run(1)
        here = self.start(self.machine(HOME, 30), lan=True, join=[server.address])
        self.net.run(5)
        self.assertTrue(self.knows(here, away))
        self.assert_apart([stranger], [here, away, server])

    def test_node_logs_why_it_cannot_join(self):
        seed = self.start(self.machine(), lan=True, genesis=True, network="coin", port=5050)
        self.start(self.machine(), join=[seed.address])
        self.net.run(1)
        self.assert_logged("192.168.1.10:5050 is not in the network p2p")


class TrustedLansTests(SynchronousTestCase):
    VPN = Lan("10.8.0.0/24", "", "")

    def setUp(self):
        self.attached, self.listings, self.now = [HOME], 0, 0.0
        self.lans = TrustedLans(NetworkStateFile(None), self.list_lans, lambda: self.now)

    def list_lans(self):
        self.listings += 1
        return self.attached

    def is_foreign(self, host, *attached):
        self.attached = attached
        self.lans.invalidate()
        return self.lans.is_foreign(host)

    def test_no_lan_is_foreign_before_the_first_meeting(self):
        self.assertFalse(self.is_foreign("192.168.1.5", CAFE))

    def test_host_behind_a_router_is_not_foreign(self):
        self.lans.trust_first()
        self.assertFalse(self.is_foreign("10.1.2.3", CAFE))

    def test_lan_without_a_gateway_is_trusted_only_beside_the_trusted_router(self):
        self.lans.trust_first()
        self.assertFalse(self.is_foreign("10.8.0.5", HOME, self.VPN))
        self.assertTrue(self.is_foreign("10.8.0.5", CAFE, self.VPN))

    def test_same_subnet_without_the_routers_mac_address_is_foreign(self):
        self.lans.trust_first()
        self.assertTrue(self.is_foreign("192.168.1.5", Lan(HOME.subnet, "", "")))
        self.assertTrue(self.is_foreign("192.168.1.5", Lan(HOME.subnet, HOME.gateway, "")))

    def test_mac_address_that_resolves_later_is_added(self):
        self.attached = [Lan(HOME.subnet, HOME.gateway, "")]
        self.lans.trust_first()
        self.assertFalse(self.is_foreign("192.168.1.5", HOME))
        self.lans.complete()
        self.assertTrue(self.is_foreign("192.168.1.5", CAFE))

    def test_meeting_on_an_offline_machine_trusts_nothing(self):
        self.attached = [self.VPN]
        self.lans.trust_first("127.0.0.1")
        self.assertFalse(self.is_foreign("192.168.1.5", HOME))
        self.attached = [self.VPN]
        self.lans.invalidate()
        self.lans.trust_first("10.8.0.5")
        self.assertTrue(self.is_foreign("192.168.1.5", HOME))

    def test_connections_do_not_each_cause_a_listing(self):
        self.lans.trust_first()
        for self.now in (0.0, 1.0, CACHE_SECONDS, CACHE_SECONDS):
            self.lans.is_foreign("192.168.1.5")
        self.assertEqual(self.listings, 2)
