"""A data directory belongs to one network, and accepting an invitation is a transaction."""

import attrs

from tests.net.machines import MachinesCase
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.errors import AccessError, BadAddress, DataDirError, JoinError, NotRunning


def without_ids(line):
    """Return the invitation as release 1.1.0 makes it."""
    return attrs.evolve(read_invitation(line), members=()).line()


class MemberCase(MachinesCase):
    """A laptop has joined the family's closed network by invitation. A club has the same name and another key."""

    def setUp(self):
        super().setUp()
        self.family_key, self.club_key, self.data = self.key_file("a"), self.key_file("b"), self.folder()
        self.family = self.start(self.machine(), lan=True, genesis=True, network_key_file=self.family_key)
        self.club = self.start(self.machine(), lan=True, genesis=True, network_key_file=self.club_key)
        self.laptop, self.line = self.machine(), self.family.invite()
        self.member = self.start(self.laptop, data_dir=self.data)
        self.assertTrue(self.join(self.member, self.line, seconds=3))
        self.assert_delivers(self.family, self.member, 1)

    def restart(self, line=None, **settings):
        """Restart the member as `p2p run --join -` does."""
        self.stop(self.member)
        addresses = () if line is None else read_invitation(line).addresses
        self.member = self.create(self.laptop, **{"data_dir": self.data, "join": addresses, **settings})
        if line is not None:
            self.member.accept(line)
        self.member.startService()
        self.net.run(10)

    def rotate(self):
        for digits in ("ac", "ca", "c"):
            self.key_file(*digits, path=self.family_key)
            self.family.reload()
            self.net.run(1)


class OtherNetworkTests(MemberCase):
    def test_invitation_before_the_start_is_refused_and_changes_nothing(self):
        self.stop(self.member)
        refused = self.create(self.laptop, data_dir=self.data)
        refused.accept(self.club.invite())
        self.assertIn("another --data-dir", str(self.assertRaises(JoinError, refused.startService)))
        self.restart()
        self.assert_delivers(self.family, self.member)
        self.assert_apart([self.club], [self.family, self.member])

    def test_invitation_to_a_running_member_is_refused(self):
        self.assertRaises(JoinError, self.member.join_network, self.club.invite())
        self.assert_delivers(self.family, self.member, 1)

    def test_invitation_that_names_a_known_member_needs_its_proof(self):
        """The ids in an invitation are unsigned, and those of release 1.1.0 have none."""
        forged = attrs.evolve(read_invitation(self.club.invite()), members=read_invitation(self.line).members)
        for line in (forged.line(), without_ids(self.club.invite())):
            self.assertFalse(self.join(self.member, line))
            self.assert_apart([self.club], [self.family, self.member])
            self.assert_delivers(self.family, self.member, 1)
        self.assertEqual(read_invitation(self.member.invite()).key, read_invitation(self.line).key)
        self.assertEqual((self.data / "invitation").read_text(encoding="utf-8").strip(), self.line)

    def test_other_key_file_links_with_no_unknown_peer_in_either_direction(self):
        self.restart(network_key_file=self.club_key, lan=True, join=[self.club.address])
        self.assertFalse(self.join(self.club, *self.member.address))
        self.member.reload()
        self.net.run(10)
        self.assert_apart([self.club], [self.family, self.member])
        self.assert_logged("remove network.json")

    def test_directory_of_release_1_1_0_is_bound_by_its_stored_invitation(self):
        self.stop(self.member)
        (self.data / "network.json").unlink()
        (self.data / "invitation").write_text(without_ids(self.line), encoding="utf-8")
        self.restart(network_key_file=self.club_key, join=[self.club.address])
        self.assert_apart([self.club], [self.family, self.member])

    def test_closed_directory_without_its_key_file_refuses_an_open_invitation(self):
        machine, data = self.machine(), self.folder()
        lone = self.start(machine, genesis=True, data_dir=data, network_key_file=self.family_key)
        lone.broadcast("secret")
        self.stop(lone)
        again, line = self.start(machine, data_dir=data), self.start(self.machine(), lan=True, genesis=True).invite()
        for each in (line, without_ids(line)):
            self.assertIn("--network-key-file", str(self.assertRaises(JoinError, again.join_network, each)))

    def test_key_in_place_of_its_file_is_not_printed(self):
        for secret in (self.family_key.read_text(encoding="utf-8").strip(), self.line):
            error = self.assertRaises(AccessError, self.create, self.laptop, network_key_file=secret)
            self.assertNotIn(secret[10:30], f"{error} {error.__cause__}")

    def test_removing_the_state_file_accepts_another_key_file(self):
        self.stop(self.member)
        for name in ("network.json", "invitation"):
            (self.data / name).unlink()
        self.restart(network_key_file=self.club_key, join=[self.club.address])
        self.assert_delivers(self.club, self.member)

    def test_damaged_state_file_names_itself(self):
        self.stop(self.member)
        for content in (b"", b"\xff", b'{"port": -1}', b"[" * 100_000):
            (self.data / "network.json").write_bytes(content)
            self.assertIn(
                "network.json", str(self.assertRaises(DataDirError, self.create, self.laptop, data_dir=self.data))
            )


