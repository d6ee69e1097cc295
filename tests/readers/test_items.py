"""The comparison of a reader with the log finds each kind of difference."""

from twisted.trial.unittest import SynchronousTestCase

from tests.readers.items import Item, View, differences


def message(origin, seq, *marks):
    return Item("message", origin, 1, seq, seq, f"{origin}{seq}", marks=frozenset(marks))


A1, B1, A2 = LOG = [message("a", 1), message("b", 1, "early"), message("a", 2)]


class DifferenceTests(SynchronousTestCase):
    def test_lost_repeated_reordered_and_unmarked_messages_differ(self):
        for got, found in (
            (LOG, []),
            ([A1, A2], ["lacks b1"]),
            ([*LOG, message("a", 3)], ["also has a3"]),
            ([*LOG, A2], ["repeats an item"]),
            ([A1, A2, B1], ["has the order a1 a2 b1"]),
            ([A1, message("b", 1), A2], ["b1 has marks frozenset(), not frozenset({'early'})"]),
        ):
            self.assertEqual(differences(got, LOG, View()), found)

    def test_archive_keeps_only_the_order_of_streams_and_of_replies(self):
        view = View(archive=True)
        self.assertEqual(differences([B1, A1, A2], LOG, view), [])
        self.assertEqual(differences([B1, A1, A2], LOG, view, [("a1", "b1")]), ["has b1 before a1"])
        self.assertEqual(differences([A2, A1, B1], LOG, view), ["has the order a2 a1"])

    def test_overflow_needs_a_gap_for_each_dropped_message_before_the_next_message(self):
        view, (gap_a, gap_b) = View(newest=lambda items: items[-1:]), (Item("gap", each, 1, 1, 1) for each in "ab")
        self.assertEqual(differences([gap_a, gap_b, A2], LOG, view), [])
        self.assertEqual(differences([gap_a, A2, gap_b], LOG, view), ["has no gap for b1"])
        self.assertEqual(differences([gap_a, gap_b], LOG, view), ["lacks a2"])
