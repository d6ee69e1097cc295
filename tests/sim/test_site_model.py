"""The model of a web site accepts a loss without a warning only in the case that the manual names."""

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from tests.sim.site_model import Row, find_losses


class SilentLossTests(SynchronousTestCase):
    def row_for(self, stall, was_killed=True):
        """Return the row for a message that was sent at time 5, by a process that ended at time 6."""
        sender = SimpleNamespace(linked_at=[], warnings=[], received=[], was_killed=was_killed, ended_at=6)
        receiver = SimpleNamespace(warnings=[], received=[], stalls=[stall])
        send = SimpleNamespace(sender=sender, began_at=5, returned_at=5)
        [loss] = find_losses(SimpleNamespace(processes=[sender, receiver], missing=lambda: [(send, receiver)]))
        return loss.row

    def test_sender_that_is_killed_during_the_receivers_stall_explains_the_loss(self):
        self.assertIs(self.row_for((4, 7)), Row.HOLDERS_END)

    def test_sender_that_exits_normally_must_warn(self):
        self.assertIsNone(self.row_for((4, 7), was_killed=False))

    def test_stall_must_last_from_the_send_to_the_kill(self):
        self.assertEqual([self.row_for((4, 5.5)), self.row_for((5.5, 7))], [None, None])
