"""Tests for relay clients: slot allocation and failure detection."""

from __future__ import annotations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.homes import Home, befriend
from tests.core.puppet import OWN, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Kind, Reason
from twisted_p2p.core.config import LAN

FIRST = 0x10


class GuestsCase(SynchronousTestCase):
    """Helpers for a publicly reachable peer that acts as a relay."""

    def begin(self, guests: int, places: int = LAN.guests_max) -> list[Line]:
        """Create a relay with the given number of clients, each behind its own NAT."""
        self.stage = Stage(attrs.evolve(LAN, guests_max=places))
        return [self.guest(FIRST + number) for number in range(guests)]

    def guest(self, number: int, *doors: str, urgent: bool = True) -> Line:
        """Add a client whose record lists the given relays."""
        home = Home(number, *(doors or (OWN,)))
        return befriend(self.stage, home, home.router, urgent)

    def ask(self, number: int, urgent: bool) -> bool:
        """Return whether another client's request is accepted."""
        home = Home(number)
        return self.stage.meet(home, baseline=False, host=home.router).become_neighbour(urgent)

    def ended(self, lines: list[Line]) -> list[int]:
        """Return the indexes of the closed links."""
        return [number for number, line in enumerate(lines) if line.ended is not None]


class SlotAllocationTests(GuestsCase):
    """Which clients get a slot."""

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
            self.guest(FIRST + number, urgent=False)
        self.assertFalse(self.ask(0x40, urgent=False))
        self.assertTrue(self.ask(0x41, urgent=True))

    def test_client_with_another_relay_is_evicted_for_urgent_one(self) -> None:
        other = Puppet(0xA0)
        lines = self.begin(3, places=4)
        self.stage.core.membership.merge([other.record()])
        lines.append(self.guest(0x30, OWN, other.peer))
        self.assertFalse(self.ask(0x40, urgent=False))
        self.assertEqual(self.ended(lines), [])
        self.assertTrue(self.ask(0x41, urgent=True))
        self.assertEqual(self.ended(lines), [3])

    def test_client_loses_last_link_only_to_less_represented_range(self) -> None:
        lines = self.begin(2, places=2)
        self.assertFalse(self.ask(0x40, urgent=True))
        self.assertEqual(self.ended(lines), [])
        [refused] = [line for line in self.stage.lines.values() if line.puppet.peer == Puppet(0x40).peer]
        assert refused.ended is not None
        self.assertEqual(refused.ended.reason, Reason.TOO_MANY)
        for line in lines:
            line.close()
        homes = [Home(number) for number in (0x51, 0x52)]
        lines = [befriend(self.stage, home, "20.5.1.1") for home in homes]
        self.assertTrue(self.ask(0x60, urgent=True))
        self.assertEqual(len(self.ended(lines)), 1)


class ClientFailureTests(GuestsCase):
    """Failure detection for peers that cannot be dialled."""

    def failed(self) -> list[str]:
        """Return the peers that have been declared failed."""
        return [peer for _, peer in self.stage.told(Kind.FAILED)]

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
        self.guest(FIRST)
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
        door, stranger = Puppet(0xA0), Puppet(0xA1)
        self.guest(0x30, OWN, door.peer)
        witness, other = self.stage.befriend(door), self.stage.befriend(stranger)
        [guest] = [line for line in self.stage.lines.values() if line.puppet.peer == Puppet(0x30).peer]
        guest.close()
        [asked] = witness.take_kind(wire.Suspect)
        self.assertEqual(other.take_kind(wire.Suspect), [])
        witness.send(wire.Verdict(asked.peer, asked.incarnation, reached=True))  # type: ignore[attr-defined]
        self.stage.pass_time(5)
        self.assertEqual((self.failed(), self.ended(lines)), ([], []))

    def test_peer_that_lists_us_as_relay_without_link_is_declared_failed(self) -> None:
        """It may have failed while the relay was down."""
        self.begin(1)
        self.stage.core.membership.merge([Home(0x30, OWN).record()])
        self.stage.pass_time(25)
        self.assertEqual(self.failed(), [Puppet(0x30).peer])

    def test_nat_peer_is_not_suspected_while_one_of_its_relays_is_alive(self) -> None:
        self.begin(1)
        door = Puppet(0xA0)
        line = self.stage.befriend(door)
        self.stage.core.membership.merge([Home(0x30, door.peer).record(), Home(0x31, Puppet(0x99).peer).record()])
        self.stage.pass_time(60)
        self.assertEqual(self.failed(), [Puppet(0x31).peer])
        self.assertIsNone(line.ended)

    def test_relay_gives_verdict_only_on_its_own_clients(self) -> None:
        self.begin(1)
        asker = self.stage.befriend(Puppet(0xA0))
        for number, doors, answers in ((0x30, (OWN,), 1), (0x31, (Puppet(0x99).peer,), 0)):
            record = Home(number, *doors).record()
            self.stage.core.membership.merge([record])
            asker.take()
            asker.send(wire.Suspect(record.peer, record.incarnation))
            verdicts = asker.take_kind(wire.Verdict)
            self.assertEqual(verdicts, answers * [wire.Verdict(record.peer, record.incarnation, reached=False)])
