"""Expulsion: it ends all access, and holds through absences, partitions, NAT and a second copy of the founder's key."""

from tests.nodes.members.club import Club, ClubCase
from twisted_p2p import P2PError
from twisted_p2p.core.invitation import read_invitation


class ExpulsionCase(ClubCase):
    """The fixture of `ExpulsionTests`, which the long tests share."""

    def setUp(self) -> None:
        self.club = Club()
        self.club.add("bob", "carl", "eve")


class ExpulsionTests(ExpulsionCase):
    def test_requests_fail_in_both_directions(self) -> None:
        club, asked = self.club, []
        for name in ("bob", "eve"):
            club[name].on_direct(asked.append)
        club["ann"].expel("eve")
        club.run(0.1)
        for caller, target in (("eve", "bob"), ("bob", "eve")):
            # `Node.ask` would fail on the expelled peer without even trying.
            request = club[caller].directs.ask(club[target].peer, 1, "", answer=True, timeout=30)
            self.assertRaises(P2PError, club.network.result, request)
        self.assertEqual(asked, [])

    def test_receipts_and_dictionaries_do_not_wait_for_the_expelled_peer(self) -> None:
        club = self.club
        club["carl"].dictionary("d")["key"] = 1
        club["ann"].expel("eve")
        club.run(0.1)
        receipt = club.network.result(club["bob"].who_has(club.network.result(club["bob"].broadcast("x"))), 1)
        self.assertEqual(len(receipt.has), 2)
        club.network.result(club["bob"].dictionary("d").when_complete(), 5)
        club["bob"].dictionary("d")["key"] = 2
        theirs = club["eve"].dictionary("d")
        club.run(90)
        self.assertNotEqual(theirs.get("key"), 2)

    def test_expulsion_holds_if_the_founder_dies_right_after_it_and_all_peers_restart(self) -> None:
        club = self.club
        club["ann"].expel("eve")
        club.kill("ann")
        club.run(1)
        club.kill("bob", "carl", "eve")
        club.restart("eve", "bob", "carl")
        club.run(30)
        self.assert_shut_out(club, "eve")
        self.assertEqual(club.receivers("bob"), {"carl"})

    def test_member_that_was_away_admits_the_expelled_peer_only_until_it_meets_another_member(self) -> None:
        club = self.club
        club.kill("carl")
        club["ann"].expel("eve")
        club.partition("ann bob", "carl eve")
        club.restart("carl")
        club.run(30)
        self.assertEqual(club.linked("eve"), {"carl"})
        club.network.heal()
        club.run(60)
        self.assert_shut_out(club, "eve", member="carl")
        self.assertEqual(club.member_names("carl"), ["ann", "bob", "carl"])

    def test_newcomer_does_not_join_through_an_expelled_peer_with_its_old_list(self) -> None:
        club = self.club
        line = club.invite("boards", multi_use=True)
        club.run(1)
        club["ann"].expel("eve")
        club.start("dora", club.invite("boards", multi_use=True), through="eve")
        self.assertEqual(read_invitation(line).ticket, read_invitation(club.lines["boards"]).ticket)
        self.assert_refused(club, "dora", "membership-unproven")

    def test_new_invitation_readmits_the_peer_with_its_id(self) -> None:
        club = self.club
        club["ann"].expel("eve")
        club.run(30)
        club["eve"].join_network(club.invite("eve"))
        club.run(15)
        self.assertEqual(club.receivers("eve"), {"ann", "bob", "carl"})
        self.assertEqual(club.member_names("eve"), ["ann", "bob", "carl", "eve"])

    def test_founder_without_neighbours_reports_that_the_list_was_not_sent(self) -> None:
        self.club.kill("bob", "carl")
        self.club.run(1)
        self.assertFalse(self.club["ann"].expel("eve").is_sent)


class TwoFounderKeysCase(ClubCase):
    """The fixture of `TwoFounderKeysTests`, which the long tests share."""

    def setUp(self) -> None:
        self.club = club = Club()
        club.add("bob", "carl", "dora", "eve", "mallory")
        club.copy_founder_key("bob")


class TwoFounderKeysTests(TwoFounderKeysCase):
    def test_copy_can_expel_the_founder(self) -> None:
        club = self.club
        club.kill("ann")
        club["bob"].expel("ann")
        club.restart("ann")
        club.run(30)
        self.assert_shut_out(club, "ann")


class BehindNatTests(ClubCase):
    def test_relay_that_does_not_enforce_the_list_gives_no_access_to_requests(self) -> None:
        club = Club()
        club.discover("tom")
        club.world.at_home = 1.0
        club.add("bob", "eve")
        club.run(30)
        club["bob"].on_direct(lambda direct: "pong")
        club["ann"].expel("eve", not_enforcing="keep")
        club.run(30)
        self.assertEqual(club.linked("eve"), {"tom"})
        self.assertRaises(P2PError, club.network.result, club["eve"].ask(club["bob"].peer, "ping"))
