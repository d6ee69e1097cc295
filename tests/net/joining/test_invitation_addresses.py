"""An invitation leads to its inviter after a restart or an address change, and to no unrelated peer."""

import attrs

from tests.net.joining.test_one_network import without_ids
from tests.net.machines import CAFE, HOME, INTERNET, MachinesCase
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.errors import JoinError


class ReachingTests(MachinesCase):
    def test_restart_with_a_data_directory_keeps_the_random_port(self):
        machine, data = self.machine(), self.folder()
        inviter = self.start(machine, genesis=True, data_dir=data)
        line = inviter.invite()
        self.stop(inviter)
        self.assertEqual(self.start(machine, genesis=True, data_dir=data).port, inviter.port)
        self.assertTrue(self.join(self.start(machine), line))

    def test_inviter_with_a_new_address_is_discovered(self):
        """The newcomer does not need `lan`, and ignores the unrelated open network on the LAN."""
        unrelated = self.start(self.machine(), lan=True, genesis=True)
        for number, key_file in ((100, self.key_file("a")), (101, None)):
            machine = self.machine()
            inviter = self.start(machine, lan=True, genesis=True, network_key_file=key_file)
            line, newcomer = inviter.invite(), self.start(self.machine())
            machine.move(HOME, f"192.168.1.{number}")
            self.assertTrue(self.join(newcomer, line))
            self.assert_delivers(inviter, newcomer, 5)
            self.assert_apart([unrelated], [inviter, newcomer])

    def test_invitation_has_the_addresses_of_all_interfaces(self):
        machine = self.machine()
        machine.host, machine.more_hosts = "10.8.0.2", [machine.host]
        inviter = self.start(machine, lan=True, genesis=True, port=5050)
        self.assertEqual(read_invitation(inviter.invite()).addresses, [("10.8.0.2", 5050), ("192.168.1.10", 5050)])


class UnrelatedPeerTests(MachinesCase):
    """The inviter listens at 127.0.0.1:5050, and so does an unrelated open network on the newcomer's machine."""

    def setUp(self):
        super().setUp()
        self.public = self.machine(INTERNET)
        self.server = self.start(self.public, lan=True, genesis=True, open=True, port=5050)
        self.inviter = self.start(self.machine(), port=5050)
        self.assertTrue(self.join(self.inviter, *self.server.address, seconds=3))
        self.machine_of_newcomer = self.machine(CAFE)
        self.unrelated = self.start(self.machine_of_newcomer, genesis=True, port=5050)
        self.newcomer = self.start(self.machine_of_newcomer)

    def test_unrelated_peer_is_not_merged_during_or_after_the_join(self):
        old_style = self.start(self.machine_of_newcomer)
        self.assertTrue(self.join(self.newcomer, self.inviter.invite()))
        self.assertTrue(self.join(old_style, without_ids(self.inviter.invite()), seconds=90))
        self.assert_apart([self.unrelated], [self.server, self.inviter, self.newcomer, old_style])

    def test_refusal_names_the_override_and_the_override_works(self):
        local_only = attrs.evolve(read_invitation(self.inviter.invite()), addresses=[("127.0.0.1", 5050)])
        self.assertFalse(self.join(self.newcomer, local_only.line(), seconds=2))
        self.assert_logged("use --join 127.0.0.1:5050")
        self.assertTrue(self.join(self.newcomer, "127.0.0.1:5050"))

    def test_server_that_restarts_as_a_new_peer_is_still_joined(self):
        line = self.server.invite()
        self.stop(self.inviter)
        self.stop(self.server)
        self.start(self.public, lan=True, genesis=True, open=True, port=5050)
        self.assertTrue(self.join(self.newcomer, line))

    def test_member_of_another_open_network_refuses_the_invitation(self):
        self.assertTrue(self.join(self.newcomer, "127.0.0.1:5050", seconds=3))
        error = self.assertRaises(JoinError, self.newcomer.join_network, self.server.invite())
        self.assertIn("--join HOST:PORT", str(error))

    def test_member_refuses_an_invitation_without_ids_that_has_another_founder(self):
        self.assertTrue(self.join(self.newcomer, self.unrelated.invite(), seconds=3))
        self.assertRaises(JoinError, self.newcomer.join_network, without_ids(self.server.invite()))

    def test_member_accepts_an_invitation_to_its_own_open_network(self):
        self.assertTrue(self.join(self.inviter, self.server.invite()))
