"""Tests for a member that is told to join another network."""

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet, Stage
from twisted_p2p.core.actions import Changed, Dial, Kind, Reason

FRIEND, OTHER = Puppet(0x10), Puppet(0x20)
ADDRESSES = [OTHER.address, ("10.0.1.99", 5050)]


class NetworkMergeTests(SynchronousTestCase):
    """The merge ends when a seed responds, or when the peer has neighbours anyway."""

    def setUp(self) -> None:
        """Create a member with one neighbour."""
        self.stage = Stage()
        self.friend = self.stage.befriend(FRIEND)
        self.stage.changes.clear()

    def join(self) -> list[Dial]:
        """Start joining through two addresses, and return the dials."""
        self.stage.take_dials()
        self.stage.perform(self.stage.core.join(ADDRESSES, self.stage.now))
        return self.dials()

    def dials(self) -> list[Dial]:
        """Take the dials to the seed addresses."""
        return [dial for dial in self.stage.take_dials() if (dial.host, dial.port) in ADDRESSES]

    def join_events(self) -> list[Kind]:
        """Return the READY and RETRY events that the application has received."""
        return [change.kind for change in self.stage.changes if change.kind in (Kind.READY, Kind.RETRY)]

    def test_address_already_in_directory_is_ready_immediately(self) -> None:
        self.stage.perform(self.stage.core.join([FRIEND.address], self.stage.now))
        self.assertEqual(self.join_events(), [Kind.READY])

    def test_all_seeds_are_dialled_and_one_response_is_enough(self) -> None:
        one, two = self.join()
        self.stage.fail(two)
        self.assertEqual(self.join_events(), [])
        self.stage.connect(OTHER, one).shake_hands()
        self.assertEqual(self.join_events(), [Kind.READY])

    def test_member_with_neighbours_is_ready_although_all_seeds_fail(self) -> None:
        for dial in self.join():
            self.stage.fail(dial)
        self.assertEqual(self.join_events(), [Kind.READY])

    def test_isolated_member_retries_until_it_has_any_neighbour(self) -> None:
        self.friend.close()
        for dial in self.join():
            self.stage.fail(dial, Reason.UNKNOWN_HOST)
        self.assertEqual([c.reason for c in self.stage.changes if c.kind is Kind.RETRY], ["unknown-host"] * 2)
        self.stage.pass_time(1)
        self.assertEqual(len(self.dials()), 2)
        self.stage.befriend(FRIEND)
        self.assertEqual(self.join_events(), [Kind.RETRY, Kind.RETRY, Kind.READY])

    def test_withdrawn_seeds_are_not_retried_and_membership_is_kept(self) -> None:
        self.friend.close()
        for dial in self.join():
            self.stage.fail(dial)
        for address in ADDRESSES:
            self.stage.perform(self.stage.core.withdraw(address, self.stage.now))
        self.stage.pass_time(60)
        self.assertEqual((self.dials(), self.join_events()), ([], [Kind.RETRY] * 2))
        self.assertIsNotNone(self.stage.core.member_since)
        self.assertNotIn(Changed(Kind.FORGOTTEN, FRIEND.peer), self.stage.changes)
