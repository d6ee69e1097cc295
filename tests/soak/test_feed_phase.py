"""Tests of the checks in the soak test's phase with full logs."""

from twisted.trial.unittest import SynchronousTestCase

from tests.soak.feed_phase import find_disorder, live_since


def message(seq, sent=1.0, at=1.0):
    return {"op": "item", "t": at, "first": seq, "last": seq, "sent": sent}


def gap(first, last):
    return {"op": "item", "t": 1.0, "first": first, "last": last, "sent": None}


class OrderTests(SynchronousTestCase):
    def test_gap_and_messages_of_one_bundle_are_in_order(self):
        self.assertEqual(find_disorder([message(1), message(1), gap(2, 8), message(9)]), [])

    def test_silent_loss_and_repetition_are_reported(self):
        found = find_disorder([message(1), message(3), message(2)])
        self.assertEqual(found, ["bundle 3 follows 1", "bundle 2 follows 3"])


class LiveTests(SynchronousTestCase):
    def test_reader_is_live_from_the_end_of_its_last_pause(self):
        history = [message(seq, sent=at - 0.1, at=at) for seq, at in enumerate((1, 2, 20, 22, 24))]
        self.assertEqual(live_since(history, 25), 20)

    def test_reader_that_has_stopped_or_reads_only_old_messages_is_not_live(self):
        self.assertIsNone(live_since([message(1, sent=10, at=10)], 25))
        self.assertIsNone(live_since([message(1, sent=10, at=25), gap(2, 8)], 25))
