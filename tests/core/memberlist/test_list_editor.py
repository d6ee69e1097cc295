"""Tests for drafting the next member list: its limits, the members of fleets, and the merger of conflicting lists."""

from twisted.trial.unittest import SynchronousTestCase

from tests.core.memberlist.founder import Founder, key_of, redemption
from twisted_p2p.core.memberlist import list_editor, roster
from twisted_p2p.core.memberlist.admission_rules import Denial
from twisted_p2p.core.memberlist.entry_kinds import EXPELLED, LAPSED, MEMBER
from twisted_p2p.core.memberlist.list_editor import ListEditor
from twisted_p2p.core.wire import Credentials
from twisted_p2p.errors import MembershipError

FLEET, TICKET = key_of("fleet"), key_of("ticket")
ANN, BOB, CAT, DAN = PEERS = sorted(map(key_of, range(4)))


class EditorCase(SynchronousTestCase):
    def setUp(self):
        self.founder = Founder()
        self.roster = self.founder.roster

    def kinds(self):
        return [entry and entry.kind for entry in map(self.roster.entry, PEERS)]


class ValidationTests(EditorCase):
    def test_list_with_an_invalid_entry_is_not_signed(self):
        self.assertRaises(MembershipError, self.founder.sign, lambda editor: editor.add_members({ANN: "x" * 65}))

    def test_list_with_an_invalid_head_is_not_signed(self):
        self.assertRaises(MembershipError, self.founder.sign, lambda editor: setattr(editor, "version", 2**52))


class FullListTests(EditorCase):
    def setUp(self):
        super().setUp()
        self.patch(list_editor, "MAX_MEMBERS", 3)

    def test_full_list_refuses_members_and_invitations_until_one_is_removed(self):
        self.assertRaises(MembershipError, self.founder.add, PEERS)
        self.founder.add(PEERS[:3])
        self.assertRaises(MembershipError, self.founder.invite, TICKET)
        self.founder.sign(lambda editor: (editor.remove([editor.entries[ANN]]), editor.add_members({DAN: "dan"})))
        self.assertEqual(self.kinds(), [EXPELLED, MEMBER, MEMBER, MEMBER])

    def test_single_use_invitation_passes_its_place_to_its_peer(self):
        self.founder.add([ANN, BOB])
        self.founder.invite(TICKET)
        self.founder.redeem(TICKET, CAT)
        self.assertEqual((self.kinds(), self.roster.pending), ([MEMBER, MEMBER, MEMBER, None], {}))

    def test_oldest_absent_member_of_a_fleet_makes_room(self):
        self.founder.invite(FLEET, is_multi_use=True)
        for peer in BOB, ANN, CAT:
            self.founder.redeem(FLEET, peer)
        self.assertEqual(self.kinds(), [MEMBER, LAPSED, MEMBER, None])
        self.founder.alive.add(ANN)
        self.founder.redeem(FLEET, DAN)
        self.assertEqual(self.kinds(), [MEMBER, LAPSED, LAPSED, MEMBER])

    def test_peer_without_room_stays_admitted_and_displaces_no_peer_of_the_same_draft(self):
        self.founder.invite(FLEET, is_multi_use=True)
        self.founder.redeem(FLEET, ANN, BOB, CAT)
        self.assertEqual((self.kinds(), self.roster.admits(CAT)), ([MEMBER, MEMBER, None, None], True))

    def test_pending_peers_of_fleets_are_limited(self):
        self.patch(roster, "MAX_PENDING", 2)
        self.founder.invite(FLEET, is_multi_use=True)
        self.assertEqual(
            [self.roster.add_redemption(redemption(FLEET, peer)) for peer in PEERS[:3]], [True, True, False]
        )
        self.assertIs(self.roster.denial(CAT, Credentials(None, redemption(FLEET, CAT))), Denial.LIST_FULL)

    def test_too_long_list_drops_its_oldest_inactive_entries_and_some_spare_ones(self):
        self.patch(list_editor, "LIST_ENTRIES_MAX", 3)
        self.patch(list_editor, "_SPARE_ENTRIES", 1)
        for peer in PEERS[:3]:
            self.founder.add([peer])
            self.founder.remove(peer)
        self.assertEqual((self.kinds(), self.founder.newest.head.floor), ([EXPELLED, EXPELLED, EXPELLED, None], 0))
        self.founder.add([DAN])
        self.assertEqual((self.kinds(), self.founder.sign().head.floor), ([None, None, EXPELLED, MEMBER], 4))


