"""Homes without a door, which dial each other by the clock."""

from __future__ import annotations

import random

from twisted.trial.unittest import SynchronousTestCase

from tests.core.homes import Home
from tests.core.overlay.test_punching import PunchingCase
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Dial
from twisted_p2p.core.overlay.directlinks import TARGET
from twisted_p2p.core.overlay.scheduledpunch import FEW, MOST, SLOT, dates, port_of


class DatesTests(SynchronousTestCase):
    """Who dials whom."""

    def setUp(self) -> None:
        rng = random.Random(1)
        self.peers = [f"{rng.getrandbits(256):064x}" for _ in range(600)]

    def test_few(self) -> None:
        """Each dials all others, each time."""
        one, *others = self.peers[: 2 * FEW]
        for slot in range(20):
            self.assertEqual(sorted(dates(one, others, slot, len(others))), sorted(others))

    def test_many(self) -> None:
        """Hundreds that all miss one another hang together within minutes, and each dials a few at a time."""
        links: dict[str, set[str]] = {peer: set() for peer in self.peers}
        dialled = vain = 0
        for slot in range(6):
            wanted = {
                peer: dates(peer, [other for other in self.peers if other not in (peer, *links[peer])], slot, 599)
                for peer in self.peers
                if len(links[peer]) < TARGET
            }
            for peer, others in wanted.items():
                dialled += len(others)
                self.assertLessEqual(len(others), MOST)
                for other in others:
                    if peer in wanted.get(other, ()):
                        links[peer].add(other)
                    else:
                        vain += 1
        self.assertLess(dialled / len(self.peers), 6 * FEW)
        self.assertLess(vain / dialled, 0.3)
        known, found = {self.peers[0]}, [self.peers[0]]
        while found:
            found = [other for peer in found for other in links[peer] if other not in known]
            known.update(found)
        self.assertGreater(len(known), 0.99 * len(self.peers))

    def test_different_directories(self) -> None:
        """Whoever knows of more peers chooses some of those that choose it."""
        one = self.peers[0]
        for slot in range(50):
            for other in dates(one, self.peers[1:], slot, 599):
                self.assertIn(one, dates(other, [one], slot, 100))

    def test_ports(self) -> None:
        """The two agree on a port, which changes, and is none from which systems dial by themselves."""
        one, other = self.peers[:2]
        ports = [port_of("p2p", one, other, slot) for slot in range(100)]
        self.assertEqual(ports, [port_of("p2p", other, one, slot) for slot in range(100)])
        self.assertGreater(len(set(ports)), 90)
        self.assertTrue(all(16_384 <= port < 32_768 for port in ports))


class AppointmentsTests(PunchingCase):
    """One peer at home."""

    def setUp(self) -> None:
        super().setUp()
        self.stage.core.punching.is_able = True

    def dated(self, seconds: float) -> list[Dial]:
        """Whom it dials from a port that is agreed, within this time."""
        self.stage.take_dials()
        self.stage.pass_time(seconds)
        return [dial for dial in self.stage.take_dials() if dial.source]

    def test_with_a_door(self) -> None:
        """It keeps no dates."""
        self.assertEqual(self.dated(5 * SLOT), [])

    def test_without(self) -> None:
        """It dials Bob where he has signed that he is, at each moment at which he does, in the part that is its own."""
        self.to_door.close()
        dials = self.dated(3 * SLOT)
        slot = round(self.stage.now / SLOT)
        ports = [port_of("test", self.stage.core.peer, self.bob.peer, each) for each in range(slot - 3, slot + 2)]
        self.assertGreaterEqual(len(dials), 2)
        for dial in dials:
            self.assertEqual((dial.host, dial.port, dial.answers), (self.bob.router, dial.source, True))
            self.assertIn(dial.port, ports)
            self.stage.fail(dial)
        self.assertNotIn(self.bob.peer, self.stage.core.detection.suspicions)

    def test_many_of_one_range(self) -> None:
        """Whoever has many keys, and names a stranger as their home, has few packets sent there."""
        for number in range(0x81, 0xF0):
            liar = Home(number, self.door.peer)
            liar.router = "20.99.1.1"
            self.to_door.send(wire.JoinedInNetwork(liar.record()))
        self.to_door.close()
        dials = [dial for dial in self.dated(30 * SLOT) if dial.host == "20.99.1.1"]
        self.assertLess(len(dials), 30 * MOST)
