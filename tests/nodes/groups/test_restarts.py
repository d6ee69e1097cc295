"""Tests that a peer remains a member of a group through restarts."""

import attrs

from tests.nodes.groups.test_groups import GroupTestCase
from twisted_p2p import LAN, JoinError, Node
from twisted_p2p.core.interfaces import COPIED_KEY
from twisted_p2p.nodes.node import GroupNode
from twisted_p2p.testing import MemoryNetwork


class CreatorTests(GroupTestCase):
    def test_group_can_be_created_again_after_its_only_member_has_restarted_without_it(self) -> None:
        self.join(self.ann)
        self.restart(self.ann)
        self.network.advance(10)
        self.assertEqual(self.join(self.bob).info.members, 1)

    def test_creator_whose_log_is_from_an_earlier_run_catches_up(self) -> None:
        """That run leaves the group's core with an unconfirmed clock until its first link."""
        self.open(self.ann)
        self.network.advance(1)
        ann = self.restart(self.ann)
        self.join(ann)
        self.network.kill(ann)
        self.join(self.bob)
        self.join(self.cat).broadcast("missed")
        self.network.advance(60)
        ann = self.network.restart(ann)
        self.network.advance(10)  # ann now joins through bob, instead of creating the group again
        group = self.join(ann)
        self.network.settle()
        self.assertEqual(self.received[group], ["missed"])


class MetadataTests(GroupTestCase):
    def test_restarted_peer_has_only_the_metadata_of_its_arguments(self) -> None:
        dan = self.network.node(about={"nick": "dan"})
        for node in (self.ann, dan):
            node.set_about({"nick": "changed"})
        self.network.settle()
        for node in (self.ann, dan):
            self.restart(node)
        self.network.advance(10)
        self.assertEqual([self.bob.about(node.id) for node in (self.ann, dan)], [{}, {"nick": "dan"}])


class RestoredMemberTests(GroupTestCase):
    """Bob's group was restored from a backup. The founder is away, and Cat alone is no quorum."""

    def setUp(self) -> None:
        super().setUp()
        self.founder = self.join(self.ann, private=True)
        self.other = self.join(self.cat, line=self.founder.invite(name="cat"))
        for group in (self.join(self.bob, line=self.founder.invite(name="bob")), self.founder):
            self.network.result(group.stopService())
        self.network.advance(5)
        self.network._peers[self.bob].groups["video"].log.saved.values[COPIED_KEY] = 1

    def assert_names_cause_and_remedy(self, text: str) -> None:
        self.assertRegex(text, "was restored.*Start the founder.*p2p members --accept --group video")
        self.assertNotIn("no confirmation from", text, "The text is logged, and the members' names are private.")

    def assert_connected(self, group: GroupNode) -> None:
        self.network.advance(15)
        self.other.broadcast("hello")
        self.network.advance(1)
        self.assertEqual((self.received[group], group.info.unreachable), (["hello"], {}))

    def test_join_fails_until_the_list_is_confirmed(self) -> None:
        group = self.open(self.bob)
        joining = group.join_network()
        self.network.advance(31)
        self.assert_names_cause_and_remedy(self.failureResultOf(joining, JoinError).getErrorMessage())
        self.assertEqual(group.info.state, "open")
        self.join(self.ann)
        self.network.result(group.join_network())
        self.assert_connected(group)

    def test_pending_join_succeeds_once_the_operator_has_accepted_the_list(self) -> None:
        group = self.open(self.bob)
        joining = group.join_network(timeout=None)
        self.network.advance(20)
        self.assertNoResult(joining)
        self.assertTrue(group.accept_member_list())
        self.network.result(joining)
        self.assert_connected(group)

    def test_member_that_has_resumed_alone_reports_why_it_is_split_off(self) -> None:
        """Like a restored genesis, it has no peer to wait for when it starts."""
        self.network.result(self.other.stopService())
        self.network.advance(5)
        group = self.join(self.bob)
        self.other = self.join(self.cat)
        self.network.advance(15)
        self.assert_names_cause_and_remedy(group.info.unreachable[self.cat.id])
        self.assertIn("restored", self.other.info.unreachable[self.bob.id])
        group.accept_member_list()
        self.assert_connected(group)


class RestoredFounderTests(GroupTestCase):
    def test_invited_peer_is_told_where_to_find_the_remedy(self) -> None:
        founder = self.join(self.ann, private=True)
        member, line = self.join(self.bob, line=founder.invite(name="bob")), founder.invite(name="cat")
        for group in (member, founder):
            self.network.result(group.stopService())
        self.network.advance(5)
        self.network._peers[self.ann].groups["video"].log.saved.values[COPIED_KEY] = 1
        founder, group = self.join(self.ann), self.open(self.cat)
        joining = group.join_network(line)
        self.network.advance(31)
        self.assertRegex(self.failureResultOf(joining, JoinError).getErrorMessage(), "was restored, p2p doctor there")
        founder.accept_member_list()
        self.network.result(group.join_network(line))