class PlaintextOtherNetworkTests(OtherNetworkTests):
    """Without TLS, the handshake proves id and key in another order."""

    plaintext = True


class SameNetworkTests(MemberCase):
    def test_new_invitation_after_a_key_rotation_continues_as_the_same_peer(self):
        self.rotate()
        self.family.broadcast("missed")
        self.assertTrue(self.join(self.member, self.family.invite()))
        self.assertIn("missed", self.received[self.member])
        self.assertEqual(self.member.shell.core.links.access.keys, self.family.shell.core.links.access.keys)
        self.restart()
        self.assert_delivers(self.family, self.member)

    def test_new_key_is_stored_while_the_old_link_is_still_open(self):
        self.key_file("c", "a", path=self.family_key)
        self.family.reload()
        line = self.family.invite()
        self.assertTrue(self.join(self.member, line))
        self.assertEqual((self.data / "invitation").read_text(encoding="utf-8").strip(), line)

    def test_unchanged_command_with_the_retired_key_keeps_the_new_key(self):
        self.rotate()
        self.restart(without_ids(self.family.invite()))
        self.restart(self.line)
        self.assert_delivers(self.family, self.member)

    def test_key_that_is_still_in_the_key_file_is_not_taken_for_retired(self):
        self.key_file("c", "a", path=self.family_key)
        self.family.reload()
        self.family.accept(self.line)
        self.assertEqual([line for line in self.logged if "has an earlier key" in line], [])

    def test_lone_peer_without_its_key_file_accepts_an_invitation_with_its_former_key(self):
        machine, data = self.machine(), self.folder()
        lone = self.start(machine, genesis=True, data_dir=data, network_key_file=self.family_key)
        lone.broadcast("secret")
        self.stop(lone)
        self.assertTrue(self.join(self.start(machine, data_dir=data), self.line, seconds=2))

    def test_key_of_a_former_key_file_is_not_taken_for_retired(self):
        self.rotate()
        self.restart(network_key_file=self.key_file("c"))
        self.restart(self.family.invite())
        self.assert_delivers(self.family, self.member)

    def test_reverted_rotation_logs_an_override_that_works(self):
        self.rotate()
        self.restart(self.family.invite())
        self.key_file("a", path=self.family_key)
        self.family.reload()
        self.restart(self.family.invite())
        self.assert_logged("remove network.json")
        (self.data / "network.json").unlink()
        self.restart(self.family.invite())
        self.assert_delivers(self.family, self.member)

    def test_new_key_file_is_accepted_once_a_known_member_proves_it(self):
        self.rotate()
        self.restart(network_key_file=self.key_file("c"), lan=True)
        self.stop(self.family)
        self.restart(network_key_file=self.key_file("c"), lan=True, genesis=True)
        newcomer = self.start(self.machine(), network_key_file=self.key_file("c"))
        self.assertTrue(self.join(newcomer, *self.member.address))

    def test_key_that_is_replaced_in_the_same_file_admits_newcomers(self):
        own = self.key_file("a")
        self.restart(network_key_file=own)
        self.restart(network_key_file=self.key_file("d", path=own), lan=True, genesis=True)
        self.assertTrue(self.join(self.start(self.machine()), self.member.invite()))

    def test_expiry_applies_to_newcomers_only(self):
        expired = attrs.evolve(read_invitation(self.line), last_day=1).line()
        self.assertRaises(BadAddress, self.start(self.machine()).join_network, expired)
        self.restart(expired)
        self.assert_delivers(self.family, self.member)

    def test_outdated_invitation_advises_a_new_one(self):
        self.rotate()
        self.assertFalse(self.join(self.start(self.machine()), self.line, seconds=2))
        self.assert_logged("ask for a new invitation")


