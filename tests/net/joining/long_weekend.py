"""The rules for keys and invitations hold after a weekend, although the peer has discarded its directory."""

import shutil

from tests.net.machines import MachinesCase
from twisted_p2p.core.queries import network_keys
from twisted_p2p.errors import JoinError

HOUR = 3600


class WeekendCase(MachinesCase):
    def setUp(self):
        super().setUp()
        self.host, self.folders, self.ports = self.machine(), {}, {}

    def run_peer(self, name, **settings):
        """Start a peer, with the data directory and the port of an earlier peer of that name."""
        port = self.ports.setdefault(name, 6000 + len(self.ports))
        return self.start(self.host, data_dir=self.folders.setdefault(name, self.folder()), port=port, **settings)

    def pass_hours(self, hours):
        """Let time pass in steps that are shorter than every age limit of a running peer."""
        for done in range(0, hours, 22):
            self.net.reactor.advance(min(22, hours - done) * HOUR)
            self.net.run(3)


class OpenNetworkTests(WeekendCase):
    def setUp(self):
        super().setUp()
        self.home, self.member = self.run_peer("home", genesis=True), self.run_peer("member")
        self.assertTrue(self.join(self.member, *self.home.address, seconds=1))
        self.home.broadcast("alarm code")
        self.net.run(1)

    def return_after(self, hours, *order):
        for node in order:
            self.stop(node)
        self.pass_hours(hours)
        return self.run_peer("home")

    def assert_refuses_another_network(self, home):
        work = self.run_peer("work", genesis=True)
        self.assertRaises(JoinError, home.join_network, work.invite())
        self.net.run(1)
        self.assert_apart([home], [work])

    def test_genesis_refuses_the_invitation_of_another_network(self):
        self.assert_refuses_another_network(self.return_after(64, self.home, self.member))

    def test_genesis_whose_members_have_left_refuses_it_too(self):
        self.assert_refuses_another_network(self.return_after(64, self.member, self.home))

    def test_running_genesis_refuses_it_after_its_members_have_expired(self):
        self.stop(self.member)
        self.pass_hours(30)
        self.assertFalse(self.knows(self.home, self.member))
        self.assert_refuses_another_network(self.home)

    def test_genesis_accepts_the_invitation_of_a_member_that_had_left(self):
        for node in self.member, self.home:
            self.stop(node)
        self.pass_hours(64)
        invitation = self.run_peer("member", genesis=True).invite()
        self.assertTrue(self.join(self.run_peer("home"), invitation, seconds=2))

    def test_genesis_accepts_it_too_if_another_member_was_still_running(self):
        self.stop(self.member)
        self.pass_hours(1)
        late = self.run_peer("late")
        self.assertTrue(self.join(late, *self.home.address, seconds=1))
        for node in self.home, late:
            self.stop(node)
        self.pass_hours(64)
        invitation = self.run_peer("member", genesis=True).invite()
        self.assertTrue(self.join(self.run_peer("home"), invitation, seconds=2))

    def test_genesis_with_a_live_member_refuses_the_new_network_of_a_former_one(self):
        self.stop(self.member)
        self.pass_hours(30)
        self.assertTrue(self.join(self.run_peer("late"), *self.home.address, seconds=1))
        self.ports["member"] = 7000
        for path in self.folders["member"].glob("messages.sqlite*"):
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        moved = self.run_peer("member", genesis=True)
        self.assertIn(moved.peer, self.home.shell.core.former_peers.peers)
        self.assertRaises(JoinError, self.home.join_network, moved.invite())

    def test_peer_that_was_always_alone_takes_its_messages_to_its_first_network(self):
        lone = self.run_peer("lone", genesis=True)
        lone.broadcast("hello")
        self.stop(lone)
        self.pass_hours(64)
        self.assertTrue(self.join(self.run_peer("lone"), self.home.invite(), seconds=2))

    def test_restored_backup_of_three_days_gets_its_own_later_messages(self):
        self.stop(self.member)
        backup = shutil.copytree(self.folders["member"], self.folder())
        member = self.run_peer("member")
        self.pass_hours(66)
        self.net.run(30)
        member.broadcast("after the backup")
        self.net.run(1)
        self.stop(member)
        self.folders["member"], values = backup, []
        member = self.run_peer("member", join=[self.home.address])
        self.net.run(30)
        member.subscribe(">", lambda message: values.append(message.value), after=0, own=True, on_gap=values.append)
        self.net.run(1)
        self.assertIn("after the backup", values)


class KeyTests(WeekendCase):
    """Ann has invited Bob and Cy. No peer broadcasts."""

    def setUp(self):
        super().setUp()
        self.key = self.key_file("a")
        self.ann = self.run_peer("ann", genesis=True, network_key_file=self.key)
        self.bob, self.cy, self.first_invitation = self.run_peer("bob"), self.run_peer("cy"), self.ann.invite()
        for node in self.bob, self.cy:
            self.assertTrue(self.join(node, self.first_invitation, seconds=2))

    def rotate(self):
        for digits in "ab", "ba", "b":
            self.key.unlink()
            self.key_file(*digits, path=self.key)
            self.ann.shell.reload()

    def test_first_invitation_does_not_bring_back_a_retired_key(self):
        self.rotate()
        self.assertTrue(self.join(self.bob, self.ann.invite(), seconds=3))
        self.stop(self.bob)
        self.pass_hours(64)
        bob = self.run_peer("bob")
        self.join(bob, self.first_invitation, seconds=5)
        self.assertEqual(network_keys(bob.shell.core), network_keys(self.ann.shell.core))
        self.assert_logged("has an earlier key")

    def test_member_that_was_live_before_a_holiday_confirms_a_new_key(self):
        self.bob.shell.run(lambda core, now: core.overlay.forget_anchors() or core.wake(now))  # as if Cy had dialled
        self.bob.broadcast("see you")
        self.stop(self.bob)
        self.pass_hours(66)
        self.rotate()
        self.assertTrue(self.join(self.cy, self.ann.invite(), seconds=3))
        self.stop(self.ann)
        self.assertTrue(self.join(self.run_peer("bob"), self.cy.invite(), seconds=5))

    def test_peer_that_had_left_before_the_weekend_confirms_no_key(self):
        laptop = self.run_peer("laptop")
        for node in self.bob, self.cy:
            self.stop(node)
        self.assertTrue(self.join(laptop, self.first_invitation, seconds=2))
        self.stop(laptop)
        self.pass_hours(8 * 22)
        self.stop(self.ann)
        self.pass_hours(64)
        (self.folders["laptop"] / "network.json").unlink()
        work_key = self.key_file("c")
        laptop = self.run_peer("laptop", genesis=True, network_key_file=work_key)
        ann = self.run_peer("ann", network_key_file=work_key)
        self.assertIn(laptop.peer, ann.shell.core.former_peers.peers)
        self.assertFalse(self.join(ann, *laptop.address, seconds=5))
        self.assert_apart([ann], [laptop])