class ForgottenMemberTests(GroupTestCase):
    """Ann returns after the other peers have forgotten her, and restarts again before she has reached any of them."""

    def setUp(self) -> None:
        self.network = MemoryNetwork(config=attrs.evolve(LAN, departed_keep=60.0, retention_age=100.0))
        self.received = {}
        self.ann, self.bob = self.network.node(), self.network.node()
        self.network.settle()
        self.join(self.ann)
        self.other = self.join(self.bob)
        self.return_alone()

    def return_alone(self) -> None:
        self.network.kill(self.ann)
        self.network.advance(400)
        self.cut(self.ann, self.bob)
        self.ann = self.network.restart(self.ann)
        self.network.advance(5)

    def restart_and_merge(self) -> None:
        self.network.advance(2)
        self.network.kill(self.ann)
        self.network.heal()
        self.ann = self.network.restart(self.ann)
        self.network.advance(10)

    def test_member_that_has_recreated_its_group_misses_and_loses_nothing(self) -> None:
        self.join(self.ann).broadcast("from ann")
        self.other.broadcast("from bob")
        self.restart_and_merge()
        group = self.join(self.ann)
        self.network.advance(30)
        self.assertEqual((self.received[group], self.received[self.other]), (["from bob"], ["from ann"]))

    def test_broadcast_in_the_main_network_survives(self) -> None:
        received = list[object]()
        self.bob.on_message(lambda message: received.append(message.value))
        self.ann.broadcast("from ann")
        self.restart_and_merge()
        self.network.advance(30)
        self.assertEqual(received, ["from ann"])

    def test_member_is_new_again_after_a_second_long_absence(self) -> None:
        self.join(self.ann)
        self.restart_and_merge()
        self.join(self.ann)
        self.network.advance(30)
        self.return_alone()
        self.assertEqual(self.open(self.ann).info.state, "open")


class NamesakeTests(GroupTestCase):
    """Another peer creates a group of the same name while all members of a private group are away."""

    def setUp(self) -> None:
        super().setUp()
        self.founder = self.join(self.ann, private=True)
        self.member = self.join(self.bob, line=self.founder.invite(name="bob"))

    def leave(self, *groups: GroupNode) -> None:
        for group in groups:
            self.network.result(group.stopService())
        self.network.advance(5)

    def assert_members_resume(self, rival: GroupNode, *nodes: Node) -> None:
        first, second = (self.join(node) for node in nodes)
        first.broadcast("secret")
        self.network.advance(15)
        self.assertEqual((self.received[second], self.received[rival]), (["secret"], []))
        for group in (first, second):
            self.assertEqual((group.info.state, [*group.info.unreachable]), ("joined", [rival.id]))

    def test_members_resume_after_leaving(self) -> None:
        self.leave(self.member, self.founder)
        self.assert_members_resume(self.join(self.cat, private=True), self.bob, self.ann)

    def test_members_resume_beside_a_public_group(self) -> None:
        self.leave(self.member, self.founder)
        self.assert_members_resume(self.join(self.cat, "video:public"), self.ann, self.bob)

    def test_restarted_members_resume_and_report_an_expelled_creator(self) -> None:
        self.leave(self.join(self.cat, line=self.founder.invite(name="cat")))
        self.founder.expel("cat")
        self.network.advance(5)
        self.leave(self.member, self.founder)
        del self.network._peers[self.cat].groups["video"]  # cat deletes its data of the group
        self.cat = self.restart(self.cat)
        self.network.advance(5)
        rival = self.join(self.cat, private=True)
        nodes = [self.restart(node) for node in (self.ann, self.bob)]
        self.network.advance(10)
        self.assert_members_resume(rival, *nodes)

    def test_member_that_was_expelled_while_away_is_refused(self) -> None:
        self.leave(self.member)
        self.founder.expel("bob")
        self.assertIn("expelled", self.join_error(self.open(self.bob)))

    def test_resumed_member_accepts_a_proven_expulsion(self) -> None:
        self.leave(self.member)
        self.founder.expel("bob")
        self.leave(self.founder)
        self.join(self.cat, private=True)
        member = self.join(self.bob)
        self.join(self.ann)
        self.network.advance(15)
        self.assertEqual(member.info.state, "expelled")
