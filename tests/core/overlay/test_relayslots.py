"""Neighbours that nobody else can dial: their places, and who is missed."""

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
    """A peer that can be dialled, as a door."""

    def begin(self, guests: int, places: int = LAN.guests_max) -> list[Line]:
        """It has so many guests already, each behind a router of its own."""
        self.stage = Stage(attrs.evolve(LAN, guests_max=places))
        return [self.guest(FIRST + number) for number in range(guests)]

    def guest(self, number: int, *doors: str, urgent: bool = True) -> Line:
        """One more, who names these doors."""
        home = Home(number, *(doors or (OWN,)))
        return befriend(self.stage, home, home.router, urgent)

    def ask(self, number: int, urgent: bool) -> bool:
        """Whether one more would be taken."""
        home = Home(number)
        return self.stage.meet(home, baseline=False, host=home.router).become_neighbour(urgent)

    def ended(self, lines: list[Line]) -> list[int]:
        """Which of these had to go."""
        return [number for number, line in enumerate(lines) if line.ended is not None]


class PlaceTests(GuestsCase):
    """Who gets a place."""

    def test_many(self) -> None:
        """Far more guests than neighbours have room, and nobody has to go for them; others find room beside them."""
        lines = self.begin(3 * LAN.active_max)
        friends = [self.stage.meet(Puppet(0x80 + number), baseline=False) for number in range(1, LAN.active_max + 1)]
        self.assertTrue(all(line.become_neighbour() for line in friends))
        self.assertFalse(self.stage.meet(Puppet(0x90), baseline=False).become_neighbour())
        self.assertEqual(self.ended([*lines, *friends]), [])

    def test_share(self) -> None:
        """Who has a door already is sent to others where this one has more than its share, who has none is not."""
        self.begin(0)
        for number in range(0x81, 0xA1):
            self.stage.core.membership.merge([Puppet(number).record()])
        for number in range(9):
            self.guest(FIRST + number, urgent=False)
        self.assertFalse(self.ask(0x40, urgent=False))
        self.assertTrue(self.ask(0x41, urgent=True))

    def test_full(self) -> None:
        """Where all places are taken one with another door makes room for one that has none."""
        other = Puppet(0xA0)
        lines = self.begin(3, places=4)
        self.stage.core.membership.merge([other.record()])
        lines.append(self.guest(0x30, OWN, other.peer))
        self.assertFalse(self.ask(0x40, urgent=False))
        self.assertEqual(self.ended(lines), [])
        self.assertTrue(self.ask(0x41, urgent=True))
        self.assertEqual(self.ended(lines), [3])

    def test_last_link(self) -> None:
        """Nobody loses its last link to one who is like it, but an address range with more than others gives way."""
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


class MissedTests(GuestsCase):
    """Who is alive of those that nobody can dial."""

    def failed(self) -> list[str]:
        """Whom it has said to have failed."""
        return [peer for _, peer in self.stage.told(Kind.FAILED)]

    def test_gone(self) -> None:
        """A guest whose link breaks, and who does not come back, has failed after some seconds; nobody dials it."""
        lines = self.begin(3)
        self.stage.take_dials()
        lines[0].close()
        self.stage.pass_time(4)
        self.assertEqual(self.failed(), [])
        self.stage.pass_time(5)
        self.assertEqual(self.failed(), [lines[0].puppet.peer])

    def test_back(self) -> None:
        """One that comes back has not."""
        lines = self.begin(3)
        lines[0].close()
        self.stage.pass_time(4)
        self.guest(FIRST)
        self.stage.pass_time(20)
        self.assertEqual(self.failed(), [])

    def test_cut_off(self) -> None:
        """A door that hears nobody may itself be cut off, and accuses nobody."""
        lines = self.begin(3)
        for line in lines:
            line.close()
        self.stage.pass_time(60)
        self.assertEqual(self.failed(), [])

    def test_other_door(self) -> None:
        """Another door is asked, and nobody else; where it still has a link the guest is well."""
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

    def test_door_came_back(self) -> None:
        """Who names it as a door, and has no link with it, is missed: it may have died while the door was away."""
        self.begin(1)
        self.stage.core.membership.merge([Home(0x30, OWN).record()])
        self.stage.pass_time(25)
        self.assertEqual(self.failed(), [Puppet(0x30).peer])

    def test_vouched(self) -> None:
        """Who is hidden is nobody's business as long as one of its doors is alive."""
        self.begin(1)
        door = Puppet(0xA0)
        line = self.stage.befriend(door)
        self.stage.core.membership.merge([Home(0x30, door.peer).record(), Home(0x31, Puppet(0x99).peer).record()])
        self.stage.pass_time(60)
        self.assertEqual(self.failed(), [Puppet(0x31).peer])
        self.assertIsNone(line.ended)

    def test_asked(self) -> None:
        """Asked about a guest that is gone a door says so, about somebody else's it says nothing."""
        self.begin(1)
        asker = self.stage.befriend(Puppet(0xA0))
        for number, doors, answers in ((0x30, (OWN,), 1), (0x31, (Puppet(0x99).peer,), 0)):
            record = Home(number, *doors).record()
            self.stage.core.membership.merge([record])
            asker.take()
            asker.send(wire.Suspect(record.peer, record.incarnation))
            verdicts = asker.take_kind(wire.Verdict)
            self.assertEqual(verdicts, answers * [wire.Verdict(record.peer, record.incarnation, reached=False)])
