"""Tests for joining from another thread, with a fake node."""

import queue
import signal
import threading
from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.fakenode import THREAD_TIMEOUT, FakeNode, NetworkCase, message
from tests.logs import logged, texts
from tests.systems import posix_only
from twisted_p2p.core.actions import Changed, Kind, Reason
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.errors import JoinError, NotRunning
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.threaded.joining import JoinTracker


class JoinTests(NetworkCase):
    """`Network.join_network`."""

    def test_join_network_returns_once_the_node_has_joined(self) -> None:
        self.peer.start()
        result = self.in_thread(self.peer.join_network)
        self.assertEqual(self.node.joins.get(timeout=THREAD_TIMEOUT), (None, None))
        self.in_reactor(lambda: self.node.joined.callback(None))
        self.assertIsNone(result.get(timeout=THREAD_TIMEOUT))

    def test_join_without_address_fails_early_only_if_discovery_finds_no_other_peer(self) -> None:
        self.peer.start()
        result = self.in_thread(lambda: self.peer.join_network(timeout=None))
        self.node.joins.get(timeout=THREAD_TIMEOUT)
        refused = Changed(Kind.RETRY, "", "127.0.0.1", 5050, Reason.WRONG_NETWORK.value)
        self.in_reactor(lambda: self.node.change(refused))
        self.assertTrue(result.empty())
        self.node.is_refused = True
        self.in_reactor(lambda: self.node.change(refused))
        self.assertIn("127.0.0.1:5050 is not in the network p2p", str(result.get(timeout=THREAD_TIMEOUT)))

    def test_timeout_error_names_the_address_and_the_last_reason(self) -> None:
        self.peer.start()
        self.node.reasons = [Reason.CLOSED, Reason.UNREACHABLE]
        error = self.assertRaises(JoinError, self.peer.join_network, "::1", 7, timeout=0.1)
        self.assertEqual(
            str(error), "Could not join within 0.1 s. No peer is reachable at [::1]:7; is the genesis running?"
        )
        self.assertIsNone(error.__context__)  # otherwise the traceback would start with an unrelated exception

    def test_timeout_error_invents_no_reason_if_none_is_known(self) -> None:
        self.peer.start()
        error = self.assertRaises(JoinError, self.peer.join_network, "127.0.0.1", timeout=0.0)
        self.assertIn("Cannot join the network through 127.0.0.1:5050: no response yet.", str(error))
        error = self.assertRaises(JoinError, self.peer.join_network, timeout=0.0)
        self.assertIn("No peer has been found yet.", str(error))

    def test_join_can_be_retried_after_a_failure(self) -> None:
        self.peer.start()
        self.assertRaises(JoinError, self.peer.join_network, timeout=0.0)
        self.node.joins.get(timeout=THREAD_TIMEOUT)
        result = self.in_thread(lambda: self.peer.join_network(timeout=None))
        self.node.joins.get(timeout=THREAD_TIMEOUT)
        self.in_reactor(lambda: self.node.joined.callback(None))
        self.assertIsNone(result.get(timeout=THREAD_TIMEOUT))
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_wrong_network_fails_without_waiting_for_the_timeout(self) -> None:
        self.peer.start()
        self.node.reasons = [Reason.UNREACHABLE, Reason.WRONG_NETWORK, Reason.WRONG_NETWORK]
        error = self.assertRaises(JoinError, self.peer.join_network, "127.0.0.1", timeout=None)
        self.assertIn("127.0.0.1:5050 is not in the network p2p", str(error))
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_failed_join_is_cancelled_at_the_node_before_the_error_is_raised(self) -> None:
        self.peer.start()
        self.assertRaises(JoinError, self.peer.join_network, "127.0.0.1", 7, timeout=0.0)
        self.assertEqual(self.node.steps[2:], [("given up", "127.0.0.1", 7)])
        self.node.reasons = [Reason.OWN_ADDRESS]
        self.assertRaises(JoinError, self.peer.join_network, "127.0.0.1", 8, timeout=None)
        self.assertEqual(self.node.steps[3:], [("given up", "127.0.0.1", 8)])

    def test_join_succeeds_at_the_timeout_if_connected_through_another_peer(self) -> None:
        self.peer.start()
        self.node.has_company = True
        self.peer.join_network(timeout=0.1)
        self.assertEqual(self.node.steps[2:], [])

    def test_own_address_is_not_fatal_for_a_node_that_knows_other_members(self) -> None:
        """A restarted member may find itself at the address of its old seed."""
        self.peer.start()
        self.node.nodes_in_network.append({"ip_addr": "192.0.2.1", "port": 5050, "peer": "b" * 64})
        self.node.reasons = [Reason.OWN_ADDRESS]
        result = self.in_thread(lambda: self.peer.join_network(timeout=None))
        self.node.joins.get(timeout=THREAD_TIMEOUT)
        self.in_reactor(lambda: self.node.joined.callback(None))
        self.assertIsNone(result.get(timeout=THREAD_TIMEOUT))

    def test_join_through_several_addresses_fails_only_when_all_have_failed(self) -> None:
        """The error names every address."""
        self.peer.start()
        contacts = ["192.0.2.1:1", ("192.0.2.2", 2)]
        result = self.in_thread(lambda: self.peer.join_network(contacts, timeout=None))
        self.assertEqual([self.node.joins.get(timeout=THREAD_TIMEOUT)[1] for _ in contacts], [1, 2])
        self.in_reactor(lambda: self.node.change(Changed(Kind.RETRY, "", "192.0.2.1", 1, "own-address")))
        self.assertTrue(result.empty())
        self.in_reactor(lambda: self.node.change(Changed(Kind.RETRY, "", "192.0.2.2", 2, "wrong-network")))
        error = result.get(timeout=THREAD_TIMEOUT)
        self.assertIsInstance(error, JoinError)
        self.assertIn("192.0.2.1:1 is this peer's own address", str(error))
        self.assertIn("192.0.2.2:2 is not in the network", str(error))
        result = self.in_thread(lambda: self.peer.join_network(contacts, timeout=None))
        for _ in contacts:
            self.node.joins.get(timeout=THREAD_TIMEOUT)
        self.in_reactor(lambda: self.node.joined.callback(None))
        self.assertIsNone(result.get(timeout=THREAD_TIMEOUT))

    def test_join_without_address_uses_the_join_setting(self) -> None:
        self.peer = self.make(join=["192.0.2.1:1"])
        self.peer.start()
        self.assertRaises(JoinError, self.peer.join_network, timeout=0.0)
        self.assertEqual(self.node.joins.get(timeout=THREAD_TIMEOUT), ("192.0.2.1", 1))
        self.assertRaises(JoinError, self.peer.join_network, port=9, timeout=0.0)
        self.assertEqual(self.node.joins.get(timeout=THREAD_TIMEOUT), ("127.0.0.1", 9))

    def test_changes_and_messages_are_delivered_in_order_in_one_thread(self) -> None:
        seen: queue.Queue[tuple[object, threading.Thread]] = queue.Queue()
        self.peer.on_change(lambda change: seen.put((change, threading.current_thread())))
        self.peer.on_message(lambda message: seen.put((message.message, threading.current_thread())))
        self.peer.start()
        joined = Changed(Kind.JOINED, "b" * 64, "192.0.2.1", 1)
        self.in_reactor(lambda: self.node.change(joined))
        self.in_reactor(lambda: self.node.messages_callback([message("hello")]))
        (first, one), (second, two) = (seen.get(timeout=THREAD_TIMEOUT) for _ in range(2))
        self.assertEqual((first, second), (joined, "hello"))
        self.assertIs(one, two)

    @posix_only("Windows has no SIGALRM")
    def test_timeout_error_from_a_signal_handler_propagates_and_cancels_the_join(self) -> None:
        """Job time limits are often implemented in this way."""

        def ring(*_: object) -> None:
            raise TimeoutError("the job")

        self.peer.start()
        self.addCleanup(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, ring))
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        error = self.assertRaises(TimeoutError, self.peer.join_network, timeout=THREAD_TIMEOUT)
        self.assertEqual(str(error), "the job")
        self.in_reactor(lambda: None)
        self.assertEqual(self.node.steps[-1], ("given up", None, None))

    def test_stop_from_another_thread_fails_a_pending_join_with_not_running(self) -> None:
        self.peer.start()
        result = self.in_thread(lambda: self.peer.join_network(timeout=None))
        self.node.joins.get(timeout=THREAD_TIMEOUT)
        self.peer.stop()
        self.assertIsInstance(result.get(timeout=THREAD_TIMEOUT), NotRunning)


