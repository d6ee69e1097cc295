"""The tests of `test_restores.py` that take too long for the unit suite."""

import attrs
import msgspec

from tests.nodes.members.club import Club
from tests.nodes.members.test_restores import LostListCase, OutdatedListCase, RecognisedCopyCase
from twisted_p2p import Kind
from twisted_p2p.core.invitation import read_invitation


class OutdatedListTests(OutdatedListCase):
    def test_member_that_the_expelled_peer_reaches_first_forwards_nothing_to_it(self):
        self.begin()
        self.restore("bob", self.backup)
        self.assert_heals_without_leak("bob")
        self.assertEqual(self.club.peers["bob"].core.turn.counts["member_lists_missed"], 0)

    def test_member_that_has_missed_more_than_a_page_forwards_nothing_while_it_downloads(self):
        self.begin()
        self.add_more_than_a_page()
        self.restore("bob", self.backup)
        self.assert_heals_without_leak("bob")

    def test_restored_founder_that_has_signed_a_conflicting_list_forwards_nothing(self):
        club = self.begin()
        self.restore("ann", self.backup)
        club.invite("dora")
        self.assertEqual(club.peers["ann"].roster.version, club.peers["bob"].roster.version)
        self.assert_heals_without_leak("ann")

    def test_member_that_cannot_download_a_missed_list_stays_closed_also_after_a_restart(self):
        club = self.miss_a_withheld_list()
        club["bob"].broadcast("secret")
        club.run(150)
        self.assertIn("missed a newer member list", self.warning("bob")["text"])
        club.kill("bob")
        club.restart("bob")
        self.meet_only_eve(60)
        club.peers["ann"].mask = None
        club.restart("ann", "carl")
        self.assert_heals_without_leak("bob")


class WithheldListTests(OutdatedListCase):
    """The founder has stopped, and only Eve has seen the head of its last list. She shows it, but has no list."""

    def block(self, *members):
        self.club = club = Club()
        club.add(*members, "eve")
        club.kill(*members, "eve")
        club["ann"].expel("eve")
        club.kill("ann")
        club.restart(*members)
        roster = club.peers["eve"].roster
        own = roster.credentials()
        proof = msgspec.structs.replace(own.proof, head=club.peers["ann"].roster.heads[0])
        self.patch(type(roster), "credentials", self.showing(roster, msgspec.structs.replace(own, proof=proof)))
        club.restart("eve")
        club.run(30)
        self.assertTrue(club.peers["bob"].roster.is_outdated)
        return club

    def showing(self, roster, shown):
        original = type(roster).credentials
        return lambda each: shown if each is roster else original(each)

    def test_majority_that_cannot_supply_the_list_ends_the_wait(self):
        for members in (["bob", "carl"], ["bob", "carl", "dora", "finn"]):
            club = self.block(*members)
            self.assertEqual(club.receivers("bob", 60), set())
            club.run(120)
            self.assertEqual(club.receivers("bob", 30) - {"eve"}, {*members[1:]})
            club.restart("ann")
            club.run(60)
            self.assert_shut_out(club, "eve")

    def test_minority_does_not_end_the_wait(self):
        club = self.block("bob", "carl", "dora", "finn")
        club.kill("dora", "finn")
        self.assertEqual(club.receivers("bob", 200), set())


