"""Tests for delivery receipts: `Node.who_has`."""

from typing import Any

from twisted.internet.defer import CancelledError
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import LogError, Node, NotRunning, Receipt, UnknownMessage
from twisted_p2p.core.broadcast.receipts import Receipts
from twisted_p2p.testing import MemoryNetwork


class WhoHasTests(SynchronousTestCase):
    """Four nodes, of which the first broadcasts."""

    def setUp(self) -> None:
        self.network = MemoryNetwork(3)
        self.node, *self.others = [self.network.node() for _ in range(4)]
        self.network.settle()

    def ids(self, *nodes: Node) -> set[str]:
        return {node.peer for node in nodes}

    def test_receipt_lists_all_peers_promptly(self) -> None:
        began = self.network.world.now
        receipt = self.network.result(self.node.broadcast("hello").addCallback(self.node.who_has))
        self.assertEqual(set(receipt.has), self.ids(*self.others))
        self.assertTrue(receipt.complete)
        self.assertEqual(str(receipt), "3 of 3 have it")
        self.assertLess(self.network.world.now - began, 0.1)

    def test_receipt_can_be_requested_for_each_message_before_it_is_published(self) -> None:
        prepared = [self.node.prepare(text) for text in "abc"]
        sent = self.node.broadcast_prepared(prepared)
        receipts = [self.network.result(self.node.who_has(message.id)) for message in prepared]
        self.successResultOf(sent)
        self.assertEqual([str(receipt) for receipt in receipts], ["3 of 3 have it"] * 3)

    def test_frozen_peer_is_listed_as_waiting_and_then_as_gone(self) -> None:
        *there, frozen = self.others
        self.network.freeze(frozen)
        seen: list[Receipt] = []
        asked = self.node.broadcast("hello").addCallback(self.node.who_has, timeout=2, progress=seen.append)
        receipt = self.network.result(asked)
        self.assertEqual((set(receipt.has), set(receipt.waiting)), (self.ids(*there), self.ids(frozen)))
        self.assertEqual(str(receipt), "2 of 3 have it, 1 waiting")
        self.assertEqual(seen[-1], receipt)
        self.assertEqual(sorted(len(each.has) for each in seen), [len(each.has) for each in seen])
        asked = self.node.broadcast("hello").addCallback(self.node.who_has, timeout=None)
        self.assertEqual(str(self.network.result(asked)), "2 of 3 have it, 1 gone")

    def test_peer_that_resumes_during_the_wait_is_counted(self) -> None:
        self.network.freeze(self.others[0])
        asked = self.node.broadcast("hello").addCallback(self.node.who_has)
        self.network.advance(2)
        self.assertNoResult(asked)
        self.network.thaw(self.others[0])
        self.assertEqual(str(self.network.result(asked)), "3 of 3 have it")

    def test_peer_that_joined_after_the_broadcast_is_not_counted(self) -> None:
        sent = self.network.result(self.node.broadcast("hello"))
        self.network.node()
        self.network.settle()
        self.assertEqual(str(self.network.result(self.node.who_has(sent))), "3 of 3 have it")

    def test_timeout_starts_after_the_search_for_an_old_message(self) -> None:
        sent = self.network.result(self.node.broadcast("hello"))
        self.network.settle()

        def slow_ask(receipts: Receipts, *args: Any) -> None:
            receipts.turn.timers.after(2, lambda: ask(receipts, *args))

        ask = Receipts.ask
        self.patch(Receipts, "ask", slow_ask)
        self.assertEqual(str(self.network.result(self.node.who_has(sent, timeout=1))), "3 of 3 have it")

    def test_receipt_of_a_lone_peer_is_complete(self) -> None:
        network = MemoryNetwork()
        alone = network.node()
        receipt = network.result(alone.broadcast("hello").addCallback(alone.who_has))
        self.assertEqual((str(receipt), receipt.complete), ("no other peers were running", True))

    def test_foreign_unknown_or_malformed_message_id_is_rejected(self) -> None:
        sent = self.network.result(self.others[0].broadcast("hello"))
        for wrong in (sent, "0" * 64):
            self.assertRaises(UnknownMessage, self.network.result, self.node.who_has(wrong))
        self.assertRaises(ValueError, self.node.who_has, "hello")
        self.assertRaises(TypeError, self.node.who_has, 5)
        self.assertRaises(TypeError, self.node.who_has, sent, progress=5)

    def test_log_failure_fails_the_call_and_leaves_no_pending_state(self) -> None:

        def broken(call: object) -> None:
            raise LogError

        self.patch(self.node.shell, "run", broken)
        self.assertRaises(LogError, self.network.result, self.node.who_has("0" * 64))
        self.failureResultOf(self.node.ask_all(1), LogError)
        self.network.advance(60)
        self.assertEqual((self.node._Node__parts.inquiries._open, self.node._Node__parts.inquiries._polls), ({}, {}))

    def test_cancel_ends_progress_reports_and_stop_returns_the_latest_receipt(self) -> None:
        self.network.freeze(self.others[0])
        sent = self.network.result(self.node.broadcast("hello"))
        seen: list[Receipt] = []
        cancelled, stopped = self.node.who_has(sent, progress=seen.append), self.node.who_has(sent)
        self.network.advance(1)
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        reported = len(seen)
        for_ever = self.node.who_has(sent, timeout=None)
        self.network.advance(11)
        for_ever.cancel()
        self.failureResultOf(for_ever, CancelledError)
        self.network.advance(1)
        self.assertEqual(self.node.shell.core.receipts._queries, {}, "the core is still collecting receipts")
        self.node.stopService()
        self.assertEqual(len(seen), reported)
        self.successResultOf(stopped)
        self.assertRaises(NotRunning, self.node.who_has, sent)
