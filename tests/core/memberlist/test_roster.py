"""Whom a roster admits, by its lists, by redemptions and by proofs."""

import attrs
from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from tests.core.memberlist.founder import Founder, key_of, redemption
from tests.core.puppet import OWN
from twisted_p2p.core.memberlist.admission_rules import Denial
from twisted_p2p.core.wire import Credentials
from twisted_p2p.sim.fake_signatures import CheapSigner

BOB, EVE, TOM, SINGLE, FLEET = map(key_of, ("bob", "eve", "tom", "single", "fleet"))


class RosterCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.founder = Founder()
        self.founder.add([OWN, EVE])
        self.founder.invite(SINGLE)
        self.roster = self.founder.roster_with(self.founder.invite(FLEET, is_multi_use=True))

    def denial(self, peer: str, invitation: str) -> Denial | None:
        return self.roster.denial(peer, Credentials(redemption=redemption(invitation, peer)))


class RedemptionTests(RosterCase):
    def test_single_use_invitation_admits_only_its_first_peer(self) -> None:
        self.assertEqual([self.roster.add_redemption(redemption(SINGLE, peer)) for peer in (BOB, TOM)], [True, False])
        self.assertEqual([self.denial(peer, SINGLE) for peer in (BOB, TOM)], [None, Denial.INVITATION_USED])

    def test_redemption_is_bound_to_its_peer_and_network(self) -> None:
        genuine = redemption(FLEET, BOB)
        for forged in (genuine, replace(genuine, peer=TOM), redemption(FLEET, TOM, "other")):
            self.assertIsNotNone(self.roster.denial(TOM, Credentials(redemption=forged)))

    def test_expelled_peer_is_admitted_only_by_a_later_invitation(self) -> None:
        self.founder.remove(EVE)
        self.roster.add_list(self.founder.invite(key_of("later")))
        self.assertEqual(
            [self.denial(EVE, key) for key in (SINGLE, FLEET, key_of("later"))], [*[Denial.EXPELLED] * 2, None]
        )

    def test_redemption_for_the_key_of_an_invitation_cannot_replace_that_invitation(self) -> None:
        self.assertFalse(self.roster.add_redemption(redemption(FLEET, SINGLE)))

    def test_revocation_removes_pending_peers(self) -> None:
        self.roster.add_redemption(redemption(FLEET, BOB))
        self.roster.add_list(self.founder.remove(FLEET))
        self.assertEqual((self.roster.pending, self.denial(BOB, FLEET)), ({}, Denial.INVITATION_REVOKED))

    def test_members_of_a_revoked_invitation_stay_out_when_its_entry_is_dropped(self) -> None:
        self.founder.redeem(FLEET, BOB)
        self.founder.remove(FLEET)
        self.roster.add_list(self.founder.raise_floor())
        self.assertEqual((self.roster.entry(FLEET), self.denial(BOB, FLEET)), (None, Denial.INVITATION_UNKNOWN))

    def test_digest_depends_neither_on_the_order_nor_on_which_rival_came_first(self) -> None:
        other, empty = self.founder.roster_with(self.founder.newest), self.roster.pending_digest
        for roster, uses in (
            (self.roster, [(SINGLE, BOB), (FLEET, TOM)]),
            (other, [(FLEET, TOM), (SINGLE, key_of(1))]),
        ):
            for use in uses:
                roster.add_redemption(redemption(*use))
        self.assertEqual(self.roster.pending_digest, other.pending_digest)
        self.assertNotEqual(other.pending_digest, empty)


class ProofTests(RosterCase):
    def test_proof_from_a_newer_list_admits_its_peer_only(self) -> None:
        shown = Credentials(self.founder.redeem(FLEET, BOB).prove(BOB))
        self.assertEqual([self.roster.denial(peer, shown) for peer in (TOM, BOB)], [Denial.NOT_A_MEMBER, None])

    def test_proof_from_a_conflicting_list_with_a_lower_version_admits_its_peer(self) -> None:
        """A founder that was restored from a backup may sign more versions than the network has."""
        restored = self.founder.copy()
        shown = Credentials(self.founder.redeem(FLEET, BOB).prove(BOB))
        for number in range(3):
            restored.invite(key_of(number))
        self.assertIsNone(restored.roster.denial(BOB, shown))

    def test_forged_proofs_admit_no_peer(self) -> None:
        impostor, elsewhere = Founder(CheapSigner(key_of("impostor"))), Founder(network="other")
        for each in (impostor, elsewhere):
            for _ in range(5):
                each.add([TOM])
        genuine, foreign = self.founder.redeem(FLEET, BOB).prove(BOB), impostor.newest.prove(TOM)
        for proof in (
            foreign,
            elsewhere.newest.prove(TOM),
            replace(foreign, head=replace(foreign.head, founder=self.founder.key.peer)),
            replace(genuine, entry=replace(genuine.entry, key=TOM)),
        ):
            self.assertEqual(self.roster.denial(TOM, Credentials(proof)), Denial.NOT_A_MEMBER)

    def test_expelled_peer_is_not_admitted_by_a_proof_from_any_list_that_lacks_its_expulsion(self) -> None:
        fork = self.founder.copy()
        lists = [self.founder.newest, *(fork.invite(key_of(number)) for number in range(6))]
        self.roster.add_list(self.founder.remove(EVE))
        self.assertEqual({self.roster.denial(EVE, Credentials(each.prove(EVE))) for each in lists}, {Denial.EXPELLED})
        self.roster.add_list(self.founder.raise_floor())
        denials = {self.roster.denial(EVE, Credentials(each.prove(EVE))) for each in lists}
        self.assertEqual(denials, {Denial.NOT_A_MEMBER})

    def test_newcomer_accepts_no_proof_that_is_older_than_its_invitation(self) -> None:
        old, new = self.founder.newest, self.founder.remove(EVE)
        newcomer = self.founder.roster_with(peer=TOM, min_version=new.head.version)
        self.assertEqual(newcomer.denial(EVE, Credentials(old.prove(EVE))), Denial.UNPROVEN)
        self.assertIsNone(newcomer.denial(OWN, Credentials(new.prove(OWN))))

    def test_each_kind_of_removal_can_be_proven_to_a_peer_with_an_old_list(self) -> None:
        old = self.founder.redeem(FLEET, BOB)
        self.founder.redeem(SINGLE, key_of("rival"))
        self.founder.remove(EVE, FLEET)
        for peer, own in ((EVE, None), (BOB, None), (TOM, redemption(SINGLE, TOM))):
            removed = self.founder.roster_with(old, peer=peer)
            removed.enrol(attrs.evolve(removed.enrolment, redemption=own))
            proof = self.founder.roster.prove_removal(peer, removed.credentials())
            self.assertEqual((removed.is_removal_proven(None), removed.is_removal_proven(proof)), (False, True))
