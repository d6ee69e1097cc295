"""Members that return with an outdated member list, or with none, in a network with an expelled peer."""

from tests.nodes.members.club import Club, ClubCase
from twisted_p2p.core.interfaces import COPIED_KEY
from twisted_p2p.core.memberlist.list_editor import ListEditor
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.core.wire import LIST_PAGE_MAX, attestation_bytes
from twisted_p2p.errors import JoinError, MembershipError
from twisted_p2p.web.monitor.overview import NodeOverview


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

    def start_copy(self, name, lists=None):
        club, peer = self.club, self.club.peers[name]
        club.kill(name)
        disk, old = peer.snapshot(), peer.roster
        disk.log.saved.values[COPIED_KEY] = 1
        peer.restore(disk)
        peer.roster = Roster(
            peer.peer, peer.verifier, old.enrolment, old.stored_key, old.lists if lists is None else lists
        )
        club.restart(name)

    def meet_only_eve(self, seconds):
        club = self.club
        club["bob"].broadcast("secret")
        club["eve"].join_network(*club.peers["bob"].address).addErrback(lambda failure: None)
        club.run(seconds)
        self.assertEqual(club.linked("bob"), set())

    def warning(self, name):
        """Return the only warning of a peer that is not ready."""
        findings = NodeOverview(self.club[name], self.club.world.seconds, None).findings
        self.assertFalse(findings.is_serving)
        [warning] = findings.warnings()
        self.assertEqual(warning["code"], "list-unconfirmed")
        return warning

    def add_more_than_a_page(self):
        ann = self.club.peers["ann"]
        editor = ListEditor(ann.roster, ann.roster.founder_key, lambda peer: True)
        editor.add_members({f"{number:064x}": f"absent {number}" for number in range(LIST_PAGE_MAX + 1)})
        ann.publish_member_list(editor.sign())
        self.club.run()


class OutdatedListCase(RestoreCase):
    """The fixture of `OutdatedListTests`, which the long tests share."""

    def miss_a_withheld_list(self):
        class Withholding:
            def out(self, link, lines):
                return [line for line in lines if b"#MEMBER_PAGE" not in line]

            def into(self, link, lines):
                return lines

        club = self.begin()
        self.restore("bob", self.backup)
        club.kill("carl")
        club.peers["ann"].mask = Withholding()
        club.network.heal()
        club.run(60)
        club.kill("ann")
        return club


class OutdatedListTests(OutdatedListCase):
    def test_operator_ends_the_wait_for_a_withheld_list(self):
        club = self.miss_a_withheld_list()
        self.assertTrue(club["bob"].accept_member_list())
        self.assertEqual(club.receivers("bob", 30), {"eve"})


class RecognisedCopyCase(RestoreCase):
    """The fixture of `RecognisedCopyTests`, which the long tests share."""

    def restore_bob_without_a_quorum(self):
        """Only Eve and Carl, who has the current list, are running."""
        self.club = club = Club()
        club.add("bob", "carl", "dora", "eve")
        backup = club.peers["bob"].roster.lists
        club["ann"].expel("eve")
        club.run()
        club.kill("ann", "dora")
        self.start_copy("bob", backup)
        self.meet_only_eve(30)
        return club


