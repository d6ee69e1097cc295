"""The member list in a data directory: restarts, crashes, damage, and invitations that must not be wasted."""

import errno
import os
import shutil

from tests.net.machines import MachinesCase
from tests.released import RELEASES
from tests.released.peers import released
from twisted_p2p import DataDirError, JoinError, MembershipError
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.system import disk
from twisted_p2p.threaded.joining import JoinTracker


class RosterCase(MachinesCase):
    """All peers run on one machine. Ann is the founder."""

    def setUp(self):
        super().setUp()
        self.host, self.folders = self.machine(), {}
        self.ann = self.run_peer("ann", genesis=True, port=5050)

    def run_peer(self, name, **settings):
        """Start a peer, with the data directory of an earlier peer of that name if there was one."""
        return self.start(self.host, data_dir=self.folders.setdefault(name, self.folder()), **settings)

    def add(self, name):
        node = self.run_peer(name)
        self.assertTrue(self.join(node, self.ann.invite(name=name), seconds=2))
        return node

    def names(self, node):
        return [member.name for member in node.members() if member.peer != self.ann.peer]

    def assert_refuses_strangers(self, node):
        stranger = self.start(self.host)
        self.assertFalse(self.join(stranger, *node.address, seconds=1))
        self.stop(stranger)


class RestartTests(RosterCase):
    def test_restarted_member_enforces_the_list_before_it_meets_another_member(self):
        bob, eve = self.add("bob"), self.add("eve")
        self.ann.expel("eve")
        for node in (self.ann, bob, eve):
            self.stop(node)
        bob, eve = self.run_peer("bob"), self.run_peer("eve")
        self.assertEqual(self.names(bob), ["bob"])
        self.join(eve, *bob.address, seconds=2)
        self.assertEqual(bob.connections, [])
        self.assert_logged("this peer was expelled")

    def test_pending_redemption_survives_a_restart_of_both_peers(self):
        bob, line = self.add("bob"), self.ann.invite(name="carl")
        self.stop(self.ann)
        carl = self.run_peer("carl")
        carl.accept(line)
        self.assertTrue(self.join(carl, *bob.address, seconds=2))
        self.stop(carl)
        self.stop(bob)
        bob, mallory = self.run_peer("bob"), self.run_peer("mallory")
        mallory.accept(line)
        self.assertFalse(self.join(mallory, *bob.address, seconds=1))
        self.assert_logged("already used this single-use invitation")
        self.assert_delivers(self.run_peer("carl"), bob, 10)

    def test_copy_of_the_founder_key_lets_a_member_change_the_list(self):
        self.stop(self.add("bob"))
        shutil.copy(self.folders["ann"] / "founder.key", self.folders["bob"])
        bob = self.run_peer("bob")
        self.net.run(2)
        bob.expel(self.ann.peer)
        self.net.run(1)
        self.assertEqual((self.ann.connections, [each.name for each in bob.members()]), ([], ["bob"]))

    def test_stored_invitation_has_no_ticket_and_release_1_1_can_read_it(self):
        self.add("bob")
        line = (self.folders["bob"] / "invitation").read_text(encoding="utf-8")
        self.assertIsNone(read_invitation(line).ticket)
        old = released(next(each for each in RELEASES if each.name == "1.1.0"), "core.invitation")
        self.assertEqual(old.read_invitation(line).founder, read_invitation(line).founder)
        self.assertIn(
            "newer version", str(self.assertRaises(ValueError, old.read_invitation, self.ann.invite(name="x")))
        )

    def test_invitation_without_a_founder_does_not_end_the_enforcement(self):
        tom = self.run_peer("tom")
        self.assertTrue(self.join(tom, *self.ann.address, seconds=2))
        bob = self.add("bob")
        self.assertTrue(self.join(bob, tom.invite(), seconds=1))
        self.stop(bob)
        self.assert_refuses_strangers(self.run_peer("bob"))

    def test_second_genesis_cannot_create_a_rival_list(self):
        tom = self.run_peer("tom", genesis=True)
        self.assertTrue(self.join(tom, *self.ann.address, seconds=2))
        self.add("bob")
        self.assertIn("Only the founder", str(self.assertRaises(MembershipError, tom.invite, name="x")))
        self.assertTrue(self.join(tom, self.ann.invite(), seconds=2))
        self.assertEqual([each.enforces for each in tom.members()], [True] * 3)

    def test_restarted_expelled_peer_fails_to_join_instead_of_continuing_alone(self):
        self.stop(self.ann)
        self.ann = self.run_peer("ann", genesis=True, port=7000)
        self.stop(self.add("eve"))
        self.ann.expel("eve")
        eve = self.run_peer("eve")
        joined = JoinTracker(eve, eve.shell.clock).join([], 30.0)
        self.net.run(5)
        self.assertIn("the founder expelled it", str(self.failureResultOf(joined, JoinError).value))
        self.assertEqual([line for line in self.logged if "continues alone" in line], [])

    def test_member_refuses_an_invitation_of_another_founder(self):
        other = self.run_peer("other", genesis=True)
        error = self.assertRaises(JoinError, self.add("bob").join_network, other.invite(name="bob"))
        self.assertIn("member list of another network", str(error))


