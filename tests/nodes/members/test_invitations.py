"""Joining a network with a member list: single-use and multi-use invitations, and the creation of the list."""

import attrs

from tests.nodes.members.club import Club, ClubCase
from twisted_p2p import Member, MembershipError
from twisted_p2p.core.invitation import Ticket, TicketKind, read_invitation


class SingleUseTests(ClubCase):
    def test_invited_peers_join_and_every_member_has_the_list(self) -> None:
        club = Club()
        club.add("bob", "carl")
        club.invite("dora")
        club.run(1)
        members = [Member(name, club[name].peer, "member", True, True) for name in ("ann", "bob", "carl")]
        for name in club.nodes:
            self.assertEqual(club[name].members(), [*members, Member("dora", "", "single-use-invitation")])
        self.assertEqual(club.receivers("bob"), {"ann", "carl"})

    def test_peer_without_a_valid_invitation_is_refused_and_told_why(self) -> None:
        club = Club()
        club.add("bob")
        replaced, _ = club.invite("dora"), club.invite("DORA")
        forged = attrs.evolve(read_invitation(replaced), ticket=Ticket(TicketKind.SINGLE_USE, bytes(32))).line()
        lines = {"not-a-member": None, "invitation-used": club.lines["bob"], "invitation-revoked": replaced}
        for why, line in (*lines.items(), ("invitation-unknown", forged)):
            club.start(why, line, through="bob")
            self.assert_refused(club, why, why)

    def test_invitation_without_a_name_admits_no_newcomer(self) -> None:
        club = Club()
        club.add("bob")
        club.start("mallory", club["bob"].invite())
        self.assert_refused(club, "mallory", "not-a-member")

    def test_checking_an_invitation_does_not_use_it(self) -> None:
        club = Club()
        invitation = read_invitation(club.invite("bob"))
        key = bytes.fromhex(club.peers["ann"].signer_from_seed(invitation.ticket.key).peer)
        check = attrs.evolve(invitation, ticket=Ticket(TicketKind.CHECK, key)).line()
        club.start("doctor", check)
        self.assert_refused(club, "doctor", "invitation-valid")
        club.start("bob", club.lines["bob"])
        club.run()
        self.assertEqual(club.linked("bob"), {"ann"})
        self.assert_refused(club, "doctor", "invitation-used")

    def test_member_that_pastes_another_invitation_does_not_use_it(self) -> None:
        club = Club()
        club.add("bob")
        club.peers["bob"].adopt(read_invitation(club.invite("carl")))
        club.kill("bob")
        club.restart("bob")
        club.run()
        club.start("carl", club.lines["carl"], through="bob")
        club.run()
        self.assertEqual(club.receivers("carl"), {"ann", "bob"})

    def test_returning_member_connects_although_it_knows_no_running_member(self) -> None:
        club = Club()
        club.add("bob")
        club.kill("bob")
        club.add("carl")
        club.kill("ann")
        club.restart("bob")
        club["bob"].join_network(*club["carl"].address)
        club.run(15)
        self.assertEqual(club.member_names("bob"), ["ann", "bob", "carl"])
        self.assertEqual(club.receivers("bob"), {"carl"})


class MultiUseTests(ClubCase):
    def setUp(self) -> None:
        self.club = club = Club()
        club.add("bob")
        line = club.invite("boards", multi_use=True)
        for name in ("one", "two"):
            club.start(name, line)
        club.run()

    def test_revoking_removes_every_peer_that_joined_by_it(self) -> None:
        club = self.club
        club.kill("ann")
        club.start("three", club.lines["boards"], through="bob")
        club.run()
        self.assertEqual(club.member_names("bob"), ["ann", "boards", "boards", "boards", "bob"])
        club.restart("ann")
        result = club["ann"].expel("boards")  # before the founder has learned of the third peer
        self.assertEqual(
            ({each.peer for each in result.peers}, result.invitations), ({club["one"].peer, club["two"].peer}, 1)
        )
        club.run(60)
        self.assertEqual(club.receivers("bob"), {"ann"})
        self.assertEqual(club.member_names("bob"), ["ann", "bob"])
        self.assertEqual(len(club["bob"].nodes_in_network), 2)
        club.start("four", club.lines["boards"])
        self.assert_refused(club, "four", "invitation-revoked")

    def test_peer_expelled_by_id_cannot_use_the_invitation_again(self) -> None:
        club = self.club
        club["ann"].expel(club["one"].peer[:8].upper())
        club.run(30)
        self.assert_shut_out(club, "one")
        self.assertEqual(club.receivers("two"), {"ann", "bob"})

    def test_peer_that_has_a_second_invitation_survives_revocation_of_the_first(self) -> None:
        club = self.club
        club.peers["one"].adopt(read_invitation(club.invite("new boards", multi_use=True)))
        club["ann"].expel("boards")
        club.run(60)
        self.assertEqual(club.member_names("bob"), ["ann", "bob", "new boards"])
        self.assertIn("bob", club.receivers("one"))

    def test_inviting_the_same_name_again_repeats_the_ticket(self) -> None:
        again = self.club["ann"].invite(name="Boards", multi_use=True)
        self.assertEqual(read_invitation(again).ticket, read_invitation(self.club.lines["boards"]).ticket)


