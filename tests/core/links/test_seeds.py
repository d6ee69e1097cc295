"""Addresses that our own user has told: names that stand for several hosts, and ourselves among them."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import OWN, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Changed, Dial, Kind, Reason
from twisted_p2p.core.restart import HOUSEKEEPING

GENESIS = Puppet(0x10)


class HintTests(SynchronousTestCase):
    """A newcomer that was told to join through a name."""

    def setUp(self) -> None:
        """It has just started."""
        self.stage = Stage(joined=False)
        self.stage.perform(self.stage.core.join([("peers", 5050)], self.stage.now))

    def dialled(self) -> Dial:
        """The one dial that was asked for."""
        [dial] = self.stage.take_dials()
        self.assertEqual((dial.host, dial.port), ("peers", 5050))
        return dial

    def find(self, host: str, reason: Reason, dial: Dial | None = None) -> Dial:
        """The name has led to this host, which is of no use; what is dialled next."""
        self.stage.connect(GENESIS, dial or self.dialled(), host).send(wire.Bye(reason.value))
        return self.dialled()

    def retries(self) -> list[str]:
        """The reasons that the application was told."""
        return [change.reason for change in self.stage.changes if change.kind is Kind.RETRY]

    def test_next_host(self) -> None:
        """Where one host of a name is of no use the others are tried at once, and the application is not bothered."""
        dial = self.find("10.0.0.1", Reason.OWN_ADDRESS)
        self.assertEqual(dial.besides, ("10.0.0.1",))
        dial = self.find("10.0.0.2", Reason.WRONG_NETWORK, dial)
        self.assertEqual((dial.besides, self.retries()), (("10.0.0.1", "10.0.0.2"), []))
        self.stage.connect(GENESIS, dial, "10.0.0.3").shake_hands()
        self.assertIsNotNone(self.stage.core.join_steps._genesis)

    def test_newcomer(self) -> None:
        """A host that is a newcomer itself is of no use either."""
        self.stage.connect(GENESIS, self.dialled(), "10.0.0.1").shake_hands(baseline=False)
        self.assertEqual(self.dialled().besides, ("10.0.0.1",))

    def test_none_left(self) -> None:
        """When all were tried it is told what was wrong with the last one that is not ourselves."""
        dial = self.find("10.0.0.2", Reason.WRONG_NETWORK)
        self.stage.fail(self.find("10.0.0.1", Reason.OWN_ADDRESS, dial), Reason.NO_OTHER_ADDRESS)
        self.assertEqual(self.retries(), ["wrong-network"])
        self.stage.pass_time(1)
        self.assertEqual(self.dialled().besides, ("10.0.0.1",))

    def test_only_ourselves(self) -> None:
        """Who finds nobody but itself is the network of one that it was, and told so; it looks there again later."""
        self.stage.fail(self.find("10.0.0.1", Reason.OWN_ADDRESS), Reason.NO_OTHER_ADDRESS)
        self.assertEqual(self.retries(), ["own-address"])
        self.assertIn(OWN, self.stage.core.membership.entries)
        self.stage.pass_time(1)
        self.assertEqual(self.dialled().besides, ("10.0.0.1",))
        self.stage.pass_time(HOUSEKEEPING)
        self.stage.take_dials()
        self.stage.perform(self.stage.core.join([("peers", 5050)], self.stage.now))
        self.assertEqual(self.dialled().besides, ())

    def test_same_host_again(self) -> None:
        """A shell that leads to the same host all the same does not make us dial for ever."""
        dial = self.find("10.0.0.1", Reason.WRONG_NETWORK)
        self.stage.connect(GENESIS, dial, "10.0.0.1").send(wire.Bye("wrong-network"))
        self.assertEqual((self.stage.take_dials(), self.retries()), ([], ["wrong-network"]))

    def test_no_name_server(self) -> None:
        """That a name could not be looked up says nothing against the peer that is said to be there."""
        stage = Stage()
        stage.befriend(Puppet(0x20)).send(wire.JoinedInNetwork(GENESIS.record(address=("genesis", 5050))))
        stage.pass_time(10)
        for dial in stage.take_dials():
            stage.fail(dial, Reason.NO_NAME_SERVER)
        self.assertEqual(stage.core.detection.suspicions, {})
        self.assertNotIn(Changed(Kind.FAILED, GENESIS.peer), stage.changes)