class DamageTests(RosterCase):
    def test_member_with_a_damaged_list_refuses_strangers_and_downloads_the_list_again(self):
        self.stop(self.add("bob"))
        file = self.folders["bob"] / "members"
        whole = file.read_bytes()
        for damaged in (b"", b"\xff" + whole[1:], whole[:-20], whole.replace(b'"bob"', b'"eve"'), None):
            self.stop(self.ann)
            file.unlink() if damaged is None else file.write_bytes(damaged)
            bob = self.run_peer("bob")
            self.assert_refuses_strangers(bob)
            self.ann = self.run_peer("ann", genesis=True, port=5050)
            self.net.run(10)
            self.stop(bob)
            self.assertEqual(file.read_bytes().split(b"\n")[1:], whole.split(b"\n")[1:])
        self.assert_logged("is damaged")

    def test_founder_with_a_damaged_list_does_not_start_a_new_one(self):
        self.stop(self.add("bob"))
        self.stop(self.ann)
        (self.folders["ann"] / "members").write_bytes(b"")
        self.ann = self.run_peer("ann", genesis=True, port=5050)
        self.assertIn(
            "not received the member list", str(self.assertRaises(MembershipError, self.ann.invite, name="x"))
        )
        self.run_peer("bob")
        self.net.run(5)
        self.assertEqual(self.names(self.ann), ["bob"])

    def test_founder_whose_key_was_moved_away_keeps_enforcing_and_can_take_the_key_back(self):
        self.ann.invite(name="bob")
        self.stop(self.ann)
        key = self.folders["ann"] / "founder.key"
        backup = shutil.move(key, self.folder())
        self.ann = self.run_peer("ann", genesis=True, port=5050)
        self.assert_refuses_strangers(self.ann)
        self.assertIn("founder.key", str(self.assertRaises(MembershipError, self.ann.invite, name="x")))
        self.assertEqual((self.names(self.ann), key.exists()), (["bob"], False))
        self.stop(self.ann)
        shutil.copy(backup, key)
        self.assertEqual(self.run_peer("ann", genesis=True, port=5050).expel("bob").invitations, 1)

    def test_founder_with_the_key_of_another_network_keeps_enforcing_its_list(self):
        self.ann.invite(name="bob")
        self.stop(self.ann)
        self.run_peer("other", genesis=True).invite()
        shutil.copy(self.folders["other"] / "founder.key", self.folders["ann"])
        self.ann = self.run_peer("ann", genesis=True, port=5050)
        self.assertRaises(MembershipError, self.ann.invite, name="x")
        self.assertEqual(self.names(self.ann), ["bob"])

    def test_list_of_a_newer_format_prevents_the_start(self):
        self.ann.invite(name="bob")
        self.stop(self.ann)
        (self.folders["ann"] / "members").write_bytes(b'{"format":2}\n')
        self.assertIn("newer version", str(self.assertRaises(DataDirError, self.run_peer, "ann")))

    def fill_disk(self):
        def replace(source, target):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        return self.patch(disk, "replace", replace)

    def test_expulsion_that_cannot_be_stored_raises_and_has_no_effect(self):
        self.add("bob")
        patch = self.fill_disk()
        self.assertRaises(DataDirError, self.ann.expel, "bob")
        patch.restore()
        self.net.run(1)
        self.assertEqual((self.names(self.ann), len(self.ann.connections)), (["bob"], 1))

    def test_member_stores_a_list_once_the_disk_has_room_again(self):
        bob = self.add("bob")
        self.ann.invite(name="carl")
        patch = self.fill_disk()
        self.net.run(1)
        patch.restore()
        self.assert_logged("Cannot store the member list")
        self.net.run(11)
        self.assertIn(b"carl", (self.folders["bob"] / "members").read_bytes())
        self.assertEqual(self.names(bob), ["bob", "carl"])


