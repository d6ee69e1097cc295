"""A network is open to strangers only with the user's consent: from the Internet, and after the loss of its key."""

from typing import Any

from tests.net.machines import HOME, INTERNET, MachinesCase
from twisted_p2p import JoinError, Node
from twisted_p2p.core.address_parsing import DEFAULT_ADDRESS
from twisted_p2p.core.joining.view import lacks_consent
from twisted_p2p.core.links import link_manager
from twisted_p2p.net.exposure import Exposure
from twisted_p2p.nodes.node import internals_of


class ConsentCase(MachinesCase):
    plaintext = True

    def setUp(self) -> None:
        super().setUp()
        self.server, self.data = self.machine(INTERNET), self.folder()

    def serve(self, **settings: Any) -> Node:
        return self.start(
            self.server, **{"interface": self.server.host, "port": 5050, "data_dir": self.data} | settings
        )

    def admits_stranger(self, node: Node) -> bool:
        return self.join(self.start(self.machine(INTERNET)), *node.address, seconds=2)


class PublicAddressTests(ConsentCase):
    def assert_refused(self, **settings: Any) -> None:
        self.assertIn("--open", str(self.assertRaises(JoinError, self.serve, genesis=True, **settings)))

    def test_genesis_is_refused_and_a_refused_start_creates_no_exemption(self) -> None:
        self.assert_refused()
        self.assert_refused()

    def test_every_way_to_a_public_address_is_refused(self) -> None:
        self.assert_refused(data_dir=None, interface="0.0.0.0", lan=True)
        self.assert_refused(data_dir=None, interface="127.0.0.1", advertise=self.server.host)
        self.assert_refused(data_dir=None, advertise="10.0.0.1")
        self.assert_refused(data_dir=None, interface="127.0.0.1", map_port=True)

    def test_genesis_with_a_seed_is_advised_to_omit_genesis(self) -> None:
        error = self.assertRaises(JoinError, self.serve, genesis=True, join=[("203.0.113.9", 5050)])
        self.assertIn("without --genesis", str(error))

    def test_consent_is_stored(self) -> None:
        self.assert_refused()
        self.stop(self.serve(genesis=True, open=True))
        self.assertTrue(self.admits_stranger(self.serve(genesis=True)))

    def test_key_or_allow_list_needs_no_consent_and_gives_none(self) -> None:
        self.stop(self.serve(genesis=True, data_dir=None, network_key_file=self.key_file(1)))
        allowed = self.folder()
        allowed.write_text("10.0.0.0/8\n", encoding="ascii")
        self.stop(self.serve(genesis=True, allow_file=allowed))
        self.assert_refused()

    def test_trial_on_loopback_creates_no_exemption(self) -> None:
        self.stop(self.serve(genesis=True, interface="127.0.0.1"))
        self.assert_refused()

    def test_data_directory_of_the_previous_release_starts_at_a_public_address(self) -> None:
        node = self.serve(genesis=True, interface="127.0.0.1")
        internals_of(node).shell.core.log.keep("unopened", None)
        self.stop(node)
        self.assertTrue(self.admits_stranger(self.serve(genesis=True)))

    def test_refused_data_directory_starts_on_loopback(self) -> None:
        self.assert_refused()
        self.successResultOf(self.serve(genesis=True, interface="127.0.0.1").when_ready())

    def test_peer_that_has_not_joined_admits_no_stranger_and_creates_no_network(self) -> None:
        node = self.serve()
        node.broadcast("private")
        self.assertFalse(self.admits_stranger(node))
        self.assert_logged("is not open to the Internet")
        self.assertRaises(JoinError, node.join_network)
        self.stop(node)
        self.assert_refused()

    def test_peer_that_has_joined_an_open_network_admits_newcomers(self) -> None:
        first = self.machine(INTERNET)
        genesis, node = self.start(first, interface=first.host, genesis=True, open=True), self.serve()
        self.assertTrue(self.join(node, *genesis.address, seconds=2))
        self.assertTrue(self.admits_stranger(node))

    def test_lone_new_peer_that_gets_a_public_address_admits_no_stranger(self) -> None:
        laptop = self.machine(HOME)
        node = self.start(laptop, lan=True, genesis=True, port=5050)
        laptop.move(INTERNET, "198.51.100.77")
        self.net.run(30)
        self.assertEqual(node.address[0], laptop.host)
        self.assertFalse(self.admits_stranger(node))