class TransactionTests(MachinesCase):
    """The inviter of a closed network with its own name is offline."""

    def setUp(self):
        super().setUp()
        inviter = self.start(
            self.machine(), lan=True, genesis=True, network="chat", network_key_file=self.key_file("a")
        )
        self.line = inviter.invite()
        self.stop(inviter)
        self.open = self.start(self.machine(), lan=True, genesis=True)
        self.laptop, self.data = self.machine(), self.folder()
        self.user = self.start(self.laptop, data_dir=self.data)

    def test_failed_join_restores_name_and_key(self):
        self.assertFalse(self.join(self.user, self.line, seconds=2))
        self.assertEqual(self.user.network, "p2p")
        self.assertTrue(self.join(self.user, *self.open.address))

    def test_stop_during_the_join_stores_nothing(self):
        joined = self.user.join_network(self.line)
        self.net.run(2)
        self.stop(self.user)
        self.failureResultOf(joined, NotRunning)
        again = self.start(self.laptop, data_dir=self.data)
        self.assertFalse(again.shell.core.lacks_key)
        self.assertTrue(self.join(again, *self.open.address))

    def test_invitation_to_another_network_is_refused_during_a_join(self):
        joined = self.user.join_network(self.line)
        self.assertRaises(JoinError, self.user.join_network, self.open.invite())
        joined.addErrback(lambda failure: None).cancel()
        self.assertTrue(self.join(self.user, self.open.invite()))

    def test_genesis_is_a_genesis_again_after_a_failed_join(self):
        self.assertFalse(self.join(self.open, self.line, seconds=2))
        self.assertFalse(self.open.is_joining)
        self.assertTrue(self.join(self.user, *self.open.address))

    def test_seeds_are_not_dialled_during_the_join_and_are_used_again_after_it_has_failed(self):
        late = self.machine()
        self.user.shell.join([(late.host, 5050)])
        self.net.settle()
        joined = self.user.join_network(self.line)
        seed = self.start(late, lan=True, genesis=True, port=5050)
        self.net.run(5)
        self.assertEqual(self.net.wires, [])
        joined.addErrback(lambda failure: None).cancel()
        self.net.run(5)
        self.assertTrue(self.knows(self.user, seed))

    def test_broadcast_during_the_join_stays_in_the_invited_network(self):
        joined = self.user.join_network(self.line)
        self.user.broadcast("for the chat")
        self.net.run(2)
        joined.addErrback(lambda failure: None).cancel()
        self.stop(self.user)
        again = self.start(self.laptop, data_dir=self.data)
        self.assertEqual(again.network, "chat")
        self.assertFalse(self.join(again, *self.open.address))
        self.assertEqual(self.received[self.open], [])
