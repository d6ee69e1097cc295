"""Each backup that the deployment guide describes, in a network with an expelled peer; and the founder's role."""

import shutil

from tests.net.access.long_access_rules import RosterCase
from tests.net.machines import MachinesCase
from twisted_p2p import JoinError, MembershipError

PORTS = {"ann": 5050, "bob": 5051, "carl": 5052, "eve": 5053}


class BackupCase(RosterCase):
    """Ann has expelled Eve, who keeps running. Carl stays up, and broadcasts while another peer is restored."""

    def setUp(self):
        self.nodes = {}
        super().setUp()
        self.before_list = self.back_up("ann")
        for name in ("bob", "carl", "eve"):
            self.add(name)
        self.before_expulsion = {name: self.back_up(name) for name in ("ann", "bob")}
        self.ann.expel("eve")
        self.net.run(2)

    def run_peer(self, name, **settings):
        node = self.nodes[name] = super().run_peer(name, port=PORTS[name], genesis=name == "ann")
        self.ann = self.nodes["ann"]
        return node

    def back_up(self, name):
        self.stop(self.nodes[name])
        backup = shutil.copytree(self.folders[name], self.folder())
        self.run_peer(name)
        self.net.run(3)
        return backup

    def restore(self, name, backup=None, only=(), without=()):
        """Start a peer in a new directory with files of a backup, by default a current one. Eve dials it at once."""
        self.stop(self.nodes[name])
        folder = self.folders[name] = shutil.copytree(backup or self.folders[name], self.folder())
        for file in [*folder.iterdir()]:
            if file.name in without or (only and file.name not in only):
                file.unlink()
        self.nodes["carl"].broadcast("secret")
        self.net.run(1)
        node = self.run_peer(name)
        self.join(self.nodes["eve"], *node.address, seconds=1)
        self.join(node, *self.nodes["carl"].address, seconds=10)
        return node

    def assert_closed(self):
        self.nodes["carl"].broadcast("secret")
        self.net.run(5)
        self.assertEqual((self.received[self.nodes["eve"]], self.nodes["eve"].connections), ([], []))

    def assert_member(self, node):
        self.assert_delivers(self.nodes["carl"], node, 10)
        self.assertEqual(self.names(node), ["bob", "carl"])
        self.assert_closed()

    def assert_refused_until_invited(self, node):
        self.assert_closed()
        self.assertEqual(node.connections, [])
        self.assert_logged("with --join - and the line from a plain p2p invite")
        for change in (lambda: node.invite(name="dora"), lambda: node.expel("carl")):
            self.assertIn("already has a member list", str(self.assertRaises(MembershipError, change)))
        self.assertFalse((self.folders["ann" if node is self.ann else "bob"] / "founder.key").exists())
        self.assertTrue(self.join(node, self.nodes["carl"].invite()))
        self.assert_member(node)

    def assert_can_expel(self):
        self.ann.expel("bob")
        self.net.run(2)
        self.assertEqual(self.names(self.nodes["carl"]), ["carl"])


class BackupTableTests(BackupCase):
    def test_moved_peers_keep_enforcing(self):
        for name in ("bob", "ann"):
            self.assert_member(self.restore(name))
        self.assert_can_expel()

    def test_backups_from_before_the_expulsion_catch_up(self):
        for name, backup in self.before_expulsion.items():
            self.assert_member(self.restore(name, backup))
        self.assert_can_expel()

    def test_snapshots_from_before_the_expulsion_catch_up(self):
        for name, backup in self.before_expulsion.items():
            self.assert_member(self.restore(name, backup, without=["marker"]))

    def test_member_with_only_its_identity_recovers_through_the_address_of_a_member(self):
        self.assert_member(self.restore("bob", only=["key"]))

    def test_founder_without_its_key_recovers_in_the_same_way_and_starts_no_second_list(self):
        for files in {"only": ["key"]}, {"backup": self.before_list}:
            self.assert_member(self.restore("ann", **files))
            self.assertIn("founder.key", str(self.assertRaises(MembershipError, self.ann.invite, name="dora")))
            self.assertFalse((self.folders["ann"] / "founder.key").exists())

    def test_founder_with_only_both_keys_recovers_by_itself(self):
        self.assert_member(self.restore("ann", only=["key", "founder.key"]))
        self.assert_can_expel()

    def test_founder_from_before_the_list_recovers_by_itself_with_its_key(self):
        shutil.copy(self.folders["ann"] / "founder.key", self.before_list)
        self.assert_member(self.restore("ann", self.before_list))
        self.assert_can_expel()


