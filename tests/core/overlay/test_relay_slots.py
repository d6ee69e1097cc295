"""Tests for relay clients: slot allocation and failure detection."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.natpuppet import NATPuppet, befriend
from tests.core.puppet import OWN, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Kind, Reason
from twisted_p2p.core.config import LAN

FIRST = 0x10


class RelaySlotsCase(SynchronousTestCase):
    """Helpers for a publicly reachable peer that acts as a relay."""

    def begin(self, clients: int, slots: int = LAN.guests_max) -> list[Line]:
        """Create a relay with the given number of clients, each behind its own NAT."""
        self.stage = Stage(attrs.evolve(LAN, guests_max=slots))
        return [self.add_client(FIRST + number) for number in range(clients)]

    def add_client(self, number: int, *relays: str, urgent: bool = True) -> Line:
        """Add a client whose record lists the given relays."""
        nat_peer = NATPuppet(number, *(relays or (OWN,)))
        return befriend(self.stage, nat_peer, nat_peer.router, urgent)

    def ask(self, number: int, urgent: bool) -> bool:
        """Return whether another client's request is accepted."""
        nat_peer = NATPuppet(number)
        return self.stage.meet(nat_peer, baseline=False, host=nat_peer.router).become_neighbour(urgent)

    def ended(self, lines: list[Line]) -> list[int]:
        """Return the indexes of the closed links."""
        return [number for number, line in enumerate(lines) if line.ended is not None]


class SlotAllocationTests(RelaySlotsCase):
    """Which clients get a slot."""

    def test_peer_without_slots_refuses_even_an_urgent_client(self) -> None:
        self.begin(0, slots=0)
        self.assertFalse(self.ask(FIRST, urgent=True))

    def test_clients_do_not_use_slots_of_ordinary_neighbours(self) -> None:
        lines = self.begin(3 * LAN.active_max)
        friends = [self.stage.meet(Puppet(0x80 + number), baseline=False) for number in range(1, LAN.active_max + 1)]
        self.assertTrue(all(line.become_neighbour() for line in friends))
        self.assertFalse(self.stage.meet(Puppet(0x90), baseline=False).become_neighbour())
        self.assertEqual(self.ended([*lines, *friends]), [])

    def test_only_urgent_client_is_accepted_beyond_share(self) -> None:
        self.begin(0)
        for number in range(0x81, 0xA1):
            self.stage.core.membership.merge([Puppet(number).record()])
        for number in range(9):
            self.add_client(FIRST + number, urgent=False)
        self.assertFalse(self.ask(0x40, urgent=False))
        self.assertTrue(self.ask(0x41, urgent=True))

    def test_client_with_another_relay_is_evicted_for_urgent_one(self) -> None:
        other = Puppet(0xA0)
        lines = self.begin(3, slots=4)
        self.stage.core.membership.merge([other.record()])
        lines.append(self.add_client(0x30, OWN, other.peer))
        self.assertFalse(self.ask(0x40, urgent=False))
        self.assertEqual(self.ended(lines), [])
        self.assertTrue(self.ask(0x41, urgent=True))
        self.assertEqual(self.ended(lines), [3])

    def test_client_loses_last_link_only_to_less_represented_range(self) -> None:
        lines = self.begin(2, slots=2)
        self.assertFalse(self.ask(0x40, urgent=True))
        self.assertEqual(self.ended(lines), [])
        [refused] = [line for line in self.stage.lines.values() if line.puppet.peer == Puppet(0x40).peer]
        assert refused.ended is not None
        self.assertEqual(refused.ended.reason, Reason.TOO_MANY)
        for line in lines:
            line.close()
        nat_peers = [NATPuppet(number) for number in (0x51, 0x52)]
        lines = [befriend(self.stage, nat_peer, "20.5.1.1") for nat_peer in nat_peers]
        self.assertTrue(self.ask(0x60, urgent=True))
        self.assertEqual(len(self.ended(lines)), 1)


class ClientFailureTests(RelaySlotsCase):
    """Failure detection for peers that cannot be dialled."""

    def failed(self) -> list[str]:
        """Return the peers that have been declared failed."""
        return [each.peer for each in self.stage.changes if each.kind is Kind.FAILED and each.reason != "cut-off"]

    def test_disconnected_client_is_declared_failed_after_some_seconds(self) -> None:
        lines = self.begin(3)
        self.stage.take_dials()
        lines[0].close()
        self.stage.pass_time(4)
        self.assertEqual(self.failed(), [])
        self.stage.pass_time(5)
        self.assertEqual(self.failed(), [lines[0].puppet.peer])

    def test_client_that_reconnects_is_not_declared_failed(self) -> None:
        lines = self.begin(3)
        lines[0].close()
        self.stage.pass_time(4)
        self.add_client(FIRST)
        self.stage.pass_time(20)
        self.assertEqual(self.failed(), [])

    def test_relay_that_loses_all_links_declares_no_failure(self) -> None:
        """It may be cut off itself."""
        lines = self.begin(3)
        for line in lines:
            line.close()
        self.stage.pass_time(60)
        self.assertEqual(self.failed(), [])

    def test_only_other_relay_of_client_is_asked_and_can_clear_it(self) -> None:
        lines = self.begin(3)
        relay, unrelated = Puppet(0xA0), Puppet(0xA1)
        self.add_client(0x30, OWN, relay.peer)
        witness, other = self.stage.befriend(relay), self.stage.befriend(unrelated)
        [client] = [line for line in self.stage.lines.values() if line.puppet.peer == Puppet(0x30).peer]
        client.close()
        [asked] = witness.take_kind(wire.Suspect)
        self.assertEqual(other.take_kind(wire.Suspect), [])
        witness.send(wire.Verdict(asked.peer, asked.incarnation, reached=True))  # type: ignore[attr-defined]
        self.stage.pass_time(5)
        self.assertEqual((self.failed(), self.ended(lines)), ([], []))

    def test_peer_that_lists_us_as_relay_without_link_is_declared_failed(self) -> None:
        """It may have failed while the relay was down."""
        self.begin(1)
        self.stage.core.membership.merge([NATPuppet(0x30, OWN).record()])
        self.stage.pass_time(25)
        self.assertEqual(self.failed(), [Puppet(0x30).peer])

    def test_nat_peer_is_not_suspected_while_one_of_its_relays_is_alive(self) -> None:
        self.begin(1)
        relay = Puppet(0xA0)
        line = self.stage.befriend(relay)
        self.stage.core.membership.merge(
            [NATPuppet(0x30, relay.peer).record(), NATPuppet(0x31, Puppet(0x99).peer).record()]
        )
        self.stage.pass_time(60)
        self.assertEqual(self.failed(), [Puppet(0x31).peer])
        self.assertIsNone(line.ended)

    def test_relay_gives_verdict_only_on_its_own_clients(self) -> None:
        self.begin(1)
        asker = self.stage.befriend(Puppet(0xA0))
        for number, relays, answers in ((0x30, (OWN,), 1), (0x31, (Puppet(0x99).peer,), 0)):
            record = NATPuppet(number, *relays).record()
            self.stage.core.membership.merge([record])
            asker.take()
            asker.send(wire.Suspect(record.peer, record.incarnation))
            verdicts = asker.take_kind(wire.Verdict)
            self.assertEqual(verdicts, answers * [wire.Verdict(record.peer, record.incarnation, reached=False)])
