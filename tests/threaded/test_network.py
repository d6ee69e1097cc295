"""Tests for the blocking API, with a fake node that opens no sockets."""

import copy
import gc
import pickle
import queue
import threading
from typing import Any
from unittest import mock

from tests.fakenode import THREAD_TIMEOUT, A, FakeNode, NetworkCase, message, threaded
from tests.forked import in_child
from tests.systems import IS_WINDOWS, posix_only
from twisted_p2p.core.actions import Fork, Gap
from twisted_p2p.core.config import WAN
from twisted_p2p.errors import BadAddress, CannotListen, NotRunning, P2PError
from twisted_p2p.nodes.codec.messages import Message
from twisted_p2p.system.resource_usage import process_usage
from twisted_p2p.threaded.network import Network


class NetworkTests(NetworkCase):
    """The lifecycle and the callbacks of `Network`."""

    # --- lifecycle

    def test_start_listens_with_the_given_host_and_settings(self) -> None:
        self.peer = self.make("localhost", network="chat", config=WAN)
        self.peer.start()
        self.assertEqual(self.node.steps, ["listen", "start"])
        expected = {"port": 0, "interface": "127.0.0.1", "network": "chat", "config": WAN}
        nothing = {"data_dir": None, "synchronous": "NORMAL", "history": None, "plaintext": False, "proxy": None}
        nothing |= {
            "network_key": None,
            "network_key_file": None,
            "allow_file": None,
            "deny_file": None,
            "map_port": False,
            "open": False,
        }
        nothing |= {"advertise": None, "lan": False, "trust_lan": False, "genesis": False, "join": [], "about": None}
        self.assertEqual(self.node.arguments, expected | nothing)
        self.assertEqual(self.peer.port, 4711)
        self.assertEqual(self.peer.peer, A)
        self.assertEqual(self.peer.nodes_in_network, self.node.nodes_in_network)
        self.assertEqual(self.peer.connections, [])

    def test_unreachable_host_is_rejected_by_the_constructor(self) -> None:
        for host in ("", "::"):
            self.assertRaises(BadAddress, Network, host)
        self.make("::1").start(5)
        self.assertEqual(self.node.arguments["interface"], "::1")

    def test_wildcard_host_requires_a_specific_advertised_address(self) -> None:
        """This is the usual setup in a container."""
        for advertise, address in (("peer1", ("peer1", None)), ("192.0.2.7:80", ("192.0.2.7", 80))):
            self.make("0.0.0.0", advertise=advertise, join=["peers:5050"]).start()  # no socket is opened
            arguments = self.node.arguments
            self.assertEqual((arguments["interface"], arguments["advertise"]), ("0.0.0.0", address))
            self.assertEqual(arguments["join"], [("peers", 5050)])
        error = self.assertRaises(BadAddress, Network, "::")
        self.assertIn("advertise", str(error))
        self.assertRaises(BadAddress, Network, "192.0.2.7", advertise="0.0.0.0")

    def test_string_arguments_are_parsed_and_invalid_arguments_fail_immediately(self) -> None:
        wrong = {"plaintext": "maybe", "history": "1h", "network": "a b", "join": ["host"], "config": 7, "genesis": "x"}
        for name, value in wrong.items():
            self.assertRaises((TypeError, ValueError), Network, **{name: value})
        self.assertRaises(ValueError, self.peer.start, "x")
        for call in (self.peer.on_message, self.peer.on_change, self.peer.on_gap, self.peer.on_fork):
            self.assertRaises(TypeError, call, None)
        self.peer.start("5051")
        self.assertEqual(self.node.arguments["port"], 5051)
        self.assertEqual([*self.peer.messages(after="0", timeout="0")], [])
        self.assertRaises(TypeError, self.peer.messages, timeout="soon")
        self.assertRaises(TypeError, self.peer.join_network, "h", "7", timeout="soon")
        error = self.assertRaises(BadAddress, self.peer.join_network, "127.0.0.1:5050", 5)
        self.assertIn("To set a timeout, pass it by keyword: timeout=5.", str(error))

    def test_port_in_use_fails_start_without_leaking_threads(self) -> None:
        """Another port can be tried afterwards."""
        FakeNode.error = CannotListen("taken")
        threads = threading.active_count()
        error = self.assertRaises(CannotListen, self.peer.start, 5050)
        self.assertEqual(str(error), "taken")
        self.assertEqual(threading.active_count(), threads)
        FakeNode.error = None
        self.peer.start(5051)
        self.assertEqual(self.peer.port, 5051)

    def test_start_can_be_retried_after_a_thread_failed_to_start(self) -> None:
        start = threading.Thread.start
        for name in ("p2p network", "p2p callbacks"):

            def refuse(thread: threading.Thread, name: str = name) -> None:
                if thread.name == name:
                    raise RuntimeError("can't start new thread")
                start(thread)

            threads = threading.active_count()
            self.patch(threading.Thread, "start", refuse)
            self.assertRaises(RuntimeError, self.peer.start)
            self.patch(threading.Thread, "start", start)
            self.assertEqual(threading.active_count(), threads)
            self.assertRaises(NotRunning, self.peer.broadcast, "x")
        self.peer.start()
        self.assertEqual(self.peer.port, 4711)

    def test_stop_ends_all_threads_and_allows_a_restart(self) -> None:
        threads = threading.active_count()
        for _ in range(2):
            self.peer.start()
            self.assertGreater(threading.active_count(), threads)
            self.peer.stop()
            self.assertEqual(self.node.steps, ["listen", "start", "stop"])
            self.assertEqual(threading.active_count(), threads)
        self.assertIsNot(self.nodes[0], self.nodes[1])
        self.peer.stop()

    def test_repeated_start_and_stop_leaks_no_file_descriptors(self) -> None:

        def descriptors() -> float:
            self.nodes.clear()
            gc.collect()
            return process_usage()["open_fds"]

        before = descriptors()
        for _ in range(10):
            self.peer.start()
            self.peer.stop()
        # Windows counts all handles, and opens a few by itself. A leak would add at least one in each round.
        self.assertLessEqual(abs(descriptors() - before), 9 if IS_WINDOWS else 0)

    def test_calls_before_start_and_after_stop_raise_not_running(self) -> None:
        for _ in range(2):
            self.assertRaises(NotRunning, self.peer.broadcast, "x")
            self.assertRaises(NotRunning, self.peer.join_network)
            self.assertRaises(NotRunning, self.peer.reload)
            self.assertRaises(NotRunning, lambda: self.peer.port)
            self.assertEqual(self.peer.nodes_in_network, [])
            self.assertEqual(self.peer.connections, [])
            self.peer.start()
            self.peer.stop()

    def test_stop_with_a_timeout_does_nothing_if_the_peer_is_not_running(self) -> None:
        self.peer.stop(timeout=1)
        self.assertEqual(self.nodes, [])

    def test_stop_logs_a_failure_to_leave_unless_the_node_had_already_stopped(self) -> None:
        for error, count in (NotRunning(), 0), (P2PError("broken"), 1):
            self.peer.start()
            self.node.stopping = mock.Mock(side_effect=error)
            self.peer.stop()
            self.assertEqual(len(self.flushLoggedErrors()), count)

    def test_starting_a_running_peer_raises(self) -> None:
        self.peer.start()
        self.assertRaises(P2PError, self.peer.start)

    def test_running_finds_peers_without_a_reference(self) -> None:
        """References get lost, for example, when a notebook cell is run again."""
        before = Network.running()
        self.make().start()
        self.make().start()
        found = Network.running()[len(before) :]
        self.assertEqual(len(found), 2)
        for peer in found:
            peer.stop()
        self.assertEqual(Network.running(), before)
        self.assertEqual([node.steps[-1] for node in self.nodes], ["stop", "stop"])

    def test_context_manager_starts_and_stops_the_peer(self) -> None:
        with self.peer as peer:
            self.assertEqual(peer.port, 4711)
        self.assertEqual(self.node.steps[-1], "stop")
        self.peer.start(7)
        with self.peer as peer:
            self.assertEqual(peer.port, 7)
        self.assertRaises(NotRunning, lambda: self.peer.port)

    # --- forked processes

    @posix_only("Windows has no fork")
    def test_calls_in_a_forked_child_raise_not_running_with_advice(self) -> None:
        """The workers of a web server are such children."""
        self.peer.start()
        self.in_reactor(lambda: self.node.append_bundle("a", "b"))
        items = self.peer.messages(after=0)
        self.assertEqual(next(items).cursor, next(self.peer.messages(after=0)).cursor)
        # Hold all locks, as another thread might at the time of the fork.
        node_thread = self.node_thread
        with threaded(self.peer)._lock, node_thread.publishing._lock, node_thread._stopping:
            results = in_child(
                lambda: self.peer.broadcast("x"),
                self.peer.join_network,
                self.peer.reload,
                lambda: self.peer.port,
                lambda: self.peer.peer,
                lambda: self.peer.nodes_in_network,
                lambda: self.peer.connections,
                lambda: self.peer.bans,
                self.peer.messages,
                lambda: list(items),
                # These calls do nothing in the child.
                self.peer.stop,
                items.close,
                Network.running,
            )
        for error in results[:-3]:
            self.assertIsInstance(error, NotRunning)
            self.assertIn("Start a new peer after the fork", str(error))
        self.assertEqual(results[-3:], [None, None, []])
        # The parent is unaffected.
        self.assertEqual(len([*self.peer.messages(0, timeout=0)]), 2)
        self.assertEqual(self.node.steps, ["listen", "start"])

    @posix_only("Windows has no fork")
    def test_forked_child_can_start_and_stop_its_own_copy_of_the_peer(self) -> None:
        self.peer.start(7)

        def use() -> int:
            with self.peer as peer:
                self.assertEqual(Network.running(), [peer])
                peer.broadcast("x")
                return peer.port

        self.assertEqual(in_child(use, lambda: self.node.steps), [4711, ["listen", "start", "stop"]])
        self.assertEqual((self.peer.port, self.node.steps), (7, ["listen", "start"]))

    def test_pickling_or_copying_a_network_raises_with_advice(self) -> None:
        for send in (pickle.dumps, copy.copy):
            self.assertIn("Create and start a new one", str(self.assertRaises(TypeError, send, self.peer)))

    # --- interruption

    def test_ctrl_c_ends_publishing_threads_silently_with_system_exit(self) -> None:
        """The main thread gets NotRunning instead."""
        ends: queue.Queue[Any] = queue.Queue()

        def publish(count: int) -> None:
            try:
                while True:
                    self.peer.broadcast("x" * count)
            except BaseException as error:  # noqa: BLE001  # the test checks which exception is raised
                ends.put(type(error))

        def interrupt() -> None:
            with self.peer:
                self.node.accepts = False
                for count in range(3):
                    threading.Thread(target=publish, args=(count,), daemon=True).start()
                self.node.batches.get(timeout=THREAD_TIMEOUT)
                raise KeyboardInterrupt

        self.assertRaises(KeyboardInterrupt, interrupt)
        threading.Thread(target=publish, args=(1,), daemon=True).start()
        self.assertEqual([ends.get(timeout=THREAD_TIMEOUT) for _ in range(4)], [SystemExit] * 4)
        self.assertRaises(NotRunning, self.peer.broadcast, "x")

    def test_callback_that_broadcasts_during_stop_logs_no_error(self) -> None:
        gate = threading.Event()
        answered: queue.Queue[Any] = queue.Queue()

        def answer(message: Message) -> None:
            gate.wait(THREAD_TIMEOUT)
            answered.put(message.message)
            self.peer.broadcast("re: ")

        self.peer.on_message(answer)
        self.peer.start()
        self.in_reactor(lambda: self.node.messages_callback([message(1), message(2)]))
        self.node.stopping = gate.set
        self.peer.stop()
        self.assertEqual([answered.get(timeout=THREAD_TIMEOUT) for _ in range(2)], [1, 2])
        self.assertEqual(self.flushLoggedErrors(), [])

    # --- callbacks

    def test_callbacks_run_in_order_in_one_dedicated_thread(self) -> None:
        threads: list[threading.Thread] = []
        self.peer.on_message(lambda message: threads.append(threading.current_thread()))
        heard = self.received_queue()
        self.peer.start()
        later = self.received_queue()
        self.in_reactor(lambda: self.node.messages_callback([message(1), message(2)]))
        self.in_reactor(lambda: self.node.messages_callback([message(3)]))
        for results in (heard, later):
            self.assertEqual([results.get(timeout=THREAD_TIMEOUT) for _ in range(3)], [1, 2, 3])
        self.assertEqual(len(set(threads)), 1)
        self.assertNotIn(threads[0], (threading.current_thread(), self.node.thread))

    def test_gap_is_delivered_in_order_with_messages(self) -> None:
        heard = self.received_queue()
        self.peer.on_gap(heard.put)
        self.peer.start()
        gap = Gap(A, 1, 2, 3)
        self.in_reactor(lambda: self.node.messages_callback([message(1)]))
        self.in_reactor(lambda: self.node.gap(gap))
        self.in_reactor(lambda: self.node.messages_callback([message(4)]))
        self.assertEqual([heard.get(timeout=THREAD_TIMEOUT) for _ in range(3)], [1, gap, 4])

    def test_fork_is_delivered_to_on_fork(self) -> None:
        forks: queue.Queue[Any] = queue.Queue()
        self.peer.on_fork(forks.put)
        self.peer.start()
        fork = Fork(A, 1, 2, b"", b"")
        self.in_reactor(lambda: self.node.fork(fork))
        self.assertEqual(forks.get(timeout=THREAD_TIMEOUT), fork)

    def test_exception_or_system_exit_in_a_callback_is_logged_and_delivery_continues(self) -> None:
        error: BaseException
        for error in (ValueError("x"), SystemExit(3)):

            def fail(message: Message, error: BaseException = error) -> None:
                raise error

            self.peer.on_message(fail)
        heard = self.received_queue()
        self.peer.start()
        self.in_reactor(lambda: self.node.messages_callback([message(1), message(2)]))
        self.assertEqual([heard.get(timeout=THREAD_TIMEOUT) for _ in range(2)], [1, 2])
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 2)
        self.assertEqual(len(self.flushLoggedErrors(SystemExit)), 2)

    def test_callback_can_broadcast(self) -> None:
        self.peer.on_message(lambda message: self.peer.broadcast(f"re: {message.message}"))
        self.peer.start()
        self.in_reactor(lambda: self.node.messages_callback([message("a")]))
        self.assertEqual(self.node.batches.get(timeout=THREAD_TIMEOUT)[0], [b"re: a"])

    def test_stop_in_a_callback_drops_later_messages_and_logs_their_count(self) -> None:
        stopped: queue.Queue[Any] = queue.Queue()

        def stop(message: Message) -> None:
            self.peer.stop()
            stopped.put(message.message)

        self.peer.on_message(stop)
        self.peer.start()
        self.in_reactor(lambda: (self.node.messages_callback([message(1)]), self.node.messages_callback([message(2)])))
        self.assertEqual(stopped.get(timeout=THREAD_TIMEOUT), 1)
        self.assertRaises(NotRunning, self.peer.broadcast, "x")
        self.assertTrue(stopped.empty())
        self.assertEqual([event["n"] for event in self.log if "not delivered" in str(event.get("log_format"))], [1])

    def test_stop_delivers_messages_that_have_already_arrived(self) -> None:
        heard = self.received_queue()
        self.peer.start()
        self.in_reactor(lambda: self.node.messages_callback([message(number) for number in range(1000)]))
        self.peer.stop()
        self.assertEqual([heard.get_nowait() for _ in range(1000)], list(range(1000)))

    def test_peers_in_one_process_are_independent(self) -> None:
        self.peer.start()
        other = self.make()
        other.start()
        self.assertIsNot(self.nodes[0].thread, self.nodes[1].thread)
        self.assertIsNot(self.nodes[0].reactor, self.nodes[1].reactor)
        self.peer.stop()
        self.assertEqual(other.port, 4711)
