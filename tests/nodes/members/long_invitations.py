"""The tests of `test_invitations.py` that take too long for the unit suite."""

import attrs

from tests.nodes.members.club import Club, ClubCase
from twisted_p2p import MembershipError
from twisted_p2p.core.config import LAN


class SingleUseTests(ClubCase):
    def test_invitation_works_once_while_the_founder_is_away_for_a_month(self) -> None:
        club = Club()
        club.add("bob", "carl")
        line = club.invite("dora")
        club.run(1)
        club.kill("ann")
        club.start("dora", line, through="bob")
        club.run()
        club.kill("bob", "carl", "dora")
        club.run(30 * 86_400)
        club.restart("bob", "carl", "dora")
        club.run(60)
        club.start("mallory", line, through="carl")
        self.assert_refused(club, "mallory", "invitation-used")
        self.assertEqual(club.receivers("dora"), {"bob", "carl"})
        club.restart("ann")
        club.run(60)
        self.assertEqual(club.member_names("ann"), ["ann", "bob", "carl", "dora"])
        self.assertEqual([peer.roster.pending for peer in club.peers.values()], [{}] * 5)

    def test_invitation_used_in_both_parts_of_a_partition_admits_only_one_peer_afterwards(self) -> None:
        club = Club()
        club.add("bob", "carl")
        line = club.invite("dora")
        club.run(1)
        club.start("first", line)
        club.start("second", line, through="carl")
        club.partition("ann bob first", "carl second")
        club.run(30)
        self.assertEqual(club.linked("second"), {"carl"})
        club.network.heal()
        club.run(60)
        self.assert_shut_out(club, "second")
        self.assertEqual(club.receivers("first"), {"ann", "bob", "carl"})
        self.assertNotIn(club["second"].peer, [each["peer"] for each in club["ann"].nodes_in_network])


class ListCreationTests(ClubCase):
    def test_founder_with_a_full_sample_refuses_to_create_a_list(self) -> None:
        club = Club(config=attrs.evolve(LAN, max_known=12))
        for number in range(13):
            club.start(str(number))
            club.run(0.5)
        club.run(30)
        self.assertIn("--max-known", str(self.assertRaises(MembershipError, club.invite, "bob")))
