"""A member that is told to join a network."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet, Stage
from twisted_p2p.core.actions import Changed, Dial, Kind, Reason

FRIEND, OTHER = Puppet(0x10), Puppet(0x20)
ADDRESSES = [OTHER.address, ("10.0.1.99", 5050)]


class MeetingTests(SynchronousTestCase):
    """It has joined once it has met somebody there, or has neighbours anyway."""

    def setUp(self) -> None:
        """It has one neighbour."""
        self.stage = Stage()
        self.friend = self.stage.befriend(FRIEND)
        self.stage.changes.clear()

    def join(self) -> list[Dial]:
        """It is told to join through two addresses; the dials."""
        self.stage.take_dials()
        self.stage.perform(self.stage.core.join(ADDRESSES, self.stage.now))
        return self.dials()

    def dials(self) -> list[Dial]:
        """What was dialled there since."""
        return [dial for dial in self.stage.take_dials() if (dial.host, dial.port) in ADDRESSES]

    def told(self) -> list[Kind]:
        """What the application was told of its standing."""
        return [change.kind for change in self.stage.changes if change.kind in (Kind.READY, Kind.RETRY)]

    def test_known(self) -> None:
        """Who is at an address that the directory has need not be met."""
        self.stage.perform(self.stage.core.join([FRIEND.address], self.stage.now))
        self.assertEqual(self.told(), [Kind.READY])

    def test_met(self) -> None:
        """All addresses are tried, and one is enough."""
        one, two = self.join()
        self.stage.fail(two)
        self.assertEqual(self.told(), [])
        self.stage.connect(OTHER, one).shake_hands()
        self.assertEqual(self.told(), [Kind.READY])

    def test_nobody(self) -> None:
        """Where nobody is there it is in a network all the same."""
        for dial in self.join():
            self.stage.fail(dial)
        self.assertEqual(self.told(), [Kind.READY])

    def test_alone(self) -> None:
        """Without a neighbour it tries again, and tells why, until there is one, from wherever."""
        self.friend.close()
        for dial in self.join():
            self.stage.fail(dial, Reason.UNKNOWN_HOST)
        self.assertEqual([c.reason for c in self.stage.changes if c.kind is Kind.RETRY], ["unknown-host"] * 2)
        self.stage.pass_time(1)
        self.assertEqual(len(self.dials()), 2)
        self.stage.befriend(FRIEND)
        self.assertEqual(self.told(), [Kind.RETRY, Kind.RETRY, Kind.READY])

    def test_withdrawn(self) -> None:
        """An address that is given up is tried no more, and the member stays one; without any it waits for nobody."""
        self.friend.close()
        for dial in self.join():
            self.stage.fail(dial)
        for address in ADDRESSES:
            self.stage.perform(self.stage.core.withdraw(address, self.stage.now))
        self.stage.pass_time(60)
        self.assertEqual((self.dials(), self.told()), ([], [Kind.RETRY] * 2))
        self.assertIsNotNone(self.stage.core.member_since)
        self.assertNotIn(Changed(Kind.FORGOTTEN, FRIEND.peer), self.stage.changes)