class PublicClientTests(ConsentCase):
    """A genesis and a member have met on loopback, and the genesis then gets a public address."""

    def setUp(self) -> None:
        super().setUp()
        genesis, self.member_data = self.serve(genesis=True, interface="127.0.0.1"), self.folder()
        member = self.start(self.server, data_dir=self.member_data)
        self.assertTrue(self.join(member, *genesis.address, seconds=2))
        self.stop(member)
        self.stop(genesis)

    def add_member(self, genesis: Node, **settings: Any) -> Node:
        """Join from the server itself, with a peer that also listens at the public address."""
        member = self.start(self.server, interface="0.0.0.0", advertise=self.server.host, **settings)
        self.assertTrue(self.join(member, "127.0.0.1", genesis.port, seconds=5))
        return member

    def serve_everywhere(self, **settings: Any) -> Node:
        return self.serve(genesis=True, interface="0.0.0.0", advertise=self.server.host, **settings)

    def test_stranger_is_refused_and_both_ends_name_the_remedy(self) -> None:
        self.assertFalse(self.admits_stranger(self.serve(genesis=True)))
        self.assert_logged("or this one once with --open")
        self.assert_logged("or that peer once with --open")

    def test_stranger_in_the_same_public_subnet_is_refused(self) -> None:
        genesis, neighbour = self.serve(genesis=True), self.machine(INTERNET)
        self.assertFalse(self.join(self.start(neighbour), *genesis.address, seconds=2))

    def test_client_that_does_not_state_what_it_has_dialled_is_judged_by_its_address(self) -> None:
        self.patch(link_manager, "HOST_PATTERN", "never")
        genesis = self.serve_everywhere()
        self.add_member(genesis)
        self.assertFalse(self.admits_stranger(genesis))

    def test_private_advertised_address_is_no_consent(self) -> None:
        self.serve(genesis=True, data_dir=None, interface="0.0.0.0", advertise="10.0.0.5")
        self.assertFalse(self.join(self.start(self.machine(INTERNET)), self.server.host, 5050, seconds=2))

    def test_known_member_is_admitted_from_a_public_address_and_gains_no_consent(self) -> None:
        genesis, away = self.serve(genesis=True), self.machine(INTERNET)
        member = self.start(away, interface=away.host, data_dir=self.member_data, join=[genesis.address])
        self.assert_delivers(genesis, member)
        self.assertFalse(self.admits_stranger(member))

    def test_one_run_with_open_admits_strangers_for_good(self) -> None:
        self.stop(self.serve(genesis=True, open=True))
        self.assertTrue(self.admits_stranger(self.serve(genesis=True)))

    def test_member_inherits_the_consent_through_a_private_address_and_stores_it(self) -> None:
        data = self.folder()
        self.stop(self.add_member(self.serve_everywhere(open=True), data_dir=data))
        self.assertTrue(self.admits_stranger(self.start(self.server, interface=self.server.host, data_dir=data)))

    def test_earlier_member_inherits_the_consent_when_it_restarts_with_the_address(self) -> None:
        genesis = self.serve(genesis=True, open=True)
        member = self.start(self.server, interface=self.server.host, data_dir=self.member_data, join=[genesis.address])
        self.net.run(5)
        self.assertTrue(self.admits_stranger(member))

    def test_member_of_a_network_without_consent_refuses_strangers(self) -> None:
        self.assertFalse(self.admits_stranger(self.add_member(self.serve_everywhere())))

    def test_newcomer_with_open_does_not_pass_it_to_the_network(self) -> None:
        genesis = self.serve_everywhere()
        self.add_member(genesis, open=True)
        self.net.run(30)
        self.assertFalse(self.admits_stranger(genesis))

    def test_listener_that_states_nothing_is_open_only_if_it_admits_a_public_address(self) -> None:
        genesis = self.serve_everywhere()
        internals_of(genesis).shell.core.screening.needs_consent = False
        local, far = self.add_member(genesis), self.machine(INTERNET)
        remote = self.start(far, interface=far.host)
        self.assertTrue(self.join(remote, *genesis.address, seconds=5))
        self.assertEqual([*map(self.admits_stranger, (local, remote))], [False, True])

    def test_peer_that_is_still_joining_gets_to_know_no_stranger(self) -> None:
        joining, far = self.serve(data_dir=None, join=[("10.9.9.9", 5050)]), self.machine(INTERNET)
        stranger = self.start(far, interface=far.host, genesis=True, open=True, join=[joining.address])
        self.net.run(30)
        self.assertFalse(self.knows(joining, stranger))


