"""Tests for seed names that resolve to several hosts, possibly including the local peer."""

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import OWN, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Changed, Dial, Kind, Reason
from twisted_p2p.core.joining.restart_state import HOUSEKEEPING_INTERVAL
from twisted_p2p.core.joining.view import seed_failure

GENESIS = Puppet(0x10)


class SeedNameTests(SynchronousTestCase):
    """A peer that joins through a host name."""

    def setUp(self) -> None:
        """Start joining."""
        self.stage = Stage(joined=False)
        self.stage.perform(self.stage.core.join([("peers", 5050)], self.stage.now))

    def dialled(self) -> Dial:
        """Return the single pending dial."""
        [dial] = self.stage.take_dials()
        self.assertEqual((dial.host, dial.port), ("peers", 5050))
        return dial

    def find(self, host: str, reason: Reason, dial: Dial | None = None) -> Dial:
        """Resolve the dial to `host`, which refuses for `reason`, and return the next dial."""
        self.stage.connect(GENESIS, dial or self.dialled(), host).send(wire.Bye(reason.value))
        return self.dialled()

    def retries(self) -> list[str]:
        """Return the reasons of the RETRY events."""
        return [change.reason for change in self.stage.changes if change.kind is Kind.RETRY]

    def test_next_host_is_tried_immediately_without_a_retry_event(self) -> None:
        dial = self.find("10.0.0.1", Reason.OWN_ADDRESS)
        self.assertEqual(dial.excluded, ("10.0.0.1",))
        dial = self.find("10.0.0.2", Reason.WRONG_NETWORK, dial)
        self.assertEqual((dial.excluded, self.retries()), (("10.0.0.1", "10.0.0.2"), []))
        self.stage.connect(GENESIS, dial, "10.0.0.3").shake_hands()
        self.assertIsNotNone(self.stage.core.join_steps._genesis)

    def test_host_that_has_not_joined_is_skipped(self) -> None:
        self.stage.connect(GENESIS, self.dialled(), "10.0.0.1").shake_hands(baseline=False)
        self.assertEqual(self.dialled().excluded, ("10.0.0.1",))

    def test_exhausted_name_reports_the_last_failure_other_than_own_address(self) -> None:
        dial = self.find("10.0.0.2", Reason.WRONG_NETWORK)
        self.stage.fail(self.find("10.0.0.1", Reason.OWN_ADDRESS, dial), Reason.NO_OTHER_ADDRESS)
        self.assertEqual(self.retries(), ["wrong-network"])
        self.stage.pass_time(1)
        self.assertEqual(self.dialled().excluded, ("10.0.0.1",))

    def test_name_that_leads_only_to_self_reports_own_address_and_is_retried_later(self) -> None:
        self.stage.fail(self.find("10.0.0.1", Reason.OWN_ADDRESS), Reason.NO_OTHER_ADDRESS)
        self.assertEqual(self.retries(), ["own-address"])
        self.assertIn(OWN, self.stage.core.membership.entries)
        self.stage.pass_time(1)
        self.assertEqual(self.dialled().excluded, ("10.0.0.1",))
        self.stage.pass_time(HOUSEKEEPING_INTERVAL)
        self.stage.take_dials()
        self.stage.perform(self.stage.core.join([("peers", 5050)], self.stage.now))
        self.assertEqual(self.dialled().excluded, ())

    def test_repeated_resolution_to_an_excluded_host_does_not_loop(self) -> None:
        dial = self.find("10.0.0.1", Reason.WRONG_NETWORK)
        self.stage.connect(GENESIS, dial, "10.0.0.1").send(wire.Bye("wrong-network"))
        self.assertEqual((self.stage.take_dials(), self.retries()), ([], ["wrong-network"]))

    def test_dns_outage_does_not_cause_suspicion(self) -> None:
        stage = Stage()
        stage.befriend(Puppet(0x20)).send(wire.JoinedInNetwork(GENESIS.record(address=("genesis", 5050))))
        stage.pass_time(10)
        for dial in stage.take_dials():
            stage.fail(dial, Reason.NO_NAME_SERVER)
        self.assertEqual(stage.core.detection.suspicions, {})
        self.assertNotIn(Changed(Kind.FAILED, GENESIS.peer), stage.changes)


class SeedFailureTests(SynchronousTestCase):
    """A seed has refused the handshake, and is being dialled again."""

    def setUp(self) -> None:
        self.stage = Stage(joined=False)
        self.stage.perform(self.stage.core.join([GENESIS.address], self.stage.now))
        self.stage.connect(GENESIS, *self.stage.take_dials()).send(wire.Bye(Reason.WRONG_NETWORK.value))
        self.stage.pass_time(1)
        [self.dial] = self.stage.take_dials()
        self.assertIs(seed_failure(self.stage.core, GENESIS.address)[0], Reason.WRONG_NETWORK)

    def test_refusal_is_no_longer_reported_after_a_successful_handshake(self) -> None:
        line = self.stage.connect(GENESIS, self.dial)
        line.shake_hands()
        line.close()
        self.assertIsNone(seed_failure(self.stage.core, GENESIS.address))

    def test_refusal_is_no_longer_reported_once_the_seed_is_gone(self) -> None:
        self.stage.fail(self.dial)
        self.assertIsNone(seed_failure(self.stage.core, GENESIS.address))
