"""Signed lists: proofs, differences, the floor, and the merging of conflicting lists."""

from collections.abc import Sequence
from itertools import combinations, permutations

from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from tests.core.memberlist.founder import Founder, key_of
from twisted_p2p.core.memberlist.entry_kinds import ACTIVE_KINDS, EXPELLED
from twisted_p2p.core.memberlist.signed_list import MemberList, is_included
from twisted_p2p.core.wire import LISTS_MAX, ListEntry

PEERS = ANN, BOB, EVE, TOM = [key_of(name) for name in ("ann", "bob", "eve", "tom")]
Step = tuple[str, int]
steps = st.tuples(st.sampled_from(["single", "multi", "redeem", "redeem", "remove", "remove"]), st.integers(0, 99))


def perform(founder: Founder, schedule: Sequence[Step]) -> list[MemberList]:
    """Make one change for each step, and return the founder's list before the first and after each."""
    history = [founder.newest]
    for action, number in schedule:
        active = [entry for entry in founder.newest if entry.kind in ACTIVE_KINDS]
        invitations = [entry.key for entry in active if entry.key not in PEERS]
        if action == "floor":
            founder.raise_floor()
        elif action == "redeem" and invitations:
            founder.redeem(invitations[number % len(invitations)], PEERS[number % len(PEERS)])
        elif action == "remove" and active:
            founder.remove(active[number % len(active)].key)
        else:
            founder.invite(key_of((founder.roster.version, number)), action == "multi")
        history.append(founder.newest)
    return history


class ListCase(SynchronousTestCase):
    def founder(self) -> Founder:
        founder = Founder()
        founder.add([ANN, BOB, EVE])
        return founder


class VerificationTests(ListCase):
    def test_proof_holds_for_its_entry_and_for_no_altered_entry(self) -> None:
        signed = Founder().add([*PEERS, *(f"00{number:062x}" for number in range(5))])
        for entry in signed:
            proof = signed.prove(entry.key)
            self.assertEqual((proof.entry, is_included(proof)), (entry, True))
            changes = {"key": key_of(0), "kind": EXPELLED, "serial": 2, "version": 2, "name": "x", "via": ANN}
            for field, value in changes.items():
                self.assertFalse(is_included(replace(proof, entry=replace(entry, **{field: value}))), field)

    def test_entries_that_do_not_match_the_head_are_rejected(self) -> None:
        signed = self.founder().remove(EVE)
        others, expelled = [entry for entry in signed if entry.key != EVE], signed.get(EVE)
        added = ListEntry(TOM, "member", 1, 1, "tom")
        for entries in (others, [*others, replace(expelled, kind="member")], [*signed, added]):
            self.assertIsNone(MemberList.assemble(signed.head, None, entries))
        self.assertEqual([*MemberList.assemble(signed.head, None, reversed([*signed]))], [*signed])

    def test_signature_covers_each_field_of_the_head_and_the_network(self) -> None:
        founder = self.founder()
        head, roster = founder.newest.head, founder.roster_with()
        self.assertTrue(roster.wants(head))
        for field, value in {"version": 2, "floor": 1, "size": 4, "root": "0" * 64}.items():
            self.assertFalse(roster.wants(replace(head, **{field: value})), field)
        self.assertFalse(roster.wants(Founder(network="other").add([ANN]).head))


class HistoryTests(ListCase):
    @given(st.lists(steps | st.just(("floor", 0)), max_size=6))
    @example([("remove", 0), ("floor", 0), ("single", 0), ("redeem", 3), ("remove", 1)])
    def test_difference_turns_any_ancestor_above_the_floor_into_the_list(self, schedule: list[Step]) -> None:
        *ancestors, newest = perform(self.founder(), schedule)
        for old in ancestors:
            self.assertEqual((newest.supersedes(old), old.supersedes(newest)), (True, False))
            if old.head.version >= newest.head.floor:
                self.assertEqual([*MemberList.assemble(newest.head, old, newest.changes(old.head.version))], [*newest])

    def test_pages_of_a_difference_continue_after_any_key(self) -> None:
        founder = self.founder()
        signed = founder.add(f"{number // 3:02x}{number:062x}" for number in range(9))
        changes = [*signed.changes(1)]
        self.assertEqual([entry.key[-1] for entry in changes], [*"012345678"])
        for index, entry in enumerate(changes):
            self.assertEqual([*signed.changes(1, entry.key)], changes[index + 1 :])

    def test_floor_drops_only_inactive_entries_and_an_old_list_cannot_restore_them(self) -> None:
        founder = self.founder()
        old = founder.newest
        founder.remove(EVE)
        self.assertCountEqual([entry.key for entry in founder.raise_floor()], [ANN, BOB])
        self.assertFalse(founder.roster.add_list(old))
        self.assertFalse(founder.roster.admits(EVE))


class ConflictTests(ListCase):
    def test_higher_version_does_not_supersede_a_list_with_an_expulsion_that_it_lacks(self) -> None:
        founder = self.founder()
        *_, longer = perform(founder.copy(), [("single", 0)] * 3)
        expelling = founder.remove(EVE)
        self.assertEqual((longer.supersedes(expelling), expelling.supersedes(longer)), (False, False))
        self.assertFalse(founder.roster_with(expelling, longer).admits(EVE))

    @given(st.lists(st.lists(steps, min_size=1, max_size=3), min_size=2, max_size=3))
    @example([[("remove", 0), ("multi", 0)], [("redeem", 3), ("remove", 1)]])
    def test_merger_does_not_depend_on_the_order_and_keeps_expulsions(self, schedules: list[list[Step]]) -> None:
        founder = self.founder()
        founder.invite(key_of("shared"))
        forks = [perform(founder.copy(), schedule)[-1] for schedule in schedules]
        copies = [founder.copy(*order) for order in permutations(forks)]
        for one, other in combinations(copies, 2):
            self.assertEqual(one.roster.entries(), other.roster.entries())
        before = [copies[0].roster.admits(peer) for peer in PEERS]
        self.assertEqual(len({copy.sign().head for copy in copies}), 1)
        merged = copies[0].roster
        self.assertEqual((len(merged.lists), [merged.admits(peer) for peer in PEERS]), (1, before))
        for expulsion in (entry for fork in forks for entry in fork if entry.kind == EXPELLED):
            entry = merged.entry(expulsion.key)
            self.assertTrue(entry.kind == EXPELLED or entry.serial > expulsion.serial, entry)

    def test_longer_conflicting_list_does_not_restore_a_member_whose_expulsion_was_dropped(self) -> None:
        founder = self.founder()
        *_, longer = perform(founder.copy(), [("single", 0)] * 6)
        founder.remove(EVE)
        merging = founder.copy(founder.raise_floor(), longer)
        self.assertEqual((merging.roster.admits(EVE), EVE in merging.roster.entries()), (False, False))
        merging.sign()
        self.assertEqual((merging.roster.admits(EVE), len(merging.roster.lists)), (False, 1))

    def test_roster_keeps_only_the_newest_conflicting_lists(self) -> None:
        founder = self.founder()
        forks = [perform(founder.copy(), [("single", count)] * count)[-1] for count in range(1, LISTS_MAX + 2)]
        self.assertEqual(founder.roster_with(*forks).lists, tuple(reversed(forks[1:])))
