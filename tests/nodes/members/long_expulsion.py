"""The tests of `test_expulsion.py` that take too long for the unit suite."""

from tests.nodes.members.club import Club, ClubCase
from tests.nodes.members.test_expulsion import ExpulsionCase, TwoFounderKeysCase
from twisted_p2p import Kind, P2PError


class TwoFounderKeysTests(TwoFounderKeysCase):
    def test_conflicting_lists_both_apply_while_no_holder_of_the_key_is_running(self) -> None:
        club = self.club
        club.partition("ann carl eve", "bob dora mallory")
        club["ann"].expel("mallory")
        for name in ("x", "y", "z"):
            club.invite(name, by="bob")
        club["bob"].expel("eve")
        club.run(30)
        club.kill("ann", "bob")
        club.network.heal()
        club.run(90)
        for name in ("carl", "dora"):
            self.assertEqual(club.member_names(name), ["ann", "bob", "carl", "dora"])
            self.assertEqual(len(club.peers[name].roster.lists), 2)
        self.assertEqual(club.receivers("carl"), {"dora"})

        club.restart("ann", "bob")
        club.run(60)
        heads = {tuple(club.peers[name].roster.heads) for name in ("ann", "bob", "carl", "dora")}
        self.assertEqual([len(each) for each in heads], [1])
        self.assertEqual([each.name for each in club["dora"].members()], ["ann", "bob", "carl", "dora", "x", "y", "z"])

    def test_copy_that_lists_a_peer_late_does_not_undo_its_expulsion(self) -> None:
        club = self.club
        club.kill("bob")
        line = club.invite("trudy")
        club.run(1)
        club.partition("ann", "bob carl dora eve mallory")
        club.start("trudy", line)
        club.run(3)
        club["ann"].expel("trudy")
        club.restart("bob")
        club.run(30)
        for name in ("x", "y", "z"):
            club.invite(name, by="bob")
        club["trudy"].join_network(*club["bob"].address)
        club.run(30)
        self.assertIn("trudy", club.member_names("bob"))
        club.network.heal()
        club.run(90)
        self.assert_shut_out(club, "trudy")


class ExpulsionTests(ExpulsionCase):
    def test_expelled_peer_loses_its_links_at_once_and_is_told_why_once(self) -> None:
        club = self.club
        result = club["ann"].expel("Eve")
        self.assertEqual(
            ([each.name for each in result.peers], result.not_enforcing, result.is_sent), (["eve"], (), True)
        )
        club.run(0.1)
        self.assertEqual(club.linked("eve"), set())
        self.assertEqual(len(club["bob"].nodes_in_network), 3)
        club.run(120)
        self.assert_shut_out(club, "eve")
        self.assertEqual([change.reason for change in club.changes("eve", Kind.EXPELLED)], ["expelled"])


class BehindNatTests(ClubCase):
    def test_expelled_peer_behind_nat_loses_relays_requests_and_direct_links(self) -> None:
        club = Club(behind_nat=1.0)
        club.add("bob", "carl", "eve")
        club.run(30)
        club["bob"].on_direct(lambda direct: "pong")
        self.assertEqual(club.network.result(club["eve"].ask(club["bob"].peer, "ping")), "pong")
        club["ann"].expel("eve")
        club.run(1)
        self.assertEqual(club.linked("eve"), set())
        self.assertRaises(P2PError, club.network.result, club["eve"].ask(club["bob"].peer, "ping"))
        club.kill("ann")
        club.run(180)
        self.assert_shut_out(club, "eve")
        self.assertEqual(club.receivers("bob"), {"carl"})
