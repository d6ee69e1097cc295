"""Two open networks on one LAN: what discovery, a rejoin and the user's own choices make of a stranger."""

import shutil

from tests.net.machines import INTERNET, MachinesCase


class SeparateProjectsTests(MachinesCase):
    plaintext = True

    def project(self, **settings):
        """Return a genesis, and a member that has found it by discovery."""
        genesis = self.start(self.machine(), lan=True, genesis=True, port=5050, data_dir=self.folder(), **settings)
        member = self.start(self.machine(), lan=True, **settings)
        self.assertTrue(self.join(member, seconds=3) and self.knows(member, genesis))
        return genesis, member

    def second_genesis(self, **settings):
        node = self.start(self.machine(), lan=True, genesis=True, data_dir=self.folder(), **settings)
        self.net.run(40)
        return node

    def test_discovery_does_not_bridge_two_networks_that_each_have_a_genesis(self):
        ours = self.project()
        self.assert_apart(ours, [self.second_genesis()])
        self.assertEqual(sum("another open network of the same name" in line for line in self.logged), 2)

    def test_discovery_waits_for_a_stopped_genesis_that_can_return(self):
        genesis, member = self.project()
        self.stop(genesis)
        self.assert_apart([member], [self.second_genesis()])

    def test_join_at_an_address_that_no_member_has_had_merges_the_networks(self):
        laptop, server = self.machine(), self.machine()
        ours = self.start(laptop, genesis=True, port=5050, data_dir=self.folder())
        member = self.start(laptop, join=[ours.address])
        self.net.run(3)
        for machine, settings in (laptop, {"port": 6000}), (server, {"port": 5050, "interface": server.host}):
            theirs = self.start(machine, genesis=True, data_dir=self.folder(), **settings)
            self.assertTrue(self.join(member, *theirs.address, seconds=3) and self.knows(theirs, member))

    def test_discovery_merges_networks_that_have_a_name_of_their_own(self):
        _, member = self.project(network="shop")
        self.assertTrue(self.knows(member, self.second_genesis(network="shop")))

    def test_discovery_finds_the_reinstalled_genesis_at_another_address(self):
        genesis, member = self.project()
        self.stop(genesis)
        shutil.rmtree(genesis.data_dir)
        successor = self.start(self.machine(), lan=True, genesis=True, data_dir=genesis.data_dir)
        self.net.run(40)
        self.assertTrue(self.knows(member, successor))

    def replace_server(self, server, **settings):
        """Return whether a member merges with a genesis at another place that has taken over its server's address."""
        settings |= {"interface": server.host, "port": 5050, "genesis": True}
        first = self.start(server, data_dir=self.folder(), **settings)
        member = self.start(self.machine(), lan=True, network=first.network, join=[first.address])
        self.net.run(3)
        self.stop(first)
        second = self.start(server, data_dir=self.folder(), **settings)
        self.net.run(40)
        return self.knows(second, member)

    def test_name_of_the_network_identifies_the_server_at_a_given_address(self):
        self.assertFalse(self.replace_server(self.machine()))
        self.assertTrue(self.replace_server(self.machine(), network="shop"))

    def test_key_identifies_the_server_at_a_given_address(self):
        server, key = self.machine(), self.key_file(1)
        settings = {"interface": server.host, "port": 5050, "genesis": True, "network_key_file": key}
        first = self.start(server, data_dir=self.folder(), **settings)
        member = self.start(self.machine(), lan=True, network_key_file=key, join=[first.address])
        self.net.run(3)
        self.stop(first)
        second = self.start(server, data_dir=self.folder(), **settings)
        self.net.run(40)
        self.assertTrue(self.knows(second, member))

    def test_public_address_identifies_the_server(self):
        server, folders = self.machine(INTERNET), (self.folder(), self.folder())
        settings = {"interface": server.host, "port": 5050, "genesis": True}
        for folder in folders:
            self.stop(self.start(server, data_dir=folder, open=True, **settings))
        first = self.start(server, data_dir=folders[0], **settings)
        member = self.start(self.machine(), join=[first.address])
        self.net.run(3)
        self.stop(first)
        second = self.start(server, data_dir=folders[1], **settings)
        self.net.run(40)
        self.assertTrue(self.knows(second, member))


class FormerAddressTests(MachinesCase):
    """A stranger has taken over the address of a member that has left."""

    def setUp(self):
        super().setUp()
        self.laptop, self.data = self.machine(), self.folder()
        self.ours = self.start(self.laptop, genesis=True, port=6000, data_dir=self.data)
        self.member = self.start(self.laptop, port=6001, data_dir=self.folder(), join=[self.ours.address])
        self.net.run(3)

    def test_it_gets_no_dictionary_not_even_of_a_public_group(self):
        for node in self.ours, self.member:
            group = node.group("team")
            group.startService()
            self.assertTrue(self.join(group, seconds=10))
            node.dictionary("d")["key"] = group.dictionary("d")["key"] = "private"
        self.net.run(3)
        self.stop(self.member)
        stranger = self.start(self.laptop, genesis=True, port=6001, data_dir=self.folder())
        group = stranger.group("team")
        group.startService()
        self.assertTrue(self.join(group, seconds=10))
        copies = stranger.dictionary("d"), group.dictionary("d")
        for scope in self.ours, self.ours.group("team"):
            scope.dictionary("d").when_complete().addErrback(lambda failure: None)
        self.net.run(60)
        self.assert_logged("another open network of the same name")
        self.assertEqual([each.get("key") for each in copies], [None, None])

    def test_it_is_not_joined_after_a_downtime_in_which_the_members_were_forgotten(self):
        config = self.ours.settings.config
        self.stop(self.ours)
        self.stop(self.member)
        self.net.reactor.advance(2 * max(config.departed_keep, config.retention_age))
        stranger = self.start(self.laptop, genesis=True, port=6001, data_dir=self.folder())
        ours = self.start(self.laptop, port=6000, data_dir=self.data)
        self.join(ours, seconds=30)
        self.assert_logged("another open network of the same name")
        self.assert_apart([ours], [stranger])
