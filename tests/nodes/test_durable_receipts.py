"""A receipt that names no other peer waits for the local disk."""

import errno

from twisted.internet.defer import CancelledError
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import LogError
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.store.log.memory_log import MemoryLog
from twisted_p2p.testing import MemoryNetwork


class DurableReceiptTests(SynchronousTestCase):
    """A lone node, whose syncs and calls from other threads the test completes."""

    def setUp(self):
        self.network = MemoryNetwork()
        self.node = self.network.node()
        self.network.settle()
        self.syncs, self.calls, self.progress = [], [], []
        self.patch(MemoryLog, "when_synced", lambda log, notify: self.syncs.append(notify))
        internals_of(self.node).inquiries.call_from_thread = lambda *call: self.calls.append(call)

    def ask(self, timeout=10):
        asked = self.node.broadcast("sale").addCallback(self.node.who_has, timeout, self.progress.append)
        self.network.advance(1)
        return asked

    def finish_sync(self, error=None):
        self.syncs.pop()(error)
        function, *arguments = self.calls.pop()
        function(*arguments)

    def test_only_copy_is_confirmed_after_the_sync_also_to_the_progress_callback(self):
        asked = self.ask()
        self.assertNoResult(asked)
        self.assertEqual(self.progress, [])
        self.finish_sync()
        receipt = self.successResultOf(asked)
        self.assertEqual((receipt.only_copy, self.progress), (True, [receipt]))

    def test_receipt_waits_for_the_sync_at_its_timeout_too(self):
        other = self.network.node()
        self.network.settle()
        self.network.freeze(other)
        asked = self.ask(timeout=0)
        self.assertNoResult(asked)
        self.finish_sync()
        receipt = self.successResultOf(asked)
        self.assertEqual((receipt.waiting, self.progress), ((other.id,), [receipt]))

    def test_message_that_another_peer_has_needs_no_sync(self):
        other = self.network.node()
        self.network.settle()
        self.assertEqual((self.successResultOf(self.ask()).has, self.syncs), ((other.id,), []))

    def test_failed_sync_raises_log_error(self):
        asked = self.ask()
        self.finish_sync(OSError(errno.EIO, "Input/output error"))
        self.assertIn("Input/output error", str(self.failureResultOf(asked, LogError).value))
        self.assertEqual(self.progress, [])

    def test_cancelled_call_gets_no_receipt(self):
        asked = self.ask()
        asked.cancel()
        self.finish_sync()
        self.failureResultOf(asked, CancelledError)
        self.assertEqual(self.progress, [])

    def test_stop_returns_the_outcome_of_the_sync_without_a_further_turn_of_the_reactor(self):
        asked = self.ask()
        self.syncs.pop()(OSError(errno.EIO, "Input/output error"))
        self.node.stopService()
        self.failureResultOf(asked, LogError)
        function, *arguments = self.calls.pop()
        function(*arguments)  # the sync thread's own report comes too late, and is ignored

    def test_sync_that_has_ended_at_once_needs_no_call_from_a_thread(self):
        self.patch(MemoryLog, "when_synced", lambda log, notify: notify(None))
        self.assertEqual((self.successResultOf(self.ask()).only_copy, self.calls), (True, []))
