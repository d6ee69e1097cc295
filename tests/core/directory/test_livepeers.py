"""Who is alive, and who of them can be dialled."""

import random

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import OWN, peer_id
from twisted_p2p.core.directory.livepeers import Whereabouts
from twisted_p2p.core.directory.reachability import Standing, hidden, more_of
from twisted_p2p.core.wire import Record

HOME = "203.0.113.7"


def record(number: int, host: str, standing: Standing | None = None) -> Record:
    """Of a peer that is there."""
    more = "" if standing is None else more_of(standing)
    return Record(peer_id(number), 1, "alive", host, 5050, "0" * 128, more)


class WhereaboutsTests(SynchronousTestCase):
    """A directory with peers in the Internet, and others at home."""

    def setUp(self) -> None:
        self.where = Whereabouts(OWN, random.Random(1))
        self.public = [record(number, f"30.{number}.1.1") for number in (1, 2, 3)]
        self.door = self.public[0].peer
        self.hidden = [
            record(11, "192.168.7.2", hidden([self.door, OWN], HOME)),
            record(12, "192.168.7.3", hidden([peer_id(9)], HOME)),
            record(13, "192.168.7.2", hidden([self.door], "198.51.100.1")),
            record(14, "127.0.0.1", hidden([self.door], HOME)),
        ]
        for each in (*self.public, *self.hidden):
            self.where.add(each)

    def test_drawn(self) -> None:
        """Only those are drawn as neighbours, or named to newcomers, that can be dialled; all are looked after."""
        for draw in (self.where.drawn, self.where.drawn_by_range, self.where.mixed):
            self.assertEqual({each.peer for each in draw()}, {each.peer for each in self.public})
        self.assertEqual(len(list(self.where.anybody())), 7)
        self.assertEqual((self.where.living, self.where.dialable), (7, 3))

    def test_private_addresses(self) -> None:
        """Private addresses of hidden peers do not make one range of the Internet look like several."""
        where = Whereabouts(OWN, random.Random(1))
        for each in (record(1, "30.1.1.1"), record(2, "30.1.1.2"), *self.hidden):
            where.add(each)
        self.assertFalse(where.ranges.is_diverse)
        self.assertEqual(where.at("192.168.7.2", 5050), ())

    def test_mates(self) -> None:
        """Behind the same router peers can dial one another, unless they listen for their own machine only."""
        self.assertEqual(self.where.mates(), [])
        self.where.home = HOME
        self.assertEqual(self.where.mates(), self.hidden[:2])
        self.assertEqual([self.where.can_dial(each) for each in self.hidden], [True, True, False, False])

    def test_doors(self) -> None:
        """The doors of a peer are those that it names, and that are alive."""
        self.assertEqual(self.where.doors(hidden([self.door, peer_id(9)])), [self.public[0]])
        self.where.discard(self.door)
        self.assertEqual(self.where.doors(hidden([self.door, peer_id(9)])), [])

    def test_guests(self) -> None:
        """Who names us as a door is to have a link with us."""
        self.assertEqual([*self.where.guests], [peer_id(11)])
        self.where.add(record(11, "192.168.7.2", hidden([self.door], HOME)))
        self.assertEqual([*self.where.guests], [])

    def test_found(self) -> None:
        """Whom our dial finds can be dialled, whatever we thought; until it is somewhere else."""
        self.where.unreached[self.door] = None
        self.assertTrue(self.where.is_hidden(self.public[0]))
        self.where.found(self.door)
        self.assertFalse(self.where.is_hidden(self.public[0]))
        self.assertIn(self.door, self.where.tried)
        self.where.add(record(1, "30.1.1.1", hidden()))
        self.assertNotIn(self.door, self.where.tried)

    def test_last(self) -> None:
        """In a full directory many hidden peers of one range do not push out those that can be dialled."""
        for number in range(20, 30):
            self.where.add(record(number, "192.168.7.2", hidden([], f"198.51.100.{number}")))
        gone = self.where.last(record(31, "192.168.7.2", hidden([], "198.51.100.31")))
        self.assertIsNone(gone)
        self.assertEqual(self.where.last(record(31, "30.9.1.1")), peer_id(29))

    def test_nothing_left(self) -> None:
        """Nobody who is gone takes memory."""
        for each in (*self.public, *self.hidden):
            self.where.discard(each.peer)
            self.where.moved(each.peer)
        fresh = Whereabouts(OWN, random.Random(1))
        for name in ("_living", "_places", "_by_name", "guests", "unreached"):
            self.assertEqual(getattr(self.where, name), getattr(fresh, name), name)
        self.assertEqual([len(each) for each in (self.where.ranges, self.where.hidden, self.where.tried)], [0, 0, 0])

    def test_same_name(self) -> None:
        """Where two ids begin with the same digits, who is gone is nobody's door."""
        one = self.public[0]
        other = Record(one.peer[:32] + "ff" * 16, 1, "alive", "30.1.1.1", 5050, "0" * 128)
        for gone in ((one, other), (other, one)):
            self.where.add(one)
            self.where.add(other)
            for each in gone:
                self.where.discard(each.peer)
                self.assertNotIn(each, self.where.doors(hidden([self.door])))
