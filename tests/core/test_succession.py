"""An open network tells the successor of its genesis from another network at a member's address."""

from twisted.trial.unittest import SynchronousTestCase

from tests.sim.two_projects import two_projects
from twisted_p2p.core.actions import RefusalReason
from twisted_p2p.core.directory.reachability_format import Traits
from twisted_p2p.sim.peer import SimPeer


def refusals(peer: SimPeer) -> set[RefusalReason]:
    return {each.why for each in peer.refused}


class SuccessionTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.world, self.ours, self.theirs = two_projects()

    def start_and_lose_genesis(self, place: str = "aaaa") -> SimPeer:
        """Return the member that remains."""
        genesis, member = self.ours.start_genesis(place), self.ours.start_member(5051)
        self.world.run(3)
        genesis.kill()
        return member

    def assert_apart(self) -> None:
        self.world.run(60)
        self.assertFalse(self.ours.knows(self.theirs) or self.theirs.knows(self.ours))

    def assert_whole(self) -> None:
        self.assertTrue(self.world.run_until(lambda: self.ours.is_whole, 60))

    def test_other_project_at_the_address_of_the_genesis_is_refused_and_both_ends_get_the_remedy(self) -> None:
        member = self.start_and_lose_genesis()
        self.theirs.address = self.ours.address
        stranger = self.theirs.start_genesis()
        self.assert_apart()
        self.assertEqual(refusals(member), {RefusalReason.NOT_SUCCESSOR})
        self.assertEqual(refusals(stranger), {RefusalReason.EXPECTS_ANOTHER})

    def test_restarted_member_does_not_join_the_other_project(self) -> None:
        member = self.start_and_lose_genesis()
        member.kill()
        self.theirs.address = self.ours.address
        self.theirs.start_genesis()
        member.restart()
        self.assert_apart()

    def test_stranger_at_a_members_address_is_refused_even_if_it_is_open(self) -> None:
        genesis, member = self.ours.start_genesis(), self.ours.start_member(5051)
        self.world.run(3)
        member.kill()
        self.theirs.address = member.address
        stranger = self.theirs.start_genesis(is_open=True)
        self.assert_apart()
        self.assertEqual([refusals(genesis), refusals(stranger)], [{RefusalReason.OTHER_NETWORK}] * 2)

    def test_genesis_that_is_reinstalled_at_the_same_place_is_accepted(self) -> None:
        self.start_and_lose_genesis()
        self.ours.start_genesis()
        self.assert_whole()

    def test_genesis_without_a_data_directory_is_accepted_with_its_new_id(self) -> None:
        self.start_and_lose_genesis(place="")
        self.ours.start_genesis(place="")
        self.assert_whole()

    def test_established_network_does_not_succeed_a_genesis_without_a_data_directory(self) -> None:
        stranger, _ = self.theirs.start_genesis(), self.theirs.start_member(5052)
        self.start_and_lose_genesis(place="")
        stranger.kill()
        stranger.address = self.ours.address
        stranger.restart()
        self.assert_apart()

    def test_later_member_that_has_taken_the_address_of_the_genesis_is_accepted(self) -> None:
        genesis, absent = self.ours.start_genesis(), self.ours.start_member(5051)
        self.world.run(3)
        absent.kill()
        later = self.ours.start_member(5052)
        self.world.run(3)
        for peer in genesis, later:
            peer.kill()
        later.address = self.ours.address
        later.restart()
        absent.restart()
        self.assert_whole()
        self.assertEqual(refusals(absent), set())

    def test_genesis_at_another_place_is_accepted_if_it_is_open(self) -> None:
        self.start_and_lose_genesis()
        self.ours.start_genesis(place="cccc", is_open=True)
        self.assert_whole()

    def test_open_peer_merges_with_the_network_at_a_given_address(self) -> None:
        member = self.start_and_lose_genesis()
        member.kill()
        self.theirs.address = self.ours.address
        self.theirs.start_genesis()
        member.set_traits(Traits("m", "0001"), [self.ours.address], is_open=True)
        member.restart()
        self.assertTrue(self.world.run_until(lambda: self.theirs.knows(self.ours), 60))
