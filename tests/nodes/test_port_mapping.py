"""A node keeps its port mapped, reports the result, and puts it into invitations."""

from twisted.internet.defer import succeed
from twisted.internet.error import CannotListenError
from twisted.internet.testing import EventLoggingObserver
from twisted.logger import formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from tests.net.test_portmap import OWN, PUBLIC, ROUTER, Wire, pcp
from tests.nodes.test_node import NodeCase
from tests.run.test_nat_status import HIDDEN, FakeNatNode
from twisted_p2p.core.actions import Changed, Kind, Reason
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.errors import NotRunning
from twisted_p2p.net.nat.portmap import MAX_RENEWAL_DELAY
from twisted_p2p.nodes.joining.bootstrap import Contacts
from twisted_p2p.nodes.port_mapping import CHECK_INTERVAL, OPEN_NETWORK_WARNING, ROUTER_LOOKUP_INTERVAL, MappingKeeper
from twisted_p2p.settings import Settings


class MappingKeeperTests(SynchronousTestCase):
    def create(self, interface="0.0.0.0", host=OWN, router=ROUTER[0], own=OWN, port=5050, **settings) -> None:
        self.public, self.router, self.own = PUBLIC, router, own
        self.node, self.wire = FakeNatNode(host), Wire(lambda sent: pcp(sent, port, self.public))
        self.events = EventLoggingObserver.createWithCleanup(self, globalLogPublisher)
        checked = Settings(interface=interface, **settings)
        self.keeper = MappingKeeper(self.wire, self.node, checked, lambda: self.router, lambda _: self.own)
        self.keeper.start()

    def start(self, **situation) -> None:
        self.create(**situation)
        self.wire.pass_time(0.2)

    def test_setting_is_off_by_default_and_validated(self) -> None:
        self.assertEqual((Settings().map_port, Settings(map_port="yes").map_port), (False, True))
        self.assertRaises(ValueError, Settings, map_port="upnp")

    def test_wait_ends_with_the_first_result(self) -> None:
        for situation, address, text in (
            ({}, (PUBLIC, 5050), f"{PUBLIC}:5050 to this peer (PCP)"),
            ({"router": None}, None, "no router"),
            ({"own": PUBLIC}, None, "is public"),
            ({"interface": "10.8.0.2", "host": "10.8.0.2"}, None, f"does not listen on {OWN}"),
        ):
            self.create(**situation)
            self.assertNoResult(settled := self.keeper.when_settled())
            self.wire.pass_time(2 * ROUTER_LOOKUP_INTERVAL)
            self.assertEqual(self.successResultOf(settled), address)
            self.assertEqual(self.successResultOf(self.keeper.when_settled()), address)
            self.assertEqual(sum(text in formatEvent(each) for each in self.events), 1)

    def test_stop_fails_the_wait(self) -> None:
        self.create()
        settled = self.keeper.when_settled()
        self.successResultOf(self.keeper.stop())
        self.failureResultOf(settled, NotRunning)

    def test_stop_from_the_callback_of_the_wait_leaves_no_timer(self) -> None:
        self.create()
        stopped = self.keeper.when_settled().addCallback(lambda _: self.keeper.stop())
        self.wire.pass_time(0.2)
        self.assertEqual((self.successResultOf(stopped), self.wire.getDelayedCalls()), (None, []))

    def test_invitation_has_the_public_address_with_the_mapped_port_and_the_private_one(self) -> None:
        for host, public in (OWN, PUBLIC), ("home.example", "home.example"):
            self.start(host=host, port=6060)
            addresses = self.keeper.invitation_addresses([(host, 5050), (public, 7)])
            self.assertEqual(addresses, [(public, 6060), (OWN, 5050), (public, 7)])

    def test_invitation_with_a_name_works_on_the_lan_without_a_mapping(self) -> None:
        self.create(host="home.example")
        self.public = "100.64.0.7"
        self.wire.pass_time(0.2)
        self.assertEqual(self.keeper.invitation_addresses([self.node.address]), [self.node.address, (OWN, 5050)])

    def test_invitation_before_the_first_result_logs_a_warning(self) -> None:
        self.create()
        self.assertEqual(self.keeper.invitation_addresses([(OWN, 5050)]), [(OWN, 5050)])
        self.assertIn("when_port_mapped", formatEvent(self.events[-1]))

    def test_only_an_exposed_open_network_gets_one_warning(self) -> None:
        for keys, has_list, situation, expected in (
            ((), False, {}, 1),
            ((b"key",), False, {}, 0),
            ((), True, {}, 0),
            ((), False, {"allow_file": "allowed"}, 0),
            ((), False, {"router": None}, 0),
            ((), False, {"own": PUBLIC}, 1),
            ((), False, {"own": PUBLIC, "interface": "10.8.0.2", "host": "10.8.0.2"}, 0),
        ):
            self.create(**situation)
            self.node.core.links.access.keys, self.node.core.roster.is_enforcing = keys, has_list
            self.wire.pass_time(3 * CHECK_INTERVAL)
            self.assertEqual([*map(formatEvent, self.events)].count(OPEN_NETWORK_WARNING), expected)

    def test_network_that_refuses_strangers_for_lack_of_consent_gets_no_warning(self) -> None:
        self.create()
        self.node.core.links.access.keys, self.node.core.consent.is_missing = (), True
        self.wire.pass_time(3 * CHECK_INTERVAL)
        self.assertNotIn(OPEN_NETWORK_WARNING, map(formatEvent, self.events))

    def test_mapping_is_requested_at_the_start_and_nothing_runs_after_stop(self) -> None:
        """The peer may be reachable only through the mapping of its previous run."""
        self.start()
        self.wire.pass_time(2 * ROUTER_LOOKUP_INTERVAL)
        self.assertEqual((self.node.opened, len(self.wire.requests)), ([(PUBLIC, 5050)], 3))
        self.keeper.stop()
        self.keeper.start()
        self.assertEqual(self.wire.getDelayedCalls(), [])

    def test_no_mapping_is_requested_for_a_public_ipv6_or_other_interface(self) -> None:
        for situation in (
            {"own": PUBLIC},
            {"interface": "::1", "host": "::1"},
            {"host": "2001:db8::7"},
            {"interface": "localhost", "host": "127.0.0.1"},
            {"interface": "10.8.0.2", "host": "10.8.0.2"},
        ):
            self.start(**situation)
            self.assertEqual(self.wire.requests, [], situation)

    def test_mapping_is_renewed_when_a_relay_observes_another_address(self) -> None:
        self.start()
        self.public = self.node.core.reach.observed_host = "203.0.113.8"
        self.wire.pass_time(CHECK_INTERVAL + MAX_RENEWAL_DELAY)
        self.assertEqual(self.node.opened, [(PUBLIC, 5050), ("203.0.113.8", 5050)])
        self.wire.pass_time(30)
        self.assertEqual(len(self.wire.requests), 2)

    def test_mapping_is_requested_once_a_router_appears(self) -> None:
        self.start(router=None)
        self.router = ROUTER[0]
        self.wire.pass_time(ROUTER_LOOKUP_INTERVAL + CHECK_INTERVAL)
        self.assertEqual(self.node.opened, [(PUBLIC, 5050)])

    def test_mapping_follows_a_new_local_address(self) -> None:
        self.start()
        self.own = "192.168.7.3"
        self.wire.joinGroup = lambda group, interface: succeed(None)  # type: ignore[method-assign]  # any interface
        self.wire.pass_time(CHECK_INTERVAL + 1)
        self.assertEqual(self.node.opened, [(PUBLIC, 5050), None, (PUBLIC, 5050)])
        self.assertEqual(self.wire.requests[-1][20:24], bytes([192, 168, 7, 3]))

    def test_unreachable_ipv6_peer_maps_a_port_if_it_also_listens_on_ipv4(self) -> None:
        for interface, state in ("::", "mapped"), ("2001:db8::7", "unneeded"):
            self.start(interface=interface, host="2001:db8::7", advertise="[2001:db8::7]")
            self.keeper.on_change(HIDDEN)
            self.wire.pass_time(CHECK_INTERVAL + 1)
            self.assertEqual(self.keeper.report.state, state)

    def test_mapping_is_kept_while_there_is_no_route(self) -> None:
        self.start()
        self.own = ""
        self.wire.pass_time(2 * CHECK_INTERVAL)
        self.assertEqual(self.node.opened, [(PUBLIC, 5050)])

    def test_peer_that_listens_on_a_host_name_maps_its_address(self) -> None:
        self.start(interface="desktop.example", host="home.example")
        self.assertEqual(self.node.opened, [("home.example", 5050)])

    def test_failure_ends_the_wait_and_gives_the_remedy(self) -> None:
        self.create()
        self.public = "100.64.0.7"
        self.wire.pass_time(0.2)
        self.assertIsNone(self.successResultOf(self.keeper.when_settled()))
        self.assertIn("carrier-grade", self.keeper.advice)

    def test_lack_of_a_socket_is_reported_and_retried(self) -> None:
        def refuse(port, protocol):
            raise CannotListenError("", port, OSError("Too many open files"))

        self.create()
        patch = self.patch(self.wire, "listenUDP", refuse)
        self.wire.pass_time(0.2)
        self.assertIn("Too many open files", self.keeper.report.text)
        patch.restore()
        self.wire.pass_time(ROUTER_LOOKUP_INTERVAL + CHECK_INTERVAL)
        self.assertEqual(self.keeper.report.state, "mapped")


class NodeTests(NodeCase):
    def test_wait_needs_no_mapping_but_a_node_that_has_not_stopped(self) -> None:
        (node := self.node()).startService()
        self.assertIsNone(self.successResultOf(node.when_port_mapped()))
        node.stopService()
        self.assertRaises(NotRunning, node.when_port_mapped)

    def test_newcomer_is_warned_only_if_the_public_address_fails_again(self) -> None:
        addresses = [(PUBLIC, 5050), (OWN, 5050)]
        (node := self.node()).startService()
        node.shell.core.screening.add_invitation(Invitation(addresses))
        for host, failures, is_muted, is_logged in (
            (PUBLIC, 1, False, False),
            (PUBLIC, 2, False, True),
            (PUBLIC, 2, True, False),
            (OWN, 2, False, False),
        ):
            contacts = Contacts(node.shell, addresses)
            contacts.is_muted = is_muted
            events = EventLoggingObserver.createWithCleanup(self, globalLogPublisher)
            for _ in range(failures):
                contacts.on_change(Changed(Kind.RETRY, "", host, 5050, reason=Reason.UNREACHABLE.value))
            self.assertEqual(any(host in formatEvent(each) for each in events), is_logged, (host, failures))
