"""Tests that a member list is stored before it takes effect, and is not begun where it cannot be stored."""

import errno

from tests.net.test_groups import GroupCase
from twisted_p2p import DataDirError, JoinError, MembershipError
from twisted_p2p.net.access_rules import SAVE_RETRY_DELAY
from twisted_p2p.system import disk


class StoredRosterTests(GroupCase):
    """Ann is the founder, and all peers run on one machine."""

    def setUp(self):
        super().setUp()
        self.host, self.data = self.machine(), self.folder()
        self.ann = self.start(self.host, genesis=True, data_dir=self.data)

    def add_bob(self, data):
        bob = self.start(self.host, data_dir=data)
        self.assertTrue(self.join(bob, self.ann.invite(name="bob"), seconds=1))
        return bob

    def names(self, node):
        return [member.name for member in node.members() if member.peer != self.ann.peer]

    def fill_disk(self):
        def replace(source, target):
            raise OSError(errno.ENOSPC, "No space left on device")

        return self.patch(disk, "replace", replace)

    def assert_closed(self, node):
        self.assertFalse(self.join(self.start(self.host), *node.address, seconds=1))

    def test_restarted_member_enforces_the_list_before_it_meets_another_member(self):
        data = self.folder()
        self.stop(self.add_bob(data))
        self.stop(self.ann)
        bob = self.start(self.host, data_dir=data)
        self.assertEqual(self.names(bob), ["bob"])
        self.assert_closed(bob)

    def test_founder_that_has_lost_its_list_and_key_stays_closed(self):
        """Each start notes the list in network.json, in case a crash came between the two writes."""
        self.ann.invite(name="bob")
        self.stop(self.ann)
        (self.data / "network.json").unlink()
        self.stop(self.start(self.host, genesis=True, data_dir=self.data))
        for name in ("members", "founder.key"):
            (self.data / name).unlink()
        self.assert_closed(self.start(self.host, genesis=True, data_dir=self.data))
        self.assert_logged("has no usable member list")

    def test_change_that_the_founder_cannot_store_has_no_effect(self):
        self.ann.invite(name="bob")
        patch = self.fill_disk()
        self.assertRaises(DataDirError, self.ann.invite, name="carl")
        patch.restore()
        self.assertEqual(self.names(self.ann), ["bob"])

    def test_member_logs_once_that_it_cannot_store_a_list_and_retries(self):
        data = self.folder()
        self.add_bob(data)
        self.ann.invite(name="carl")
        patch = self.fill_disk()
        self.net.run(SAVE_RETRY_DELAY + 1)
        patch.restore()
        self.net.run(SAVE_RETRY_DELAY)
        self.assertEqual(sum("Cannot store the member list" in line for line in self.logged), 1)
        self.assertIn(b"carl", (data / "members").read_bytes())

    def test_member_that_stops_before_it_could_store_a_list_leaves_no_timer(self):
        bob = self.add_bob(self.folder())
        self.ann.invite(name="carl")
        patch = self.fill_disk()
        self.net.run(1)
        patch.restore()
        for node in (bob, self.ann):
            self.stop(node)
        self.assertEqual(self.net.reactor.getDelayedCalls(), [])

    def test_peer_without_a_data_directory_can_use_only_a_multi_use_invitation(self):
        peer = self.start(self.host)
        error = self.assertRaises(JoinError, peer.join_network, self.ann.invite(name="bob"))
        self.assertIn("needs a data directory", str(error))
        self.assertTrue(self.join(peer, self.ann.invite(name="boards", multi_use=True), seconds=1))

    def test_list_cannot_be_created_without_a_data_directory(self):
        founder = self.start(self.host, genesis=True, network="other")
        self.assertIn("founder needs a data dir", str(self.assertRaises(MembershipError, founder.invite, name="bob")))
        group = founder.group("video")
        group.startService()
        self.assertTrue(self.join(group, seconds=5))
        self.assertIn("not stored on disk", str(self.assertRaises(MembershipError, group.invite, name="bob")))

    def test_peer_on_a_list_refuses_the_invitation_of_another_founder(self):
        self.ann.invite(name="bob")
        line = self.start(self.host, genesis=True, data_dir=self.folder()).invite(name="ann")
        self.assertIn("member list of another network", str(self.assertRaises(JoinError, self.ann.join_network, line)))