class UnwastedInvitationTests(RosterCase):
    def test_peer_without_a_data_directory_refuses_only_a_single_use_invitation(self):
        line, peer = self.ann.invite(name="bob"), self.start(self.host)
        self.assertIn("data directory", str(self.assertRaises(JoinError, peer.join_network, line)))
        self.assertTrue(self.join(peer, self.ann.invite(name="boards", multi_use=True), seconds=2))
        self.assertTrue(self.join(self.run_peer("bob"), line, seconds=2))

    def test_founder_without_a_data_directory_cannot_create_a_list(self):
        founder = self.start(self.host, genesis=True, network="other")
        self.assertIn("data directory", str(self.assertRaises(MembershipError, founder.invite, name="bob")))
        self.assertEqual(founder.members(), [])

    def test_join_that_is_cancelled_after_the_redemption_can_be_repeated(self):
        line, bob = self.ann.invite(name="bob"), self.run_peer("bob")
        joined = bob.join_network(line)
        while not [each for each in self.ann.members() if each.peer == bob.peer]:
            self.net.reactor.advance(0)
            self.net.connect()
            for wire in self.net.wires:
                wire.pump()
        joined.cancel()
        self.failureResultOf(joined)
        self.stop(bob)
        self.assertFalse((self.folders["bob"] / "members").exists())
        self.assertTrue(self.join(self.run_peer("bob"), line, seconds=2))

    def test_join_can_be_repeated_after_a_crash_at_each_write(self):
        line, bob, copies, replace = self.ann.invite(name="bob"), self.run_peer("bob"), [], disk.replace

        def copy_and_replace(source, target):
            if target.parent == self.folders["bob"]:
                copies.append(shutil.copytree(target.parent, self.folder(), ignore=shutil.ignore_patterns("lock")))
            replace(source, target)

        patch = self.patch(disk, "replace", copy_and_replace)
        self.assertTrue(self.join(bob, line, seconds=2))
        patch.restore()
        self.stop(bob)
        states = {((copy / "members").exists(), (copy / "invitation").exists()) for copy in copies}
        self.assertEqual(states, {(False, False), (True, False), (True, True)})
        for copy in copies:
            again = self.start(self.host, data_dir=copy)
            self.assertTrue(self.join(again, line, seconds=3))
            self.assertEqual(self.names(again), ["bob"])
            self.stop(again)

    def test_failed_invitation_leaves_no_list_behind(self):
        bob, line = self.run_peer("bob"), self.ann.invite(name="bob")
        self.ann.expel("bob")
        self.assertFalse(self.join(bob, line, seconds=1))
        self.assertTrue(self.join(self.start(self.host), *bob.address, seconds=2))