class ForwarderTests(ConsentCase):
    """A TCP proxy passes the connections from a public address to a genesis on loopback, and hides their source."""

    def setUp(self) -> None:
        super().setUp()
        connect = self.net.connect

        def forward() -> None:
            dials = self.net.reactor.tcpClients
            dials[:] = [(self.server, "127.0.0.1", 5050, each[3]) if each[2] == 443 else each for each in dials]
            connect()

        self.net.connect = forward

    def admits_through(self, host: str, **settings: Any) -> bool:
        self.serve(genesis=True, interface="127.0.0.1", **settings)
        return self.join(self.start(self.machine(INTERNET)), host, 443, seconds=2)

    def test_stranger_that_has_dialled_a_public_address_is_refused(self) -> None:
        self.assertFalse(self.admits_through(self.server.host))
        self.assert_logged("or that peer once with --open")

    def test_open_admits_it(self) -> None:
        self.assertTrue(self.admits_through(self.server.host, open=True))

    def test_forwarder_at_a_private_address_needs_no_consent(self) -> None:
        self.assertTrue(self.admits_through("10.0.0.5"))


class EarlierMemberTests(ConsentCase):
    """A member has no consent, because it has joined under release 2.0.0, or before the network was opened."""

    def restart_member(self, first: Node, through: str, **settings: Any) -> Node:
        machine, data = self.server if through == "127.0.0.1" else self.machine(INTERNET), self.folder()
        settings |= {"interface": "0.0.0.0", "advertise": machine.host, "port": 6000, "data_dir": data}
        member = self.start(machine, **settings)
        self.assertTrue(self.join(member, through, first.port, seconds=2))
        internals_of(member).shell.core.log.keep("unopened", 1)
        self.stop(member)
        member = self.start(machine, **settings)
        self.net.run(10)
        return member

    def serve_openly(self, **settings: Any) -> Node:
        return self.serve(interface="0.0.0.0", advertise=self.server.host, open=True, **{"genesis": True} | settings)

    def test_it_inherits_from_the_genesis_that_it_reaches_over_the_internet(self) -> None:
        self.assertTrue(self.admits_stranger(self.restart_member(self.serve_openly(), self.server.host)))

    def test_it_inherits_nothing_from_a_genesis_that_it_reaches_at_a_private_address(self) -> None:
        genesis = self.serve(genesis=True, open=True, interface="127.0.0.1")
        self.assertFalse(self.admits_stranger(self.restart_member(genesis, "127.0.0.1")))

    def test_it_inherits_from_a_neighbour_that_is_no_genesis_only_when_it_joins_there(self) -> None:
        first = self.serve_openly(genesis=False)
        self.assertTrue(self.join(first, seconds=10))
        member = self.restart_member(first, self.server.host)
        self.assertFalse(self.admits_stranger(member))
        self.assertTrue(self.join(member, *first.address, seconds=2))
        self.assertTrue(self.admits_stranger(member))

    def test_it_inherits_nothing_if_the_network_has_a_second_genesis(self) -> None:
        first, other = self.serve_openly(), self.start(self.server, genesis=True)
        self.assertTrue(self.join(other, "127.0.0.1", first.port, seconds=2))
        self.assertFalse(self.admits_stranger(self.restart_member(first, self.server.host)))

    def test_it_inherits_nothing_from_a_genesis_that_states_nothing(self) -> None:
        genesis = self.serve_openly()
        internals_of(genesis).shell.core.screening.needs_consent = False
        self.assertFalse(self.admits_stranger(self.restart_member(genesis, self.server.host)))


