"""Tests `Node.group` in virtual time, with real trunks between the simulated peers."""

from typing import Any

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import LAN, BadAddress, Gap, JoinError, MembershipError, Node, NotAMember, P2PError
from twisted_p2p.core.trunks.naming import MAX_GROUPS, tag_of
from twisted_p2p.nodes.node import GroupNode
from twisted_p2p.testing import MemoryNetwork


class GroupTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.ann, self.bob, self.cat = (self.network.node() for _ in range(3))
        self.network.settle()
        self.received: dict[GroupNode, list[Any]] = {}

    def open(self, node: Node, name: str = "video", **options: Any) -> GroupNode:
        group = node.group(name, **options)
        received = self.received[group] = []
        group.on_message(lambda message: received.append(message.value))
        group.startService()
        return group

    def join(self, node: Node, name: str = "video", line: str | None = None, **options: Any) -> GroupNode:
        group = self.open(node, name, **options)
        self.network.result(group.join_network(line))
        self.network.advance(1.5)
        return group

    def join_error(self, group: GroupNode, line: str | None = None) -> str:
        return str(self.assertRaises(JoinError, self.network.result, group.join_network(line)))

    def restart(self, node: Node) -> Node:
        self.network.kill(node)
        return self.network.restart(node)

    def cut(self, one: Node, other: Node) -> None:
        self.network.partition([one], [other])


