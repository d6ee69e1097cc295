"""Members that return with an outdated member list, or with none, in a network with an expelled peer."""

from tests.nodes.members.club import Club, ClubCase
from twisted_p2p import Kind
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.core.memberlist.listeditor import ListEditor
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.core.overlay.memberlistgossip import OUTDATED_TIMEOUT
from twisted_p2p.core.wire import LIST_PAGE_MAX


class SlowDownloads:
    """Delays each requested page of a list by two seconds, so that messages overtake it."""

    def __init__(self, peer):
        self.peer, self.released = peer, set()

    def out(self, link, lines):
        return lines

    def into(self, link, lines):
        held = [line for line in lines if b"#MEMBER_PAGE" in line and b"pushed" not in line]
        held = [line for line in held if (link, line) not in self.released]
        for line in held:
            self.released.add((link, line))
            self.peer.world.callLater(2, self.peer.receive, link, [line])
        return [line for line in lines if line not in held]


class RestoreCase(ClubCase):
    """Ann has expelled Eve, who keeps running. `backup` holds the lists from before that."""

    def begin(self, seed=0):
        self.club = club = Club(seed)
        club.add("bob", "carl", "eve")
        self.backup = club.peers["bob"].roster.lists
        club["ann"].expel("eve")
        club.run()
        return club

    def restore(self, name, lists):
        """Restart a member with these lists, where it reaches only Eve. Another member broadcasts meanwhile."""
        club, peer = self.club, self.club.peers[name]
        club.kill(name)
        peer.roster = Roster(peer.peer, peer.verifier, peer.roster.enrolment, peer.roster.stored_key, lists)
        club.partition(f"{name} eve", " ".join(sorted({"ann", "bob", "carl"} - {name})))
        club["carl"].broadcast("secret")
        club.restart(name)
        club["eve"].join_network(*peer.address).addErrback(lambda failure: None)
        club.run(20)
        self.assertEqual(club.linked("eve"), {name})

    def assert_heals_without_leak(self, name):
        club = self.club
        club.peers[name].mask = SlowDownloads(club.peers[name])
        club.network.heal()
        for _ in range(400):
            club["carl"].broadcast("secret")
            club.run(0.1)
        self.assertEqual([each for each in club.peers["eve"].received if b"secret" in bytes(each.messages)], [])
        self.assertEqual(club.linked("eve"), set())
        self.assertIn(name, club.receivers("carl", 30))

    def add_more_than_a_page(self):
        ann = self.club.peers["ann"]
        editor = ListEditor(ann.roster, ann.roster.founder_key, lambda peer: True)
        editor.add_members({f"{number:064x}": f"absent {number}" for number in range(LIST_PAGE_MAX + 1)})
        ann.publish_member_list(editor.sign())
        self.club.run()


class OutdatedListTests(RestoreCase):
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

    def test_member_that_withholds_a_missed_list_isolates_a_peer_only_for_a_while(self):
        class Withholding:
            def out(self, link, lines):
                return [line for line in lines if b"#MEMBER_PAGE" not in line]

            def into(self, link, lines):
                return lines

        club = self.begin()
        club.kill("bob", "carl")
        club.peers["ann"].mask = Withholding()
        club.invite("dora")
        club.restart("bob", "carl")
        club.run(20)
        self.assertNotIn("carl", club.linked("bob"))
        club.kill("ann")
        club.run(OUTDATED_TIMEOUT + 120)
        self.assertIn("carl", club.receivers("bob", 30))


class LostListTests(RestoreCase):
    def lose_everything(self, name):
        club, peer = self.club, self.club.peers[name]
        club.kill(name)
        peer.roster = Roster(peer.peer, peer.verifier)
        club.restart(name)
        club.run(30)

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

    def test_founder_records_which_initial_members_enforce_the_list(self):
        self.club = club = Club()
        club.start("bob", club["ann"].invite())
        club.start("tom")
        club.run()
        club.add("carl")
        club.run(60)
        entry = club.peers["carl"].roster.entry
        self.assertEqual(
            [bool(entry(club.peers[name].peer).via) for name in ("ann", "bob", "tom")], [True, True, False]
        )
        self.lose_everything("bob")
        self.assertEqual(club.linked("bob") - {"tom"}, set())
        self.assertIn("tom", club.receivers("carl"))
