"""Tests for requests and responses that share a turn. The nodes have the real shell, on an in-memory reactor."""

import traceback
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.net.memory import Net
from twisted_p2p import Direct, LogError, Node, NotRunning, PeerLost
from twisted_p2p.net.tls import CoalescedWritesMixin
from twisted_p2p.nodes.direct_messaging import BATCH_THRESHOLD, MAX_BATCH


class BatchTests(SynchronousTestCase):
    """The caller has more than `BATCH_THRESHOLD` open requests, so further ones wait for the next reactor iteration."""

    def setUp(self) -> None:
        self.net, self.handled, self.held = Net(), list[Any](), list[Deferred[str]]()
        self.bob = Node(self.net.reactor, port=5050, genesis=True, plaintext=True)
        self.alice = Node(self.net.reactor, port=5051, plaintext=True)
        self.bob.on_direct(self.echo)
        self.bob.on_direct(self.hold, topic="hold")
        for node in self.bob, self.alice:
            node.startService()
        self.alice.join_network("127.0.0.1", 5050)
        self.net.run(5)
        self.open = [self.alice.ask(self.bob.peer, None, "hold", None) for _ in range(2 * BATCH_THRESHOLD)]
        self.net.run()

    def tearDown(self) -> None:
        for each in self.open:
            each.addErrback(lambda _: None)

    def echo(self, direct: Direct) -> Any:
        self.handled.append(direct.value)
        return direct.value

    def hold(self, direct: Direct) -> Deferred[str]:
        self.held.append(Deferred())
        return self.held[-1]

    def ask(self, *values: Any) -> list[Deferred[Any]]:
        return [self.alice.ask(self.bob.peer, value) for value in values]

    def break_log(self, node: Node) -> None:
        """Make the node's next commit fail."""

        def commit(log: object) -> None:
            if log is broken:
                patch.restore()
                raise LogError("The disk is full.")
            working(log)

        broken = node.shell.message_log
        working = type(broken).commit
        patch = self.patch(type(broken), "commit", commit)

    def assert_alice_recovers(self) -> None:
        self.net.run(30)
        [asked] = self.ask("again")
        self.net.run()
        self.assertEqual((self.successResultOf(asked), self.handled), ("again", ["again"]))

    def test_requests_of_one_iteration_take_few_turns_and_keep_their_order(self) -> None:
        before = [node.shell.tally.commits for node in (self.alice, self.bob)]
        asked = self.ask(*range(40))
        self.net.run()
        self.assertEqual([self.successResultOf(each) for each in asked], [*range(40)])
        self.assertEqual(self.handled, [*range(40)])
        for node, turns in zip((self.alice, self.bob), before, strict=True):
            self.assertLess(node.shell.tally.commits - turns, 10)

    def test_direct_message_keeps_its_place_among_requests(self) -> None:
        self.ask(1)
        self.alice.send(self.bob.peer, 2)
        self.ask(3)
        self.net.run()
        self.assertEqual(self.handled, [1, 2, 3])

    def test_full_batch_leaves_before_the_iteration_ends(self) -> None:
        self.ask(*range(MAX_BATCH + 1))
        self.net.settle()
        self.assertEqual(self.handled, [*range(MAX_BATCH)])

    def test_request_does_not_overtake_the_batch_once_the_other_requests_have_ended(self) -> None:
        self.ask(1)
        for each in self.open:
            each.cancel()
        self.ask(2)
        self.net.run()
        self.assertEqual(self.handled, [1, 2])

    def test_cancelled_request_is_not_sent_but_the_rest_of_its_batch_is(self) -> None:
        first, second, third = self.ask(1, 2, 3)
        second.cancel()
        self.failureResultOf(second, CancelledError)
        self.net.run()
        self.assertEqual((self.handled, self.successResultOf(first), self.successResultOf(third)), ([1, 3], 1, 3))

    def test_worker_sends_its_waiting_responses_before_it_leaves(self) -> None:
        self.held[0].callback("done")
        self.bob.stopService()
        self.net.settle()
        self.assertEqual(self.successResultOf(self.open[0]), "done")

    def test_caller_sends_its_waiting_messages_before_it_leaves_and_every_call_ends(self) -> None:
        sent = [self.alice.send(self.bob.peer, number) for number in range(3)]
        self.alice.stopService()
        self.net.settle()
        self.assertEqual(self.handled, [0, 1, 2])
        self.net.run(30)
        self.assertTrue(all(each.addErrback(lambda _: None).called for each in sent))
        self.failureResultOf(self.open[0], NotRunning, PeerLost)

    def test_every_request_of_a_turn_that_cannot_be_committed_fails_and_is_not_sent(self) -> None:
        asked = self.ask(1, 2, 3)
        self.break_log(self.alice)
        self.net.run()
        for each in asked:
            self.failureResultOf(each, PeerLost)
        self.assert_alice_recovers()

    def test_single_request_fails_in_the_same_way(self) -> None:
        for each in self.open:
            each.cancel()
        self.break_log(self.alice)
        self.failureResultOf(self.ask(1)[0], PeerLost)
        self.assert_alice_recovers()

    def test_waiting_requests_fail_with_the_error_of_a_log_that_has_failed_meanwhile(self) -> None:
        first, second, third = self.ask(1, 2, 3)
        first.addErrback(lambda failure: second.cancel() or failure)
        self.break_log(self.alice)
        self.assertRaises(LogError, self.alice.shell.run, lambda core, now: ())
        self.net.run()
        for each, error in (first, LogError), (second, CancelledError), (third, LogError):
            self.failureResultOf(each, error)
        self.assert_alice_recovers()

    def test_error_of_a_failed_log_does_not_grow_with_each_request(self) -> None:
        self.break_log(self.alice)
        self.assertRaises(LogError, self.alice.shell.run, lambda core, now: ())
        errors = [self.failureResultOf(self.ask(number)[0], LogError).value for number in range(50)]
        self.assertLess(len(traceback.extract_tb(errors[-1].__traceback__)), 10)

    def test_responses_of_a_turn_that_cannot_be_committed_are_reported_as_lost(self) -> None:
        for each in self.held:
            each.callback("done")
        self.break_log(self.bob)
        self.net.run(1)
        for each in self.open:
            self.failureResultOf(each, PeerLost)

    def test_response_leaves_before_the_next_queued_handler_blocks_the_reactor(self) -> None:
        def work(direct: Direct) -> None:
            self.net.settle()
            self.handled.append(sum(each.called for each in asked))

        self.bob.on_direct(work, concurrency=1)
        for each in self.held:
            each.callback("done")
        self.net.run()
        asked = self.ask(*range(10))
        self.net.run()
        self.assertEqual(self.handled, [*range(10)])


class ExpeditedWriteTests(SynchronousTestCase):
    def test_only_requests_and_responses_expedite_the_next_tls_write(self) -> None:
        net, expedited = Net(), list[object]()
        self.patch(CoalescedWritesMixin, "expedite_next_write", lambda end: expedited.append(end))
        bob, alice = Node(net.reactor, port=5050, genesis=True), Node(net.reactor, port=5051)
        bob.on_direct(lambda direct: direct.value)
        for node in bob, alice:
            node.startService()
        alice.join_network("127.0.0.1", 5050)
        net.run(5)
        expedited.clear()
        alice.broadcast(1)
        net.run(1)
        self.assertEqual(expedited, [])
        asked = alice.ask(bob.peer, 2)
        net.run()
        self.assertEqual((self.successResultOf(asked), len(set(expedited))), (2, 2))