class JoinTrackerTests(SynchronousTestCase):
    """Joins in virtual time."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.node = FakeNode(self.clock, port=0)
        self.tracker = JoinTracker(self.node, self.clock)
        self.node.on_change(self.tracker.on_change)

    def test_join_that_fails_at_once_leaves_no_timer(self) -> None:
        self.node.reasons = [Reason.WRONG_NETWORK]
        self.failureResultOf(self.tracker.join([("192.0.2.1", 1)], 5), JoinError)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_join_that_keeps_failing_logs_the_cause_once(self) -> None:
        events, counts = logged(self), []
        joining = self.tracker.join([("127.0.0.1", 5050)], 30)
        for _ in range(3):
            self.node.change(Changed(Kind.RETRY, "", "127.0.0.1", 5050, Reason.UNREACHABLE.value))
            counts.append(len(texts(events)))
            self.clock.advance(10)
        self.assertEqual(counts, [0, 1, 1])
        self.assertIn("No peer is reachable at 127.0.0.1:5050", texts(events)[0])
        self.failureResultOf(joining, JoinError)

    def test_invitation_whose_key_no_member_has_proven_fails_although_the_peer_has_company(self) -> None:
        network = MemoryNetwork()
        inviter = network.node()
        network.settle()
        self.node.has_company, self.node.accept = True, lambda line: None
        self.node.screening = SimpleNamespace(unverified_keys=[b"new key"])
        joining = self.tracker.join(read_invitation(inviter.invite()), 5)
        self.clock.advance(5)
        self.failureResultOf(joining, JoinError)


class AdviceTests(SynchronousTestCase):
    """A join that times out tells how to start alone, but only if absent peers are the cause."""

    ABSENT = "192.0.2.1", 5050

    def setUp(self) -> None:
        self.network = MemoryNetwork()

    def error_of(self, node, *addresses, reason=None) -> str:
        tracker = JoinTracker(node, node.shell.clock)
        node.on_change(tracker.on_change)
        joining = tracker.join(addresses, 0.5)
        if reason is not None:
            tracker.on_change(Changed(Kind.RETRY, "", *self.ABSENT, reason.value))
            node.remove_callback(tracker.on_change)
        return str(self.assertRaises(JoinError, self.network.result, joining))

    def former_member(self):
        other, node = self.network.node(), self.network.node()
        self.network.settle()
        self.network.kill(node)
        self.network.kill(other)
        return self.network.restart(node)

    def test_former_member_is_told_to_omit_the_call(self) -> None:
        self.assertIn(
            "omit join_network, and pass the address as join=", self.error_of(self.former_member(), self.ABSENT)
        )

    def test_former_member_that_has_another_problem_gets_no_advice(self) -> None:
        self.assertNotIn("join=", self.error_of(self.former_member(), self.ABSENT, reason=Reason.CLOSED))

    def test_genesis_on_loopback_is_told_how_to_listen_for_its_seeds_on_other_machines(self) -> None:
        for host, is_told in ("127.0.0.1", True), ("192.0.2.2", False):
            node = FakeNode(clock := Clock(), port=5050)
            node.settings, node.address = SimpleNamespace(genesis=True, join=[self.ABSENT]), (host, 5050)
            node.links = SimpleNamespace(seeds=SimpleNamespace(failures={}))
            node.baseline = SimpleNamespace(lists_itself=lambda: False)
            tracker = JoinTracker(node, clock)
            joining = tracker.join([], 5)
            tracker.on_change(Changed(Kind.RETRY, "", *self.ABSENT, Reason.UNREACHABLE.value))
            clock.advance(5)
            text = str(self.failureResultOf(joining, JoinError).value)
            self.assertIn(f"includes its own address. This peer is at {host}:5050.", text)
            self.assertEqual("This peer is at 127.0.0.1:5050. To listen for other machines" in text, is_told)

    def test_first_join_gets_no_advice_because_its_address_may_be_wrong(self) -> None:
        self.assertNotIn("join=", self.error_of(self.network.node(), self.ABSENT))