class ListCreationTests(ClubCase):
    def test_network_without_a_list_sends_nothing_about_lists(self) -> None:
        club, lines = Club(), []
        club.world.on_write = lambda write: lines.extend(write.lines)
        club.start("bob", club["ann"].invite())
        club.start("carl")
        club.run(30)
        self.assertEqual((club["bob"].members(), club.linked("carl")), ([], {"ann", "bob"}))
        self.assertEqual(
            [line for line in lines if b"MEMBER" in line or b"credentials" in line or b"p2p-list" in line], []
        )

    def test_first_invitation_lists_known_peers_and_names_those_that_do_not_enforce(self) -> None:
        club = Club()
        club.start("bob", club["ann"].invite())
        club.discover("tom")
        club.run()
        club.add("eve")
        self.assertEqual(
            {each.name: each.enforces for each in club["bob"].members()},
            {"ann": True, "bob": True, "eve": True, "tom": False},
        )
        self.assertEqual([each.name for each in club["ann"].expel("eve", not_enforcing="keep").not_enforcing], ["tom"])
        club.run(30)
        self.assertEqual(club.linked("eve"), {"tom"})

        club.peers["tom"].adopt(read_invitation(club["bob"].invite()))
        club.run(60)
        self.assertTrue(all(each.enforces for each in club["ann"].members()))
        self.assert_shut_out(club, "eve")
        self.assertEqual(len(club["tom"].nodes_in_network), 3)

    def test_list_includes_a_neighbour_whose_record_has_not_arrived_yet(self) -> None:
        club = Club()
        tom = club.start("tom")
        self.assertTrue(club.world.run_until(lambda: club.peers["ann"].core.overlay.active, 1))
        self.assertEqual(len(club["ann"].nodes_in_network), 1)
        club.invite("bob")
        self.assertIn(tom.peer, [member.peer for member in club["ann"].members()])

    def test_ambiguous_and_invalid_nicknames_are_replaced(self) -> None:
        club = Club()
        for name, nick in {"a": "Ann", "b": "x\nmember", "c": "bob"}.items():
            club.start(name).set_about({"nick": nick})
        club.run(15)
        club.invite("bob")
        short = {name: node.peer[:8] for name, node in club.nodes.items()}
        expected = [f"ann-{short['ann']}", f"Ann-{short['a']}", short["b"], f"bob-{short['c']}"]
        self.assertCountEqual(club.member_names("ann"), expected)

    def test_invalid_requests_raise_and_change_nothing(self) -> None:
        club = Club()
        self.assertIn("no member list", str(self.assertRaises(MembershipError, club["ann"].expel, "bob")))
        club.add("bob")
        before = club["ann"].members()
        for error, text, call in [
            (MembershipError, "Only the founder", lambda: club["bob"].invite(name="mallory")),
            (MembershipError, "Only the founder", lambda: club["bob"].expel("ann")),
            (MembershipError, "already the name of a member", lambda: club["ann"].invite(name=" BOB ")),
            (MembershipError, "cannot expel itself", lambda: club["ann"].expel("ann")),
            (ValueError, "No member or invitation", lambda: club["ann"].expel("bo")),
            (ValueError, "printable", lambda: club["ann"].invite(name="a\nb")),
            (ValueError, "printable", lambda: club["ann"].invite(name="x" * 65)),
            (ValueError, "contains U+00A0", lambda: club["ann"].invite(name="a\xa0b")),
            (ValueError, "needs a name", lambda: club["ann"].invite(multi_use=True)),
            (ValueError, "name=NAME", lambda: club["ann"].invite("carl")),
            (TypeError, "string", lambda: club["ann"].expel(None)),
        ]:
            self.assertIn(text, str(self.assertRaises(error, call)))
        self.assertEqual(club["ann"].members(), before)