class GroupTests(GroupTestCase):
    def test_only_members_carry_the_traffic(self) -> None:
        sender, receiver = self.join(self.ann), self.join(self.bob)
        before = self.cat.shell.tally.bytes_in
        sender.broadcast("x" * 200_000)
        self.network.settle()
        self.assertEqual(self.received[receiver], ["x" * 200_000])
        self.assertLess(self.cat.shell.tally.bytes_in - before, 10_000)
        self.assertEqual([(each.name, each.state, each.members) for each in self.ann.groups], [("video", "joined", 2)])
        self.assertEqual((self.cat.groups, receiver.id), ([], self.bob.id))

    def test_requests_and_dictionaries_work(self) -> None:
        first, second = self.join(self.ann), self.join(self.bob)
        second.on_direct(lambda request: request.value + 1)
        self.assertEqual(self.network.result(first.ask(self.bob.id, 1)), 2)
        first.dictionary("scores")["ann"] = 3
        scores = second.dictionary("scores")
        self.network.result(scores.when_complete())
        self.network.settle()
        self.assertEqual(scores["ann"], 3)

    def test_simultaneous_creators_merge_and_lose_nothing(self) -> None:
        groups = [self.open(node) for node in (self.ann, self.bob, self.cat)]
        for number, group in enumerate(groups):
            group.join_network().addCallback(lambda _, group=group, number=number: group.broadcast(number))
        self.network.settle(15)
        self.assertEqual([sorted(self.received[group]) for group in groups], [[1, 2], [0, 2], [0, 1]])

    def test_killed_creator_catches_up(self) -> None:
        self.join(self.ann)
        self.network.kill(self.ann)
        self.join(self.bob).broadcast("missed")
        self.network.advance(1)
        ann = self.network.restart(self.ann)
        group = self.join(ann)
        self.network.settle()
        self.assertEqual(self.received[group], ["missed"])

    def test_group_notices_a_killed_member(self) -> None:
        group = self.join(self.ann)
        self.join(self.bob)
        self.network.kill(self.bob)
        self.network.advance(40)
        self.assertEqual((group.peers, group.info.unreachable), ([], {}))

    def test_member_leaves_and_returns(self) -> None:
        sender, leaver = self.join(self.ann), self.join(self.bob)
        self.network.result(leaver.stopService())
        sender.broadcast("meanwhile")
        self.network.advance(2)
        self.assertEqual((self.bob.groups, sender.peers), ([], []))
        returned = self.join(self.bob)
        self.network.settle()
        self.assertEqual(self.received[returned], ["meanwhile"])

    def test_groups_stop_with_their_peer(self) -> None:
        group, unstarted = self.join(self.bob), self.bob.group("chat")
        self.network.result(self.bob.stopService())
        self.assertTrue(group.is_stopped and unstarted.is_stopped)

    def test_unreachable_advertiser_fails_the_join(self) -> None:
        self.join(self.bob)
        self.cut(self.bob, self.cat)
        group = self.open(self.cat)
        error = self.join_error(group)
        self.assertIn(f"Peer {self.bob.id[:8]} cannot be reached", error)
        self.assertEqual(group.info.state, "open")
        self.network.heal()
        self.network.result(group.join_network(timeout=55))
        self.assertEqual(group.info.members, 2)

    def test_disconnected_member_counts_only_itself(self) -> None:
        group = [self.join(node) for node in (self.ann, self.bob, self.cat)][-1]
        self.network.partition([self.cat], [self.ann, self.bob])
        self.network.advance(25)
        self.assertEqual((len(group.peers), group.info.members), (0, 1))
        self.network.heal()
        self.network.advance(30)
        self.assertEqual((len(group.peers), group.info.members), (2, 3))

    def test_split_group_reports_the_other_part(self) -> None:
        self.cut(self.bob, self.cat)
        groups = [self.open(self.bob), self.open(self.cat)]
        for group in groups:
            group.join_network()
        self.network.advance(30)
        self.assertEqual([[*group.info.unreachable] for group in groups], [[self.cat.id], [self.bob.id]])

    def test_public_group_reports_a_private_namesake(self) -> None:
        """The namesake's record enters the directory with the handshake, before the namesake refuses the link."""
        self.network.result(self.join(self.ann, private=True).stopService())
        self.network.advance(3)
        public = [self.join(self.bob, "video:public"), self.join(self.cat)]
        private = self.join(self.ann)
        self.network.advance(60)
        self.assertEqual([[*group.info.unreachable] for group in public], [[self.ann.id]] * 2)
        self.network.result(private.stopService())
        self.network.advance(5)
        self.assertEqual([group.info.unreachable for group in public], [{}, {}])

    def test_colliding_tag_does_not_prevent_creation(self) -> None:
        names = dict[str, str]()
        name = next(name for name in map(str, range(10_000)) if names.setdefault(tag_of(name), name) != name)
        self.join(self.ann, names[tag_of(name)])
        groups = [self.join(self.bob, name)]
        self.network.result(groups[0].stopService())
        groups.append(self.join(self.cat, name, private=True))
        self.network.advance(20)
        self.assertEqual((groups[1].info.state, groups[1].info.unreachable), ("joined", {}))

    def test_ephemeral_member_returns_to_a_gap_and_live_messages(self) -> None:
        sender, viewer = self.join(self.ann, ephemeral=True), self.join(self.bob, ephemeral=True)
        gaps = list[Gap]()
        viewer.on_gap(gaps.append)
        self.network.freeze(self.bob)
        for frame in range(50):
            if frame == 40:
                self.network.thaw(self.bob)
            sender.broadcast(frame)
            self.network.advance(1)
        self.assertTrue(gaps)
        self.assertEqual(self.received[viewer][-1], 49)
        self.assertNotIn(30, self.received[viewer])

    def test_ephemeral_group_retains_only_a_few_seconds(self) -> None:
        sender = self.join(self.ann, ephemeral=True)
        sender.shell.core.turn.timers.offset += 1_000  # as on a real machine, the core's time is not the reactor's
        self.network.advance(1)
        for frame in range(20):
            sender.broadcast(frame)
            self.network.advance(1)
        log = sender.shell.core.log
        self.assertIn(log.last - log.first + 1, range(1, 5))

    def test_slow_ephemeral_member_gets_gaps_and_does_not_delay_the_sender(self) -> None:
        sender, viewer = self.join(self.ann, ephemeral=True), self.join(self.bob, ephemeral=True)
        self.network.world.bandwidth = 100_000
        for frame in range(300):
            sender.broadcast([frame, "x" * 20_000])
            self.network.advance(0.04)
        self.assertEqual(sender.waiting, 0)
        self.network.advance(10)
        self.assertEqual(self.received[viewer][-1][0], 299)
        self.assertLess(len(self.received[viewer]), 200)

    def test_restarted_ephemeral_sender_is_received(self) -> None:
        viewer = self.join(self.ann, ephemeral=True)
        self.join(self.bob, ephemeral=True).broadcast("before")
        self.network.advance(1)
        self.join(self.restart(self.bob), ephemeral=True).broadcast("after")
        self.network.advance(10)
        self.assertEqual(self.received[viewer], ["before", "after"])

    def test_members_behind_nat(self) -> None:
        network = self.network = MemoryNetwork()
        network.world.at_home = 1.0
        nodes = [network.node() for _ in range(4)]
        network.advance(30)
        groups = [self.join(node) for node in reversed(nodes)]
        groups[0].broadcast("hello")
        network.settle()
        self.assertEqual([self.received[group] for group in groups[1:]], [["hello"]] * 3)

    def test_metadata_and_tags_share_the_record(self) -> None:
        self.join(self.ann)
        self.ann.set_about({"nick": "ann"})
        self.network.advance(11)
        self.assertEqual(self.bob.about(self.ann.id), {"nick": "ann"})
        self.assertEqual(self.join(self.bob).info.members, 2)
        self.assertIn("Shorten", str(self.assertRaises(ValueError, self.ann.set_about, {"a": "x" * 375})))

    def test_invalid_arguments(self) -> None:
        for name in ("", "Video", "../up", "x" * 41, "nul"):
            self.assertRaises(ValueError, self.ann.group, name)
        self.assertRaises(ValueError, self.ann.group, "a", private=True, ephemeral=True)
        self.assertRaises(ValueError, self.ann.group, "a", config=attrs.evolve(LAN, max_known=50))
        group = self.open(self.ann, ephemeral=True)
        self.assertIs(self.ann.group("video"), group)
        self.assertRaises(ValueError, self.ann.group, "video", private=True)
        self.assertRaises(P2PError, group.group, "inner")
        self.assertRaises(BadAddress, group.join_network, "192.0.2.1:5050")
        for number in range(MAX_GROUPS - 1):
            self.ann.group(str(number))
        self.assertIn("at most 100", str(self.assertRaises(P2PError, self.ann.group, "more")))


