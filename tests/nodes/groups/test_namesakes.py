"""Tests that nothing passes between a private group and another group of its name."""

from collections.abc import Callable

from tests.logs import logged, texts
from tests.nodes.groups.test_groups import GroupTestCase
from twisted_p2p import JoinError, Node
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.core.trunks.trunk import Channel
from twisted_p2p.nodes.node import GroupNode
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.store.log.memory_log import MemoryLog


class NamesakeCase(GroupTestCase):
    def leave(self, *groups: GroupNode) -> None:
        for group in groups:
            self.network.result(group.stopService())
        self.network.advance(3)

    def disk_of(self, node: Node) -> SimPeer:
        return self.network._peers[node].groups["video"]

    def move(self, node: Node) -> Node:
        """Restart a peer, which thereby forgets that the name is private: it has no data directory."""
        node = self.restart(node)
        self.network.advance(3)
        return node


class PublicNamesakeTests(NamesakeCase):
    """Cat has created a public group while Ann, the founder of the private one, was away."""

    def setUp(self) -> None:
        super().setUp()
        self.leave(self.join(self.ann, private=True))
        self.outsider = self.join(self.cat, "video:public")

    def test_member_of_the_namesake_leaves_it_with_a_plain_invitation_only_if_it_is_listed(self) -> None:
        member, founder = self.join(self.bob), self.join(self.ann)
        self.assertIn("admits only invited peers", self.join_error(member, founder.invite()))
        self.network.advance(5)
        self.assertEqual((member.info.private, member.info.members), (False, 2))

    def test_accept_cannot_replace_the_namesake(self) -> None:
        member, founder = self.join(self.bob), self.join(self.ann)
        self.assertIn("must not mix", str(self.assertRaises(JoinError, member.accept, founder.invite(name="bob"))))

    def assert_outsiders_write_is_set_aside(self, member) -> None:
        self.outsider.dictionary("pay")["account"] = "the outsider's"
        self.network.advance(3)
        self.leave(member)
        disk = self.disk_of(self.bob)
        disk.log = MemoryLog(disk.config)
        founder = self.join(self.ann)
        copies = [each.dictionary("pay") for each in (founder, self.join(self.bob, line=founder.invite(name="bob")))]
        self.network.advance(40)
        self.assertEqual([*map(dict, copies)], [{}, {}])
        self.assertIs(self.network._peers[self.bob].groups["video.public-1"], disk)

    def test_dictionary_of_the_namesake_is_set_aside_even_without_its_log(self) -> None:
        member = self.join(self.bob)
        member.dictionary("pay")
        self.assert_outsiders_write_is_set_aside(member)

    def test_never_opened_dictionary_of_the_namesake_is_set_aside_too(self) -> None:
        self.assert_outsiders_write_is_set_aside(self.join(self.bob))

    def test_outsider_receives_neither_metadata_nor_member_names(self) -> None:
        written, write = list[bytes](), Channel.write

        def record(channel: Channel, data: bytes) -> None:
            written.append(data * (channel.trunk.peer == self.cat.id))
            write(channel, data)

        self.patch(Channel, "write", record)
        founder = self.join(self.ann, about={"room": "hidden"})
        member = self.join(self.bob, line=founder.invite(name="hidden"), about={"desk": "hidden"})
        self.network.advance(15)
        self.assertIn(b"#HELLO", b"".join(written))
        self.assertNotIn(b"hidden", b"".join(written))
        self.assertEqual(self.outsider.peers, [])
        self.assertEqual((founder.about(member.id), member.about(founder.id)), ({"desk": "hidden"}, {"room": "hidden"}))

    def test_listed_peer_in_the_namesake_does_not_publish_the_metadata_of_a_former_fellow(self) -> None:
        """Bob was in the namesake, and is now a member. Ann has lost her data, and has joined the namesake."""
        self.leave(self.join(self.bob))
        del self.network._peers[self.bob].groups["video"]
        founder = self.join(self.ann)
        self.leave(self.join(self.bob, line=founder.invite(name="bob")), founder)
        del self.network._peers[self.ann].groups["video"]
        self.join(self.move(self.ann))
        self.join(self.bob, about={"room": "hidden"})
        self.network.advance(10)
        self.assertEqual(self.outsider.about(self.bob.id), {})

    def test_founder_resumes_after_three_days(self) -> None:
        for node in (self.ann, self.bob, self.cat):
            self.network.kill(node)
        self.network.advance(3 * 86_400)
        ann, cat = self.network.restart(self.ann), self.network.restart(self.cat)
        self.network.advance(10)
        self.join(cat)
        self.assertEqual(self.join(ann).info.state, "joined")