class InheritanceTests(ConsentCase):
    """A new peer at a public address dials a listener that gives it no consent."""

    def assert_inherits_nothing(self, listener: Node, **settings: Any) -> None:
        far = self.machine(INTERNET)
        node = self.start(far, interface=far.host, **settings)
        self.join(node, *listener.address, seconds=2)
        self.assertTrue(node.shell.core.consent._is_unopened)

    def test_open_peer_with_an_allow_list(self) -> None:
        (allowed := self.folder()).write_text("198.51.100.0/24\n", encoding="ascii")
        self.assert_inherits_nothing(self.serve(genesis=True, open=True, allow_file=allowed))

    def test_open_peer_that_has_not_joined(self) -> None:
        self.assert_inherits_nothing(self.serve(open=True, join=[("10.9.9.9", 5050)]))

    def test_peer_that_has_lost_its_key_and_knows_the_dialler(self) -> None:
        genesis, data = self.serve(genesis=True, interface="127.0.0.1"), self.folder()
        member = self.start(self.server, data_dir=data)
        self.assertTrue(self.join(member, *genesis.address, seconds=2))
        self.stop(member)
        internals_of(genesis).shell.core.log.keep("unopened", None)  # as if its first run had had a key
        internals_of(genesis).shell.core.restart_state.note_key()
        self.stop(genesis)
        self.assert_inherits_nothing(self.serve(genesis=True), data_dir=data)

    def test_open_peer_keeps_its_consent_when_it_joins_a_network_without(self) -> None:
        genesis = self.serve(genesis=True, interface="127.0.0.1")
        node = self.start(self.server, open=True)
        self.assertTrue(self.join(node, *genesis.address, seconds=2))
        self.assertEqual([lacks_consent(each.shell.core) for each in (genesis, node)], [True, False])


class RemedyTests(ConsentCase):
    """A server on a LAN is replaced by one with another path."""

    def setUp(self) -> None:
        super().setUp()
        self.server, laptop, data = self.machine(HOME), self.machine(HOME), self.folder()
        old, member = self.serve(genesis=True), self.start(laptop, interface=laptop.host, data_dir=data)
        self.assertTrue(self.join(member, *old.address, seconds=2))
        self.stop(old)
        self.member, self.new = member, self.serve(genesis=True, data_dir=self.folder())
        self.net.run(60)
        self.assert_apart([member], [self.new])

    def test_new_server_that_joins_a_member_needs_and_gains_no_consent(self) -> None:
        self.join(self.new, *self.member.address)
        self.assert_delivers(self.new, self.member)
        self.assertTrue(all(lacks_consent(each.shell.core) for each in (self.new, self.member)))


class LostKeyTests(ConsentCase):
    def setUp(self) -> None:
        super().setUp()
        self.stop(self.serve(genesis=True, network_key_file=self.key_file(1)))

    def test_peer_without_its_key_admits_no_stranger(self) -> None:
        self.assertFalse(self.admits_stranger(self.serve(genesis=True)))
        self.assert_logged("was started without the key of its network")

    def test_open_gives_up_the_key_for_good(self) -> None:
        self.stop(self.serve(genesis=True, open=True))
        self.assertTrue(self.admits_stranger(self.serve(genesis=True)))

    def test_open_with_a_key_is_an_error(self) -> None:
        self.assertRaises(ValueError, self.serve, open=True, network_key_file=self.key_file(1))