class PlaintextBackupTests(BackupCase):
    """Without TLS, a refusal does not prove who has sent it, so the restored peer cannot learn the founder from it."""

    plaintext = True

    def test_member_with_only_its_identity_needs_a_plain_invitation(self):
        self.assert_refused_until_invited(self.restore("bob", only=["key"]))

    def test_founder_with_only_its_identity_needs_a_plain_invitation_and_its_key(self):
        key = self.folders["ann"] / "founder.key"
        self.assert_refused_until_invited(self.restore("ann", only=["key"]))
        self.assertIn("founder.key", str(self.assertRaises(MembershipError, self.ann.expel, "bob")))
        shutil.copy(key, self.folders["ann"])
        self.assert_member(self.restore("ann"))
        self.assert_can_expel()

    def test_founder_from_before_the_list_needs_a_plain_invitation(self):
        self.assert_refused_until_invited(self.restore("ann", self.before_list))


class MissingFileTests(BackupCase):
    def test_members_recover_from_the_loss_of_the_list_and_the_invitation(self):
        for name, files in (("bob", ["members"]), ("bob", ["invitation", "members"]), ("ann", ["members"])):
            self.assert_member(self.restore(name, without=files))

    def test_member_without_its_list_does_not_take_the_outdated_one_of_the_expelled_peer(self):
        self.assert_delivers(self.nodes["carl"], self.nodes["bob"], 1)
        for name in ("ann", "bob", "carl"):
            self.stop(self.nodes[name])
        (self.folders["bob"] / "members").unlink()
        self.join(self.nodes["eve"], *self.run_peer("bob").address)
        self.assertEqual((self.received[self.nodes["eve"]], self.nodes["eve"].connections), ([], []))

    def test_founder_without_its_list_refuses_strangers_before_it_meets_a_member(self):
        for node in self.nodes.values():
            self.stop(node)
        (self.folders["ann"] / "members").unlink()
        self.assert_refuses_strangers(self.run_peer("ann"))
        self.assertIn("not received", str(self.assertRaises(MembershipError, self.ann.invite, name="dora")))


class FounderRoleTests(MachinesCase):
    """Ann has created the network by discovery, and Bob has joined it in the same way."""

    def setUp(self):
        super().setUp()
        self.host, self.folders = self.machine(), {}
        self.ann, self.bob = self.discover("ann"), self.discover("bob")

    def run_peer(self, name, **settings):
        return self.start(
            self.host, data_dir=self.folders.setdefault(name, self.folder()), port=PORTS[name], **settings
        )

    def discover(self, name):
        node = self.run_peer(name)
        self.assertTrue(self.join(node))
        return node

    def assert_no_founder(self, node, name, text):
        self.assertIn(text, str(self.assertRaises(MembershipError, node.invite, name="dora")))
        node.invite()
        self.assertFalse((self.folders[name] / "founder.key").exists())

    def test_role_stays_with_the_creator_whichever_peer_starts_first(self):
        self.stop(self.ann)
        self.stop(self.bob)
        bob, ann = self.discover("bob"), self.discover("ann")
        self.assert_no_founder(bob, "bob", "Only the founder")
        ann.invite(name="carl")
        self.assertEqual(len(ann.members()), 3)

    def test_member_that_is_restarted_as_a_genesis_starts_no_second_list(self):
        self.ann.invite(name="carl")
        self.net.run(2)
        self.stop(self.ann)
        self.stop(self.bob)
        bob = self.run_peer("bob", genesis=True)
        self.assert_no_founder(bob, "bob", "already has a member list")
        self.assertTrue(self.join(bob, self.discover("ann").invite()))
        self.assertEqual(len(bob.members()), 3)

    def test_second_list_that_was_started_without_contact_can_be_removed(self):
        self.stop(self.bob)
        self.ann.invite(name="carl")
        line = self.ann.invite()
        self.stop(self.ann)
        bob = self.run_peer("bob", genesis=True)
        bob.invite(name="dora")
        self.assertIn("remove founder.key", str(self.assertRaises(JoinError, bob.join_network, line)))
        self.stop(bob)
        for file in ("founder.key", "members", "network.json"):
            (self.folders["bob"] / file).unlink()
        ann, bob = self.run_peer("ann"), self.run_peer("bob")
        self.assertTrue(self.join(bob, line))
        self.assertEqual([each.name for each in bob.members()], [each.name for each in ann.members()])

    def test_genesis_that_has_joined_through_an_address_is_no_founder_after_a_restart(self):
        carl = self.run_peer("carl", genesis=True)
        self.assertTrue(self.join(carl, *self.ann.address))
        self.stop(carl)
        self.assert_no_founder(self.run_peer("carl"), "carl", "Only the founder")

    def test_peer_that_falsely_reports_a_list_can_be_denied(self):
        eve = self.run_peer("eve")
        self.assertTrue(self.join(eve, *self.ann.address))
        eve.shell.core.membership.enforce_list_of(b"other founder")
        eve.set_about({"nick": "eve"})
        self.net.run(5)
        self.assert_no_founder(self.ann, "ann", eve.peer)
        self.stop(self.ann)
        denied = self.folder()
        denied.write_text(f"{eve.peer}\n", encoding="utf-8")
        self.assertTrue(self.run_peer("ann", deny_file=denied).invite(name="carl"))