class RecognisedCopyTests(RecognisedCopyCase):
    """The restored member knows that its data directory is a copy."""

    def test_expelled_peer_that_connects_first_reads_neither_stored_nor_new_messages(self):
        club = self.begin()
        club["carl"].broadcast("secret")
        club.run()
        club.partition("bob eve", "ann carl")
        self.start_copy("bob", self.backup)
        self.meet_only_eve(150)
        self.assert_heals_without_leak("bob")

    def test_check_survives_a_restart_and_a_long_time_offline(self):
        club = self.begin()
        club.partition("bob", "ann carl eve")
        self.start_copy("bob", self.backup)
        club.run(1)
        club.kill("bob")
        club.restart("bob")
        club.run(600)
        club.network.heal()
        club.partition("bob eve", "ann carl")
        self.meet_only_eve(10)
        self.assert_heals_without_leak("bob")

    def begin_with_discovered_members(self):
        self.club = club = Club()
        club.discover("cat")
        club.discover("dan")
        club.run()
        club.invite("bob")
        return club

    def test_members_that_joined_by_discovery_neither_enlarge_nor_make_the_quorum(self):
        club = self.begin_with_discovered_members()
        club.start("bob", club.lines["bob"])
        club.run()
        club.kill("bob")
        self.start_copy("ann")
        self.assertEqual(club.receivers("ann", 15), set())
        club.kill("dan")
        club.restart("bob")
        self.assertEqual(club.receivers("ann", 20), {"bob", "cat"})

    def test_majority_of_all_members_suffices_if_none_enforces_the_list(self):
        club = self.begin_with_discovered_members()
        club.kill("dan")
        self.start_copy("ann")
        self.assertEqual(club.receivers("ann", 15), set())
        club.restart("dan")
        self.assertEqual(club.receivers("ann", 20), {"cat", "dan"})

    def test_further_member_completes_the_quorum(self):
        self.restore_bob_without_a_quorum().restart("dora")
        self.assert_heals_without_leak("bob")

    def test_accepted_list_is_first_replaced_by_a_newer_one_that_a_member_has_shown(self):
        club = self.restore_bob_without_a_quorum()
        self.assertTrue(club["bob"].accept_member_list())
        self.assert_heals_without_leak("bob")

    def test_several_expelled_peers_or_an_expelled_fleet_are_no_quorum(self):
        for is_fleet, expelled in ((False, ["eve", "e2", "e3"]), (True, ["eve", *(f"e{each}" for each in range(5))])):
            self.club = club = Club()
            club.add("bob", "carl", "dora")
            for name in expelled:
                club.start(name, club.invite("fleet" if is_fleet else name, multi_use=is_fleet))
                club.run(3)
            backup = club.peers["bob"].roster.lists
            for name in ["fleet"] if is_fleet else expelled:
                club["ann"].expel(name)
            club.run()
            club.kill("ann", "carl", "dora")
            self.start_copy("bob", backup)
            self.meet_only_eve(20)

    def test_backup_that_predates_the_list_does_not_take_it_from_an_expelled_peer(self):
        club = self.begin()
        club.partition("bob eve", "ann carl")
        roster = club.peers["bob"].roster
        roster.enrolment = attrs.evolve(roster.enrolment, min_version=0, redemption=None)
        self.start_copy("bob", ())
        self.meet_only_eve(60)
        self.assert_heals_without_leak("bob")

    def test_moved_site_finds_its_new_addresses_through_one_seed(self):
        for others in (["bob"], ["bob", "carl"], ["bob", "carl", "dora", "finn", "gus"]):
            self.club = club = Club()
            club.add(*others)
            club.kill("ann", *others)
            for number, peer in enumerate(club.peers.values()):
                peer.address = peer.address[0], 7_000 + number
            for name in club.peers:
                self.start_copy(name)
            for name in ("ann", *others[1:]):
                club[name].join_network(*club.peers["bob"].address)
            self.assertEqual(club.receivers("ann", 25), {*others})


class LostListTests(LostListCase):
    def test_member_that_has_forgotten_the_founder_is_refused_until_it_uses_a_plain_invitation(self):
        for name in ("ann", "bob"):
            club = self.begin()
            self.lose_everything(name)
            self.assertEqual(club.receivers("carl"), {"ann", "bob"} - {name})
            self.assertFalse(club.peers["carl"].core.membership.is_alive(club.peers[name].peer))
            self.assertEqual(club.changes(name, Kind.EXPELLED), [])
            club.peers[name].adopt(read_invitation(club["carl"].invite()))
            club.run(60)
            self.assertEqual(club.receivers("carl"), {"ann", "bob"})