class DraftTests(EditorCase):
    def has_changes(self):
        return ListEditor(self.roster, self.founder.key, bool).has_changes

    def test_only_fleet_members_that_are_gone_lapse(self):
        self.founder.add([ANN])
        for invitation, peers in (TICKET, [BOB]), (FLEET, [CAT, DAN]):
            self.founder.invite(invitation, is_multi_use=invitation == FLEET)
            self.founder.redeem(invitation, *peers)
        self.founder.sign(lambda editor: editor.lapse_fleet_members(lambda peer: peer != DAN))
        self.assertEqual(self.kinds(), [MEMBER, MEMBER, LAPSED, MEMBER])

    def test_proof_from_a_newer_list_is_remembered_only_if_it_admits_and_until_the_lists_change(self):
        member = self.founder.roster_with(self.founder.add([ANN]))
        proof = self.founder.add([BOB]).prove(BOB)
        for peer in BOB, CAT:
            member.denial(peer, Credentials(proof))
        self.assertEqual([*map(member.admits, (BOB, CAT))], [True, False])
        member.add_list(self.founder.remove(BOB))
        self.assertFalse(member.admits(BOB))

    def test_enforcement_is_recorded_only_for_members_without_an_invitation(self):
        self.founder.add([ANN, BOB])
        self.founder.remove(BOB)
        self.founder.invite(FLEET, is_multi_use=True)
        self.roster.add_redemption(redemption(FLEET, CAT))
        self.assertEqual([*map(self.roster.must_enforce, PEERS)], [False, False, True, False])
        self.founder.sign(lambda editor: editor.require_enforcement(PEERS))
        self.assertEqual([self.roster.entry(peer).via for peer in PEERS[:3]], [ANN, "", FLEET])
        self.assertEqual([*map(self.roster.must_enforce, PEERS)], [True, False, True, False])

    def test_draft_has_changes_only_with_pending_peers_or_conflicting_lists(self):
        self.founder.invite(TICKET)
        rival = self.founder.copy()
        self.assertFalse(self.has_changes())
        self.roster.add_redemption(redemption(TICKET, ANN))
        self.assertTrue(self.has_changes())
        self.founder.sign()
        self.roster.add_list(rival.add([BOB]))
        self.assertTrue(self.has_changes())
        self.founder.sign()
        self.assertEqual((self.has_changes(), self.kinds()), (False, [MEMBER, MEMBER, None, None]))


class AwaitedListTests(EditorCase):
    """A member has missed the list that expels Bob."""

    def setUp(self):
        super().setUp()
        self.old = self.founder.add([ANN, BOB])
        self.member, self.new = self.founder.roster_with(self.old), self.founder.remove(BOB)
        self.member.awaited = self.new.head

    def test_only_a_proof_of_membership_from_the_awaited_list_admits_a_peer(self):
        for peer, proof, denial in (
            (ANN, None, Denial.UNPROVEN),
            (BOB, self.old.prove(BOB), Denial.UNPROVEN),
            (BOB, self.new.prove(BOB), Denial.UNPROVEN),
            (BOB, self.new.prove(ANN), Denial.UNPROVEN),
            (ANN, self.new.prove(ANN), None),
        ):
            self.assertIs(self.member.denial(peer, Credentials(proof)), denial)

    def test_wait_ends_with_that_list_or_a_later_one(self):
        for arrived in self.new, self.founder.add([CAT]):
            member = self.founder.roster_with(self.old)
            member.awaited = self.new.head
            self.assertEqual((member.is_outdated, member.add_list(arrived), member.is_outdated), (True, True, False))

    def test_only_unproven_members_of_our_list_are_polled_and_only_once_the_list_is_overdue(self):
        self.assertFalse(self.member.is_polled(ANN, None))
        self.member.is_polling = True
        shown = (ANN, None), (CAT, None), (ANN, Credentials(self.new.prove(ANN)))
        self.assertEqual([self.member.is_polled(*each) for each in shown], [True, False, False])
