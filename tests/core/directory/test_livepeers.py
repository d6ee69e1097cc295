"""Tests for the index of live peers and their reachability."""

import random

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import OWN, peer_id
from twisted_p2p.core.directory.livepeers import Whereabouts
from twisted_p2p.core.directory.reachability import Standing, hidden, more_of
from twisted_p2p.core.wire import Record

HOME = "203.0.113.7"


def record(number: int, host: str, standing: Standing | None = None) -> Record:
    """Return the record of a live peer."""
    more = "" if standing is None else more_of(standing)
    return Record(peer_id(number), 1, "alive", host, 5050, "0" * 128, more)


class LivePeerIndexTests(SynchronousTestCase):
    """An index with both public peers and peers behind NAT."""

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

    def test_only_reachable_peers_are_drawn_as_candidates(self) -> None:
        for draw in (self.where.drawn, self.where.drawn_by_range, self.where.mixed):
            self.assertEqual({each.peer for each in draw()}, {each.peer for each in self.public})
        self.assertEqual(len(list(self.where.anybody())), 7)
        self.assertEqual((self.where.living, self.where.dialable), (7, 3))

    def test_private_addresses_of_nat_peers_do_not_count_as_range_diversity(self) -> None:
        where = Whereabouts(OWN, random.Random(1))
        for each in (record(1, "30.1.1.1"), record(2, "30.1.1.2"), *self.hidden):
            where.add(each)
        self.assertFalse(where.ranges.is_diverse)
        self.assertEqual(where.at("192.168.7.2", 5050), ())

    def test_peers_behind_our_nat_are_dialable_unless_on_loopback(self) -> None:
        self.assertEqual(self.where.mates(), [])
        self.where.home = HOME
        self.assertEqual(self.where.mates(), self.hidden[:2])
        self.assertEqual([self.where.can_dial(each) for each in self.hidden], [True, True, False, False])

    def test_relays_of_a_peer_are_those_named_and_alive(self) -> None:
        self.assertEqual(self.where.doors(hidden([self.door, peer_id(9)])), [self.public[0]])
        self.where.discard(self.door)
        self.assertEqual(self.where.doors(hidden([self.door, peer_id(9)])), [])

    def test_relay_clients_are_the_peers_that_name_us(self) -> None:
        self.assertEqual([*self.where.guests], [peer_id(11)])
        self.where.add(record(11, "192.168.7.2", hidden([self.door], HOME)))
        self.assertEqual([*self.where.guests], [])

    def test_successful_dial_marks_a_peer_reachable_until_its_record_is_hidden(self) -> None:
        self.where.unreached[self.door] = None
        self.assertTrue(self.where.is_hidden(self.public[0]))
        self.where.found(self.door)
        self.assertFalse(self.where.is_hidden(self.public[0]))
        self.assertIn(self.door, self.where.tried)
        self.where.add(record(1, "30.1.1.1", hidden()))
        self.assertNotIn(self.door, self.where.tried)

    def test_nat_peers_of_one_range_do_not_evict_reachable_peers(self) -> None:
        for number in range(20, 30):
            self.where.add(record(number, "192.168.7.2", hidden([], f"198.51.100.{number}")))
        gone = self.where.last(record(31, "192.168.7.2", hidden([], "198.51.100.31")))
        self.assertIsNone(gone)
        self.assertEqual(self.where.last(record(31, "30.9.1.1")), peer_id(29))

    def test_removed_peers_leave_no_state(self) -> None:
        for each in (*self.public, *self.hidden):
            self.where.discard(each.peer)
            self.where.moved(each.peer)
        for table in (self.where._living, self.where._places, self.where._by_name):
            self.assertEqual(table, {})
        self.assertEqual((self.where.guests, self.where.unreached), ({}, {}))
        self.assertEqual([len(each) for each in (self.where.ranges, self.where.hidden, self.where.tried)], [0, 0, 0])

    def test_removed_peer_is_not_a_relay_when_id_prefixes_collide(self) -> None:
        one = self.public[0]
        other = Record(one.peer[:32] + "ff" * 16, 1, "alive", "30.1.1.1", 5050, "0" * 128)
        for gone in ((one, other), (other, one)):
            self.where.add(one)
            self.where.add(other)
            for each in gone:
                self.where.discard(each.peer)
                self.assertNotIn(each, self.where.doors(hidden([self.door])))