class StoredFounderTests(ConsentCase):
    def test_member_by_address_enforces_a_list_that_is_created_after_its_restart_and_keeps_it(self) -> None:
        ann, home, data = self.serve(genesis=True, open=True), self.machine(HOME), self.folder()
        bob = self.start(home, data_dir=data)
        self.assertTrue(self.join(bob, *ann.address, seconds=2))
        self.stop(bob)
        bob = self.start(home, data_dir=data)
        self.net.run(5)
        ann.invite(name="spare")
        self.net.run(2)
        self.stop(ann)
        self.stop(bob)
        self.assertEqual(len(self.start(home, data_dir=data).members()), 3)

    def test_adopted_founder_is_kept_beside_an_invitation_that_names_none(self) -> None:
        ann, carl_data = self.serve(genesis=True, open=True), self.folder()
        relay = self.machine(INTERNET)
        bob, carl = self.start(relay, interface=relay.host), self.start(self.machine(HOME), data_dir=carl_data)
        self.assertTrue(self.join(bob, *ann.address, seconds=2) and self.join(carl, bob.invite(), seconds=2))
        ann.invite(name="spare")
        self.net.run(5)
        for node in ann, bob, carl:
            self.stop(node)
        self.assertEqual(len(self.start(self.machine(HOME), data_dir=carl_data).members()), 4)


class CutOffMemberTests(ConsentCase):
    """Bob has joined by discovery, and was cut off."""

    plaintext = False

    def setUp(self) -> None:
        super().setUp()
        self.ann, self.bob_data = self.serve(genesis=True, interface="127.0.0.1"), self.folder()
        bob = self.start(self.server, data_dir=self.bob_data)
        self.assertTrue(self.join(bob, seconds=5))
        self.ann.invite(name="spare")
        self.assertEqual(len(self.ann.expel("spare", not_enforcing="cut-off").cut_off), 1)
        self.net.run(5)
        self.stop(bob)

    def enforces_after_restart(self, **settings: Any) -> bool:
        bob = self.start(self.server, data_dir=self.bob_data, **settings)
        self.net.run(20)
        return any(each.peer == bob.peer and each.is_online and each.enforces for each in self.ann.members())

    def test_it_returns_with_the_address_of_an_enforcing_member(self) -> None:
        self.assertTrue(self.enforces_after_restart(join=[self.ann.address]))

    def test_it_adopts_no_founder_from_a_refusal_at_an_address_that_the_user_has_not_given(self) -> None:
        self.assertFalse(self.enforces_after_restart())


class ExposureTests(MachinesCase):
    def test_host_name_is_public_if_one_of_its_addresses_is_and_is_resolved_once(self) -> None:
        names = {"relay.example": ["10.0.0.1", "203.0.113.7"], "pod.peers": ["10.0.0.1"]}
        exposure = Exposure(resolve=names.pop)
        self.assertEqual([*map(exposure.is_public, ["relay.example", "pod.peers"] * 2)], [True, False] * 2)

    def test_other_users_peer_counts_only_at_the_default_address_and_is_logged_once(self) -> None:
        exposure = Exposure(find_other_user=lambda address: "bob")
        found = map(exposure.is_other_users, [DEFAULT_ADDRESS, ("127.0.0.1", 5051), DEFAULT_ADDRESS])
        self.assertEqual([*found], [True, False, True])
        (line,) = self.logged
        self.assertRegex(line, "the user bob.* --join 127.0.0.1:5050")


class DefaultAddressTests(MachinesCase):
    """Another user's genesis has the default address."""

    plaintext = True

    def setUp(self) -> None:
        super().setUp()
        self.patch(Exposure, "in_memory", lambda: Exposure(find_other_user=lambda address: "bob"))
        self.laptop = self.machine()

    def test_it_is_joined_only_by_its_address(self) -> None:
        theirs, ours = self.start(self.laptop, port=5050, genesis=True), self.start(self.laptop)
        self.assertTrue(self.join(ours, seconds=30))
        self.assert_apart([ours], [theirs])
        self.assertTrue(self.join(ours, *DEFAULT_ADDRESS) and self.knows(ours, theirs))

    def test_it_is_joined_with_a_common_key(self) -> None:
        key = self.key_file(1)
        theirs = self.start(self.laptop, port=5050, genesis=True, network_key_file=key)
        ours = self.start(self.laptop, network_key_file=key)
        self.assertTrue(self.join(ours, seconds=2) and self.knows(ours, theirs))
