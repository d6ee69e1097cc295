"""Tests when a peer counts as a member of a group, has links in it, and advertises it."""

import attrs

from tests.nodes.groups.test_joiner import JoinerCase
from twisted_p2p import LAN, BadAddress
from twisted_p2p.core.actions import Changed, Kind, Reason
from twisted_p2p.core.memberlist.admission_rules import Denial
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.core.trunks.naming import address_of
from twisted_p2p.errors import LogError
from twisted_p2p.nodes.groups.registry import GroupRegistry


class MembershipTests(JoinerCase):
    def test_peer_that_has_only_opened_a_group_has_no_membership(self):
        self.assertFalse(self.open(self.bob).joiner.has_membership)

    def test_member_that_has_yet_to_rejoin_after_a_long_absence_keeps_its_membership(self):
        self.leave(*(self.join(node) for node in (self.ann, self.bob)))
        del self.disk_of(self.bob).log.saved.values["member"]
        joiner = self.open(self.bob).joiner
        self.assertEqual((joiner.is_member, joiner.has_membership), (False, True))

    def test_member_that_has_lost_the_list_of_a_private_group_has_no_membership(self):
        founder = self.join(self.ann, private=True)
        self.leave(self.join(self.bob, line=founder.invite(name="bob")))
        disk = self.disk_of(self.bob)
        disk.roster = Roster(disk.peer, disk.verifier)
        self.assertFalse(self.open(self.bob).joiner.has_membership)

    def test_member_that_opens_its_group_again_receives_without_another_join(self):
        sender = self.join(self.ann)
        self.leave(self.join(self.bob))
        group = self.open(self.bob)
        sender.broadcast("hello")
        self.network.advance(10)
        self.assertEqual(self.received[group], ["hello"])

    def test_peer_that_has_only_opened_a_group_denies_that_it_is_in_it(self):
        opened = self.open(self.ann)
        self.advertise(self.ann)
        call = self.open(self.bob).join_network()
        self.network.advance(0.5)
        self.successResultOf(call)
        self.assertEqual(opened.peers, [])

    def test_group_whose_log_is_unwritable_is_not_advertised(self):
        group = self.join(self.ann)
        self.assertTrue(self.sees_tag_of(self.ann))
        group.shell.failure = LogError("The disk is full.")
        self.network.advance(2)
        self.assertFalse(self.sees_tag_of(self.ann))

    def test_timeout_names_a_denial_for_which_there_is_no_advice(self):
        self.join(self.ann)
        self.cut(self.ann, self.bob)
        group, denial = self.open(self.bob), Denial.INVITATION_VALID.value
        call = group.join_network(timeout=1)
        self.network.advance(0.5)
        group.joiner.on_change(Changed(Kind.RETRY, "", *address_of(self.ann.id), Reason.NOT_ADMITTED.value, met=denial))
        self.network.advance(1)
        self.assertIn(f"refused the link: {denial}.", self.error_of(call))


class InvitationTests(JoinerCase):
    def test_former_member_of_a_public_group_can_use_its_invitation(self):
        creator = self.join(self.ann)
        self.leave(self.join(self.bob))
        self.assertEqual(self.join(self.bob, line=creator.invite()).info.members, 2)

    def test_invitation_is_accepted_with_the_flag_that_matches_its_group(self):
        for name, options, invitee in ("staff", {"private": True}, {"name": "bob"}), ("video", {"ephemeral": True}, {}):
            line = self.join(self.ann, name, **options).invite(**invitee)
            self.assertEqual(self.join(self.bob, name, line, **options).info.members, 2)

    def test_broadcast_before_the_first_join_does_not_block_an_invitation_to_a_private_group(self):
        founder, group = self.join(self.ann, private=True), self.open(self.bob)
        group.broadcast("early")
        self.network.advance(0.1)
        self.network.result(group.join_network(founder.invite(name="bob")))
        self.network.advance(2)
        self.assertEqual(self.received[founder], ["early"])

    def test_address_is_refused_with_the_advice_to_omit_it(self):
        self.assertRaisesRegex(BadAddress, "without an address", self.open(self.bob).join_network, "192.0.2.1:5050")


class StoppedPeerTests(JoinerCase):
    def test_peer_that_stops_in_the_callback_of_a_join_publishes_no_further_record(self):
        self.join(self.ann, "other")
        published = []
        self.patch(self.ann.shell, "describe", published.append)
        self.network.result(self.open(self.ann).join_network().addCallback(lambda _: self.ann.stopService()))
        self.assertEqual(published, [])

    def test_groups_are_not_updated_after_their_peer_has_stopped(self):
        self.join(self.ann)
        updates = []
        self.patch(GroupRegistry, "_update", updates.append)
        self.network.result(self.ann.stopService())
        self.network.advance(2)
        self.assertEqual(updates, [])


class RetentionTests(JoinerCase):
    def test_messages_do_not_expire_after_a_restart_until_a_link_confirms_the_clock(self):
        config = attrs.evolve(LAN, retention_age=30.0)
        sender, receiver = (self.join(node, config=config) for node in (self.ann, self.bob))
        for value in range(3):
            sender.broadcast(value)
            self.network.advance(0.1)
        self.leave(sender, receiver)
        self.network.kill(self.bob)
        self.network.advance(40)
        log = self.join(self.network.restart(self.bob), config=config).shell.core.log
        self.assertEqual(log.floor(sender.shell.core.eager_push.own, 1), 1)
