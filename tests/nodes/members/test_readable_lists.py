"""The founder signs only member lists, and creates only invitations, that their readers accept."""

import attrs

from tests import withheld
from tests.nodes.members.club import Club, ClubCase
from twisted_p2p import MembershipError
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.core.memberlist import list_editor
from twisted_p2p.core.wire import MEMBER_NAME_MAX
from twisted_p2p.nodes import members

NICK = "x" * 54 + "\u095b"
"""NFC turns the Devanagari letter ZA into two characters."""


class NicknameTests(ClubCase):
    def create_list(self, **nicks: str) -> Club:
        club = Club()
        line = club["ann"].invite()
        for name, nick in nicks.items():
            club.start(name, line).set_about({"nick": nick})
        club.run()
        club.add("eve")
        return club

    def test_ambiguous_nicknames_that_nfc_lengthens_give_a_valid_list(self) -> None:
        club = self.create_list(bob=NICK, cat=NICK)
        self.assertEqual([node.bans for node in club.nodes.values()], [[]] * 4)
        self.assertEqual([len(name) for name in club.member_names("bob")], [3, 3, MEMBER_NAME_MAX, MEMBER_NAME_MAX])

    def test_unique_nickname_that_nfc_lengthens_stays_the_name_of_its_member(self) -> None:
        club = self.create_list(bob=NICK)
        self.assertEqual([member.peer for member in club["ann"].expel(NICK).peers], [club["bob"].id])


class RefusalTests(ClubCase):
    def setUp(self) -> None:
        self.club = Club()
        self.ann = self.club.peers["ann"]

    def advertise(self, *hosts: str) -> None:
        create, addresses = self.ann.invitation, [(host, 5050) for host in hosts]
        self.patch(self.ann, "invitation", lambda *args: attrs.evolve(create(*args), addresses=addresses))

    def test_invalid_list_fails_the_call_and_changes_nothing(self) -> None:
        self.club.start("bob", self.club["ann"].invite()).set_about({"nick": "ann"})
        self.club.run()
        patch = self.patch(members, "_with_id", lambda nick, peer: nick + peer)
        self.assertRaisesRegex(MembershipError, "would reject .* length <= 64", self.club.invite, "eve")
        self.assertEqual(self.ann.roster.lists, ())
        patch.restore()
        self.club.add("eve")
        self.assertEqual(len(self.club.member_names("bob")), 3)

    def test_invalid_list_that_no_call_has_requested_is_withheld(self) -> None:
        line = self.club.invite("bob")
        self.patch(list_editor, "MEMBER", "Not a kind")
        self.club.start("bob", line)
        self.club.run()
        self.assertTrue(withheld.take())
        self.assertEqual((self.ann.roster.version, self.club["bob"].bans), (1, []))
        self.assertIn("bob", self.club.receivers("ann"))

    def test_invitation_omits_addresses_that_its_reader_would_reject(self) -> None:
        self.advertise("a..b", "10.0.0.1", "999.1.1.1", ".".join(["h" * 63] * 4)[:253])
        for line in self.club["ann"].invite(), self.club.invite("bob"):
            self.assertEqual(read_invitation(line).addresses, [("10.0.0.1", 5050)])

    def test_unreadable_invitation_fails_the_call_before_the_list_changes(self) -> None:
        self.club.invite("fleet", multi_use=True)
        self.advertise("a..b")
        for options in {}, {"name": "bob"}, {"name": "fleet", "multi_use": True}:
            self.assertRaisesRegex(MembershipError, "Cannot create an invitation", self.club["ann"].invite, **options)
        self.assertEqual(self.ann.roster.version, 1)


class FirstListTests(ClubCase):
    def test_members_keep_their_links_to_the_founder(self) -> None:
        for seed in range(3):  # In some, the list reaches a member through another member first.
            club = Club(seed)
            line = club["ann"].invite()
            for name in "bob", "cat", "dan", "fay":
                club.start(name, line)
            club.run(3)
            links = [*club.peers["ann"].core.overlay.active.values()]
            club.invite("eve")
            club.run(1)
            self.assertEqual([link.end for link in links], [None] * 4)
            self.assertEqual([peer.refused for peer in club.peers.values()], [[]] * 5)
            self.assertEqual(len(club.member_names("cat")), 5)
