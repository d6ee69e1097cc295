"""The limits of a member list, at their real sizes."""

from twisted.trial.unittest import SynchronousTestCase

from tests.core.memberlist.founder import Founder, key_of, redemption
from twisted_p2p.core.memberlist.admission_rules import Denial
from twisted_p2p.core.memberlist.entry_kinds import LAPSED, MAX_MEMBERS
from twisted_p2p.core.memberlist.roster import MAX_PENDING
from twisted_p2p.core.memberlist.signed_list import MemberList
from twisted_p2p.core.wire import LIST_ENTRIES_MAX, Credentials
from twisted_p2p.errors import MembershipError

FLEET, SINGLE, FIRST, SECOND, THIRD, LATE = map(key_of, ("fleet", "single", "first", "second", "third", "late"))


class FullListTests(SynchronousTestCase):
    def setUp(self) -> None:
        """Fill the list. Three of its members have joined by a multi-use invitation, one after the other."""
        self.founder = founder = Founder()
        founder.invite(FLEET, is_multi_use=True)
        founder.invite(SINGLE)
        for peer in (FIRST, SECOND, THIRD):
            founder.redeem(FLEET, peer)
        founder.add(map(key_of, range(MAX_MEMBERS - 5)))

    def test_oldest_absent_member_of_a_multi_use_invitation_makes_room_and_can_return(self) -> None:
        founder = self.founder
        founder.alive = {FIRST}
        founder.redeem(FLEET, LATE)
        self.assertEqual([entry.key for entry in founder.newest if entry.kind == LAPSED], [SECOND])
        self.assertIsNone(founder.roster.denial(SECOND, Credentials(redemption=redemption(FLEET, SECOND))))
        founder.redeem(FLEET, SECOND)
        self.assertEqual([entry.key for entry in founder.newest if entry.kind == LAPSED], [THIRD])

    def test_without_absent_members_inviting_fails_but_expelling_and_redeeming_work(self) -> None:
        founder = self.founder
        founder.alive = {FIRST, SECOND, THIRD}
        self.assertIn("at most 20,000", str(self.assertRaises(MembershipError, founder.invite, key_of("new"))))
        founder.redeem(FLEET, LATE)
        founder.redeem(SINGLE, key_of("invited"))
        self.assertEqual(([*founder.roster.pending], founder.roster.admits(key_of("invited"))), ([LATE], True))
        founder.remove(FIRST)
        founder.sign()
        self.assertEqual((founder.roster.pending, founder.roster.admits(LATE)), ({}, True))

    def test_long_list_drops_its_oldest_inactive_entries_and_still_travels_as_a_difference(self) -> None:
        founder = self.founder
        for turn in range(3):
            old = founder.remove(*(key_of(turn * MAX_MEMBERS + number) for number in range(15_000)))
            founder.add(key_of((turn + 1) * MAX_MEMBERS + number) for number in range(15_000))
        newest = founder.newest
        self.assertLessEqual(newest.head.size, LIST_ENTRIES_MAX)
        self.assertEqual((newest.get(key_of(0)), newest.get(key_of(2 * MAX_MEMBERS)).kind), (None, "expelled"))
        self.assertEqual([founder.roster.admits(peer) for peer in (key_of(0), FIRST)], [False, True])
        self.assertIsNotNone(MemberList.assemble(newest.head, old, newest.changes(old.head.version)))


class PendingLimitTests(SynchronousTestCase):
    def test_full_table_of_redemptions_blocks_only_multi_use_invitations_until_the_next_list(self) -> None:
        founder = Founder()
        founder.invite(FLEET, is_multi_use=True)
        founder.invite(SINGLE)
        roster = founder.roster
        added = sum(roster.add_redemption(redemption(FLEET, key_of(number))) for number in range(MAX_PENDING + 5))
        denials = [roster.denial(LATE, Credentials(redemption=redemption(key, LATE))) for key in (FLEET, SINGLE)]
        self.assertEqual((added, denials), (MAX_PENDING, [Denial.LIST_FULL, None]))
        founder.sign()
        self.assertTrue(roster.add_redemption(redemption(FLEET, LATE)))