class RecognisedCopyTests(RecognisedCopyCase):
    """The restored member knows that its data directory is a copy."""

    def test_status_and_join_error_name_the_remedies(self):
        club = self.restore_bob_without_a_quorum()
        self.assertIn("Start the founder or at least 1 more member ", self.warning("bob")["do"])
        self.assertIn("It has no confirmation from ann and dora.", self.warning("bob")["do"])
        joining = club["bob"].join_network(*club.peers["carl"].address, timeout=5)
        club.run(6)
        self.assertIn("p2p members --accept", self.failureResultOf(joining, JoinError).getErrorMessage())

    def test_founder_alone_is_enough(self):
        club = self.begin()
        club.kill("carl", "eve")
        self.start_copy("bob", self.backup)
        self.assertEqual(club.receivers("bob", 5), {"ann"})
        self.assertNotIn("eve", club.member_names("bob"))

    def test_attestation_by_another_key_is_not_enough(self):
        class Forging:
            def out(self, link, lines):
                return [line.replace(b'"credentials":{', b'"credentials":{"attestation":"%s",' % sig) for line in lines]

            def into(self, link, lines):
                return lines

        club = self.begin()
        eve = club.peers["eve"]
        sig = eve.signer.sign(attestation_bytes(eve.core.network, eve.peer, eve.roster.heads[0])).encode()
        eve.mask = Forging()
        club.partition("bob eve", "ann carl")
        self.start_copy("bob", self.backup)
        self.meet_only_eve(20)
        self.assertIn("at least 1 more member", self.warning("bob")["do"])

    def test_acceptance_survives_a_restart_but_not_another_restore(self):
        club = self.begin()
        club.kill("ann")
        self.assertFalse(club["bob"].accept_member_list())
        self.start_copy("bob")
        self.assertEqual(club.receivers("bob", 30), set())
        self.assertTrue(club["bob"].accept_member_list())
        self.assertEqual(club.receivers("bob", 5), {"carl"})
        club.kill("bob")
        club.restart("bob")
        self.assertEqual(club.receivers("bob", 5), {"carl"})
        self.start_copy("bob")
        self.assertEqual(club.receivers("bob", 30), set())

    def test_restored_founder_neither_confirms_nor_changes_the_list_until_its_operator_accepts_it(self):
        club = self.begin()
        club.kill("carl")
        for name in ("ann", "bob"):
            self.start_copy(name)
        self.assertEqual(club.receivers("bob", 60), set())
        self.assertRaises(MembershipError, club.invite, "dora")
        self.assertRaises(MembershipError, club["ann"].expel, "bob")
        club["ann"].accept_member_list()
        self.assertEqual(club.receivers("bob", 20), {"ann"})

    def test_restored_founder_lists_stored_redemptions_after_the_check(self):
        club = self.begin()
        line = club.invite("dora")
        club.run()
        club.kill("ann")
        club.start("dora", line, through="bob")
        club.run()
        club.partition("ann", "bob carl dora eve")
        self.start_copy("ann")
        roster, dora = club.peers["ann"].roster, club.peers["dora"]
        self.assertTrue(roster.add_redemption(dora.roster.enrolment.redemption))
        club.run()
        self.assertIsNone(roster.entry(dora.peer))
        club.network.heal()
        club.run(20)
        self.assertEqual(roster.entry(dora.peer).name, "dora")

    def test_backup_without_the_log_is_checked(self):
        club = self.begin()
        club.partition("bob eve", "ann carl")
        bob = club.peers["bob"]
        club.kill("bob")
        disk = bob.snapshot()
        disk.log.saved.values.clear()
        bob.restore(disk)
        bob.roster = Roster(bob.peer, bob.verifier, bob.roster.enrolment, None, self.backup)
        club.restart("bob")
        self.meet_only_eve(30)

    def test_moved_member_reconnects_at_once_and_checks_only_once(self):
        club = self.begin()
        self.start_copy("bob")
        self.assertIn("carl", club.receivers("bob", 3))
        club.kill("ann", "bob")
        club.restart("bob")
        self.assertIn("carl", club.receivers("bob", 3))

    def test_network_without_a_list_is_not_checked(self):
        self.club = club = Club()
        for name in ("bob", "carl", "dora"):
            club.start(name, club["ann"].invite())
        club.run()
        club.kill("ann", "dora")
        self.start_copy("bob")
        self.assertFalse(club["bob"].accept_member_list())
        self.assertEqual(club.receivers("bob", 5), {"carl"})


class LostListCase(RestoreCase):
    """The fixture of `LostListTests`, which the long tests share."""

    def lose_everything(self, name):
        club, peer = self.club, self.club.peers[name]
        club.kill(name)
        peer.roster = Roster(peer.peer, peer.verifier)
        club.restart(name)
        club.run(30)


class LostListTests(LostListCase):
    def test_founder_records_which_initial_members_enforce_the_list(self):
        self.club = club = Club()
        club.start("bob", club["ann"].invite())
        club.discover("tom")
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