class PrivateGroupCase(GroupTestCase):
    """The fixture of `PrivateGroupTests`, which the long tests share."""

    def setUp(self) -> None:
        super().setUp()
        self.founder = self.join(self.ann, "staff", private=True)
        self.member = self.join(self.bob, "staff", self.founder.invite(name="bob"))


class PrivateGroupTests(PrivateGroupCase):
    def test_invited_peer_receives(self) -> None:
        self.founder.broadcast("secret")
        self.network.settle()
        self.assertEqual((self.received[self.member], self.member.info.private), (["secret"], True))

    def test_uninvited_peer_is_refused(self) -> None:
        self.assertIn("admits only invited peers", self.join_error(self.open(self.cat, "staff")))

    def test_second_creator_is_refused(self) -> None:
        self.assertIn("first creator", self.join_error(self.open(self.cat, "staff", private=True)))

    def test_creator_that_follows_at_once_is_refused(self) -> None:
        self.network.result(self.open(self.ann, "board", private=True).join_network())
        self.assertIn("first creator", self.join_error(self.open(self.cat, "board", private=True)))

    def test_one_of_simultaneous_creators_becomes_the_founder(self) -> None:
        for number, stagger in enumerate((0.0, 0.9)):
            errors = list[str]()
            groups = [self.open(node, f"board{number}", private=True) for node in (self.ann, self.bob, self.cat)]
            for group in groups:
                group.join_network().addErrback(lambda failure, errors=errors: errors.append(str(failure.value)))
                self.network.advance(stagger)
            self.network.advance(15)
            self.assertEqual(sorted(group.info.state for group in groups), ["joined", "open", "open"])
            self.assertEqual(["first creator" in error for error in errors], [True, True])

    def test_private_flag_does_not_join_a_public_group(self) -> None:
        public = self.join(self.ann)
        group = self.open(self.cat, private=True)
        self.assertIn("first creator", self.join_error(group))
        self.assertRaises(JoinError, group.join_network, public.invite())

    def test_expelled_member_needs_a_new_invitation(self) -> None:
        self.founder.expel("bob")
        self.network.advance(5)
        self.founder.broadcast("secret")
        self.network.advance(5)
        self.assertEqual((self.received[self.member], self.member.info.state), ([], "expelled"))
        self.assertIn("expelled", self.join_error(self.member))
        self.network.result(self.member.join_network(self.founder.invite(name="bob")))
        self.assertEqual(self.member.info.state, "joined")

    def test_expelled_member_is_advised_to_join_the_group(self) -> None:
        self.founder.expel("bob")
        self.network.advance(5)
        error = self.assertRaises(NotAMember, self.network.result, self.member.ask(self.ann.id, 1))
        self.assertIn("p2p group join staff --invitation -", str(error))

    def test_member_without_the_list_is_advised_to_join_the_group(self) -> None:
        """A member of a public group that has joined by name does not know the founder, and so enforces no list."""
        creator, member = self.join(self.ann), self.join(self.bob)
        creator.invite(name="cat")
        self.network.advance(5)
        error = self.assertRaises(MembershipError, member.invite, name="dan")
        self.assertIn("p2p group join video --invitation -", str(error))
        self.assertNotIn("--deny", str(error))
        self.network.result(member.join_network(creator.invite()))
        self.network.advance(5)
        self.assertTrue(member.info.private)

    def test_refusals_name_the_directory_and_the_commands_of_the_group(self) -> None:
        public = self.join(self.ann)
        for group, name, remedy in (
            (self.member, "bob", "groups/staff/founder.key"),
            (self.founder, self.ann.id, "groups/staff in the data directory"),
            (self.founder, "nobody", "p2p members --group staff"),
            (public, "bob", "p2p invite NAME --group video"),
        ):
            self.assertIn(remedy, str(self.assertRaises(P2PError, group.expel, name)))

    def test_member_of_a_public_group_is_not_advised_to_restart_a_genesis(self) -> None:
        self.join(self.ann)
        error = self.assertRaises(MembershipError, self.join(self.bob).invite, name="dan")
        self.assertNotIn("--genesis", str(error))

    def test_restarted_founder_stays_private_without_the_flag(self) -> None:
        self.network.kill(self.bob)
        self.assertTrue(self.join(self.restart(self.ann), "staff").info.private)
        self.assertIn("admits only invited peers", self.join_error(self.open(self.cat, "staff")))

    def test_invitation_before_the_join_does_not_create_a_second_list(self) -> None:
        error = self.assertRaises(MembershipError, self.open(self.cat, "staff", private=True).invite, name="dan")
        self.assertIn("join_network", str(error))

    def test_ephemeral_group_refuses_the_invitation(self) -> None:
        group = self.open(self.cat, "staff", ephemeral=True)
        error = self.assertRaises(JoinError, group.join_network, self.founder.invite(name="cat"))
        self.assertIn("cannot be ephemeral", str(error))

    def test_invitation_is_valid_only_for_its_group(self) -> None:
        line = self.founder.invite(name="cat")
        self.assertRaises(JoinError, self.cat.join_network, line)
        self.assertRaises(JoinError, self.open(self.cat).join_network, line)

    def test_expulsion_from_the_main_network_ends_every_group(self) -> None:
        video = self.join(self.bob)
        self.network.result(self.cat.join_network(self.ann.invite(name="cat")))
        self.ann.expel(self.bob.id)
        self.network.advance(40)
        self.assertTrue(video.is_stopped and self.member.is_stopped)
        self.assertEqual(self.founder.peers, [])
        self.assertRaises(NotAMember, self.bob.group, "video")
