"""Members that have joined without an invitation: when they enforce the list, and what `expel` does if they do not."""

from twisted.internet.defer import Deferred

from tests.nodes.members.club import Club, ClubCase
from twisted_p2p import MembershipError
from twisted_p2p.core.overlay.founder_adoption import MAX_INTRODUCERS
from twisted_p2p.nodes.members import ENFORCEMENT_WAIT, MemberAdministration


class AdoptionTests(ClubCase):
    def setUp(self) -> None:
        self.club = Club()

    def enforcing(self) -> set[str]:
        return {name for name, peer in self.club.peers.items() if peer.roster.lists}

    def test_members_by_address_enforce_a_later_list_also_through_each_other(self) -> None:
        club = self.club
        club.start("bob")
        club.run()
        club.start("carl", through="bob")
        club.run()
        club.add("eve")
        self.assertEqual(club["ann"].expel("eve").not_enforcing, ())
        club.run(1)
        self.assert_shut_out(club, "eve")
        self.assertEqual(club.receivers("ann"), {"bob", "carl"})

    def test_members_whose_introducer_is_not_a_neighbour_enforce_the_list_at_once(self) -> None:
        club = self.club
        for number in range(14):
            club.start(f"peer{number}")
        club.run(20)
        self.assertLess(len(club.peers["ann"].core.overlay.active), 14)
        club.invite("spare")
        club.run(2)
        self.assertEqual(self.enforcing(), {*club.peers})

    def test_expel_directly_after_the_first_invitation_advises_to_try_again(self) -> None:
        club = self.club
        club.start("bob")
        club.start("eve")
        club.run()
        club.invite("spare")
        self.assertIn("try again", str(self.assertRaises(MembershipError, club["ann"].expel, "eve")))
        club.run(2)
        self.assertEqual([each.name for each in club["ann"].expel("eve").peers], ["eve"])

    def test_waiting_expel_succeeds_after_the_first_invitation(self) -> None:
        def expel(name):
            attempts = MemberAdministration(club["ann"].shell).retry_until_enforced(lambda: club["ann"].expel(name))
            result = Deferred.fromCoroutine(attempts)
            club.run(ENFORCEMENT_WAIT + 0.2)
            return result

        club = self.club
        club.start("bob")
        club.start("eve")
        club.run()
        club.invite("spare")
        self.assertEqual([each.name for each in self.successResultOf(expel("eve")).peers], ["eve"])
        self.failureResultOf(expel("unknown"), MembershipError)

    def test_waiting_expel_gives_up_on_a_member_that_never_enforces_the_list(self) -> None:
        club = self.club
        club.discover("bob")
        club.run()
        club.invite("spare")
        attempts = MemberAdministration(club["ann"].shell).retry_until_enforced(lambda: club["ann"].expel("spare"))
        result = Deferred.fromCoroutine(attempts)
        club.run(ENFORCEMENT_WAIT + 0.2)
        self.failureResultOf(result, MembershipError)

    def test_member_by_discovery_adopts_no_founder(self) -> None:
        club = self.club
        club.discover("bob")
        club.add("carl")
        club.run(60)
        self.assertEqual(self.enforcing(), {"ann", "carl"})

    def test_member_adopts_no_founder_from_another_peer_than_its_introducer(self) -> None:
        club = self.club
        club.discover("bob")
        club.start("carl", through="bob")
        club.run()
        club.add("dora")
        club.run(60)
        self.assertIn("ann", club.linked("carl"))
        self.assertEqual(self.enforcing(), {"ann", "dora"})

    def test_introducer_cannot_replace_an_adopted_founder(self) -> None:
        club, other = self.club, Club(seed=1)
        core = club.start("bob").shell.core
        club.run()
        for each in club, other:
            each.invite("spare")
        club.run()
        core.founder_adoption.on_head(club["ann"].peer, other.peers["ann"].roster.heads[0])
        self.assertNotEqual(other.peers["ann"].roster.heads, core.roster.heads)
        self.assertEqual(core.roster.heads, club.peers["ann"].roster.heads)

    def test_absent_member_that_was_cut_off_returns_by_itself(self) -> None:
        club = self.club
        club.start("bob")
        club.run()
        club.kill("bob")
        club.run(30)
        club.add("eve")
        self.assertIn("bob (offline)", str(self.assertRaises(MembershipError, club["ann"].expel, "eve")))
        club["ann"].expel("eve", not_enforcing="cut-off")
        club.restart("bob")
        club.run(60)
        self.assertEqual(club.receivers("ann"), {"bob"})
        self.assert_shut_out(club, "eve")

    def test_only_the_newest_introducers_are_stored(self) -> None:
        bob = self.club.start("bob")
        self.club.run()
        core = bob.shell.core
        for number in range(MAX_INTRODUCERS):
            core.founder_adoption._add_introducer(f"{number:064x}")
        core.log.commit()
        stored = {name for name in core.log.load().values if name.startswith("introducer ")}
        self.assertEqual(stored, {f"introducer {number:064x}" for number in range(MAX_INTRODUCERS)})


class NotEnforcingTests(ClubCase):
    """Bob and Carl have joined by discovery."""

    def setUp(self) -> None:
        self.club = Club()
        self.club.discover("bob")
        self.club.discover("carl")
        self.club.add("dora", "eve")

    def test_expel_names_them_and_changes_nothing(self) -> None:
        ann = self.club["ann"]
        before = ann.members()
        error = str(self.assertRaises(MembershipError, ann.expel, "eve"))
        self.assertRegex(error, "list: bob and carl. Add --not-enforcing cut-off .* --not-enforcing keep")
        self.club.run()
        self.assertEqual(ann.members(), before)

    def test_member_that_is_expelled_itself_is_not_named(self) -> None:
        self.assertIn("list: carl.", str(self.assertRaises(MembershipError, self.club["ann"].expel, "bob")))

    def test_keep_leaves_the_gap_and_reports_it(self) -> None:
        result = self.club["ann"].expel("eve", not_enforcing="keep")
        self.assertEqual(([each.name for each in result.not_enforcing], result.cut_off), (["bob", "carl"], ()))
        self.club.run(30)
        self.assertEqual(self.club.receivers("ann"), {"bob", "carl", "dora", "eve"})

    def test_cut_off_closes_the_gap_and_a_plain_invitation_brings_a_member_back(self) -> None:
        club, ann = self.club, self.club["ann"]
        result = ann.expel("eve", not_enforcing="cut-off")
        self.assertEqual(([each.name for each in result.cut_off], result.not_enforcing), (["bob", "carl"], ()))
        club.run(1)
        self.assertEqual({each.name for each in ann.members() if each.is_online}, {"ann", "dora"})
        self.assertEqual(club.receivers("ann", 30), {"dora"})
        club["bob"].join_network(ann.invite())
        club.run(30)
        self.assertEqual(club.receivers("ann"), {"bob", "dora"})
        self.assertEqual(ann.expel("dora").cut_off, ())

    def test_unknown_choice_is_refused(self) -> None:
        self.assertRaises(ValueError, self.club["ann"].expel, "eve", not_enforcing=True)