class EvidenceTests(NamesakeCase):
    def setUp(self) -> None:
        super().setUp()
        self.founder = self.join(self.ann, private=True)

    def assert_waits(self, node: Node) -> None:
        for is_private in (False, True):
            group = self.open(node, private=is_private)
            self.assertIn("is private, and this peer was not invited or has lost", self.join_error(group))
            self.assertTrue(group.info.private)
            self.leave(group)

    def test_refused_peer_creates_no_group_and_can_still_be_invited(self) -> None:
        refused, line = self.open(self.bob), self.founder.invite(name="bob")
        self.assertIn("admits only invited peers", self.join_error(refused))
        self.leave(refused, self.founder)
        self.assert_waits(self.bob)
        self.join(self.ann)
        self.assertEqual(self.join(self.bob, line=line).info.members, 2)

    def test_log_without_the_member_list_creates_no_group(self) -> None:
        self.leave(self.join(self.bob, line=self.founder.invite(name="bob")), self.founder)
        disk = self.disk_of(self.bob)
        disk.roster = Roster(disk.peer, disk.verifier)
        self.assert_waits(self.move(self.bob))

    def test_founder_that_has_lost_only_its_list_returns_by_invitation(self) -> None:
        member = self.join(self.bob, line=self.founder.invite(name="bob"))
        self.leave(self.founder)
        disk = self.disk_of(self.ann)
        disk.roster = Roster(disk.peer, disk.verifier)
        self.assertEqual(self.join(self.ann, line=member.invite()).info.members, 2)

    def test_founder_key_without_the_log_creates_no_group(self) -> None:
        self.leave(self.founder)
        old = self.network._peers[self.ann].groups.pop("video").roster
        ann = self.move(self.ann)
        self.leave(self.open(ann))
        self.restore_key(ann, old)
        self.assert_waits(ann)

    def restore_key(self, node: Node, old: Roster) -> None:
        roster = self.disk_of(node).roster
        roster.stored_key = old.stored_key
        roster.enrol(type(old.enrolment)(old.enrolment.network, old.enrolment.founder))

    def test_restored_founder_in_a_public_namesake_never_links_to_an_expelled_peer(self) -> None:
        self.leave(self.join(self.bob, line=self.founder.invite(name="bob")))
        self.founder.expel("bob")
        self.leave(self.founder)
        old = self.network._peers[self.ann].groups.pop("video").roster
        ann = self.move(self.ann)
        outsider = self.join(self.cat, "video:public")
        self.leave(self.join(ann))
        self.restore_key(ann, old)
        founder, expelled = self.join(ann), self.join(self.bob)
        self.network.advance(15)
        founder.broadcast("new")
        self.network.advance(5)
        self.assertEqual((self.received[expelled], self.received[outsider]), ([], ["new"]))
        self.assertEqual((founder.info.private, expelled.peers), (False, []))

    def test_invitation_to_a_private_namesake_is_refused(self) -> None:
        self.leave(self.founder)
        line = self.join(self.bob, private=True).invite(name="ann")
        self.assertRaises(JoinError, self.open(self.ann).join_network, line)


class InvitationTests(NamesakeCase):
    def test_lone_creator_of_a_public_group_keeps_its_data_apart_only_if_it_has_broadcast(self) -> None:
        self.leave(self.join(self.bob))
        talker = self.join(self.cat)
        talker.broadcast("public")
        self.leave(talker)
        founder = self.join(self.ann, private=True)
        self.assertEqual(self.join(self.bob, line=founder.invite(name="bob")).info.members, 2)
        self.assertEqual(self.join(self.cat, line=founder.invite(name="cat")).info.members, 3)
        stored = [sorted(self.network._peers[node].groups) for node in (self.bob, self.cat)]
        self.assertEqual((stored, self.received[founder]), ([["video"], ["video", "video.public-1"]], []))

    def test_newcomer_is_announced_with_its_metadata(self) -> None:
        founder, seen = self.join(self.ann, private=True), list[dict[str, str]]()
        founder.on_change(lambda changed: changed.kind.name == "JOINED" and seen.append(founder.about(changed.peer)))
        self.join(self.bob, line=founder.invite(name="bob"), about={"nick": "bob"})
        self.assertEqual(seen, [{"nick": "bob"}])

    def test_members_meet_although_one_is_missing_from_the_list_of_the_other(self) -> None:
        founder = self.join(self.ann, private=True)
        self.leave(self.join(self.bob, line=founder.invite(name="bob")))
        newer = self.join(self.cat, line=founder.invite(name="cat"), about={"nick": "cat"})
        self.leave(founder)
        older = self.join(self.bob, about={"nick": "bob"})
        self.network.advance(5)
        self.assertEqual([[each.nick for each in group.peers] for group in (older, newer)], [["cat"], ["bob"]])


class ConversionTests(GroupTestCase):
    """Ann creates a member list in a public group, which Bob has joined by name. Cat is an outsider."""

    def setUp(self) -> None:
        super().setUp()
        self.founder, self.member = self.join(self.ann), self.join(self.bob, about={"nick": "bob"})

    def warnings_of_invitation(self) -> list[str]:
        events = logged(self)
        self.founder.invite(name="dan")
        return [text for text in texts(events) if "can still join the group video" in text]

    def assert_remedy_shuts_out_the_outsider(self, remedy: Callable[[], object]) -> None:
        [warning] = self.warnings_of_invitation()
        self.assertIn("do not enforce its list: bob.", warning)
        self.network.advance(3)
        outsider = self.open(self.cat)
        outsider.join_network().addErrback(lambda _: None)
        self.network.advance(10)
        self.founder.broadcast("before")
        self.network.advance(3)
        remedy()
        self.network.advance(3)
        self.assertEqual(self.warnings_of_invitation(), [])
        self.founder.broadcast("after")
        self.network.advance(10)
        self.assertEqual(self.received[outsider], ["before"])

    def test_warning_names_the_member_until_it_has_used_an_invitation(self) -> None:
        self.assert_remedy_shuts_out_the_outsider(
            lambda: self.network.result(self.member.join_network(self.founder.invite()))
        )

    def test_warning_names_the_member_until_it_is_expelled(self) -> None:
        self.assert_remedy_shuts_out_the_outsider(lambda: self.founder.expel("bob"))


class AddressTests(GroupTestCase):
    def test_group_reports_the_addresses_of_the_main_network(self) -> None:
        group, _ = self.join(self.ann), self.join(self.bob)
        self.assertEqual(group.address, self.ann.address)
        self.assertEqual([(each.host, each.port) for each in group.peers], [self.bob.address])
        self.assertIn(self.ann.address[0], repr(group))
