"""Tests for a holder's record of the first copies that it has uploaded."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.files.ledger import MAX_RESERVATION, UploadLedger

PART = ("file", 0)


class UploadLedgerTests(SynchronousTestCase):
    def setUp(self):
        self.ledger = UploadLedger()
        self.copy = self.ledger.on_started(PART, "a", 0)

    def test_travelling_part_is_reserved_against_other_peers_only(self):
        asked = (PART, "b"), (PART, "a"), (("file", 1), "b"), (("other", 0), "b")
        self.assertEqual([self.ledger.is_reserved(*each, 999) for each in asked], [True, False, False, False])

    def test_delivered_part_is_reserved_for_twice_its_transfer_time_up_to_a_limit(self):
        for took, until in (1, 3), (60, 60 + MAX_RESERVATION):
            self.ledger.on_delivered(self.copy, took)
            self.assertEqual([self.ledger.is_reserved(PART, "b", now) for now in (until - 0.1, until)], [True, False])

    def test_part_is_reserved_three_times_as_long_in_a_crowd(self):
        self.ledger.on_delivered(self.copy, 1, is_crowded=True)
        self.assertEqual([self.ledger.is_reserved(PART, "b", now) for now in (6.9, 7)], [True, False])

    def test_second_copy_is_a_first_copy_only_after_a_long_time(self):
        self.ledger.on_delivered(self.copy, 1)
        self.assertIsNone(self.ledger.on_started(PART, "b", 100))
        self.assertIsNotNone(self.ledger.on_started(PART, "b", 200))
        self.ledger.on_lost(self.copy)
        self.assertTrue(self.ledger.is_reserved(PART, "c", 200))

    def test_lost_copy_is_unsent_again(self):
        self.ledger.on_lost(self.copy)
        self.assertFalse(self.ledger.is_reserved(PART, "b", 0))
        self.assertIsNotNone(self.ledger.on_started(PART, "b", 0))

    def test_oldest_copies_are_forgotten(self):
        for number in range(1, 10_001):
            self.ledger.on_started(("file", number), "a", 0)
        self.assertEqual([self.ledger.is_reserved(("file", number), "b", 0) for number in (0, 1)], [False, True])
