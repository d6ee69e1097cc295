"""Joining from another thread, on a node that is none."""

import queue
import signal
import threading

from tests.fakenode import PATIENCE, NetworkCase, message
from tests.systems import posix_only
from twisted_p2p.core.actions import Changed, Kind, Reason
from twisted_p2p.errors import JoinError, NotRunning


class JoinTests(NetworkCase):
    """`Network.join_network`."""

    def test_join(self) -> None:
        """`join_network` returns when we have joined."""
        self.peer.start()
        result = self.in_thread(self.peer.join_network)
        self.assertEqual(self.node.joins.get(timeout=PATIENCE), (None, None))
        self.in_reactor(lambda: self.node.joined.callback(None))
        self.assertIsNone(result.get(timeout=PATIENCE))

    def test_refused(self) -> None:
        """Without an address it is hopeless only once the node has found nobody else near it."""
        self.peer.start()
        result = self.in_thread(lambda: self.peer.join_network(timeout=None))
        self.node.joins.get(timeout=PATIENCE)
        refused = Changed(Kind.RETRY, "", "127.0.0.1", 5050, Reason.WRONG_NETWORK.value)
        self.in_reactor(lambda: self.node.change(refused))
        self.assertTrue(result.empty())
        self.node.is_refused = True
        self.in_reactor(lambda: self.node.change(refused))
        self.assertIn("127.0.0.1:5050 is not in the network p2p", str(result.get(timeout=PATIENCE)))

    def test_join_in_time(self) -> None:
        """When it takes too long, the error names the address and the last reason."""
        self.peer.start()
        self.node.reasons = [Reason.CLOSED, Reason.UNREACHABLE]
        error = self.assertRaises(JoinError, self.peer.join_network, "::1", 7, timeout=0.1)
        self.assertEqual(str(error), "Not joined within 0.1 s. Nobody answers at [::1]:7; is the genesis running?")
        self.assertIsNone(error.__context__)  # else its traceback would begin with another one

    def test_join_without_answer(self) -> None:
        """Where nothing is known about the reason, none is made up."""
        self.peer.start()
        error = self.assertRaises(JoinError, self.peer.join_network, "127.0.0.1", timeout=0.0)
        self.assertIn("could not be joined through 127.0.0.1:5050: no answer so far.", str(error))
        error = self.assertRaises(JoinError, self.peer.join_network, timeout=0.0)
        self.assertIn("Nobody was found so far.", str(error))

    def test_join_again(self) -> None:
        """After a failure it may be tried again."""
        self.peer.start()
        self.assertRaises(JoinError, self.peer.join_network, timeout=0.0)
        self.node.joins.get(timeout=PATIENCE)
        result = self.in_thread(lambda: self.peer.join_network(timeout=None))
        self.node.joins.get(timeout=PATIENCE)
        self.in_reactor(lambda: self.node.joined.callback(None))
        self.assertIsNone(result.get(timeout=PATIENCE))
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_join_hopeless(self) -> None:
        """Another network is no matter of time."""
        self.peer.start()
        self.node.reasons = [Reason.UNREACHABLE, Reason.WRONG_NETWORK, Reason.WRONG_NETWORK]
        error = self.assertRaises(JoinError, self.peer.join_network, "127.0.0.1", timeout=None)
        self.assertIn("127.0.0.1:5050 is not in the network p2p", str(error))
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_join_fails(self) -> None:
        """When a join has failed the node has given it up: it is what it was before when the error is raised."""
        self.peer.start()
        self.assertRaises(JoinError, self.peer.join_network, "127.0.0.1", 7, timeout=0.0)
        self.assertEqual(self.node.steps[2:], [("given up", "127.0.0.1", 7)])
        self.node.reasons = [Reason.OWN_ADDRESS]
        self.assertRaises(JoinError, self.peer.join_network, "127.0.0.1", 8, timeout=None)
        self.assertEqual(self.node.steps[3:], [("given up", "127.0.0.1", 8)])

    def test_in_a_network(self) -> None:
        """Who is in a network when the time is over has joined, whoever it was reached through."""
        self.peer.start()
        self.node.has_company = True
        self.peer.join_network(timeout=0.1)
        self.assertEqual(self.node.steps[2:], [])

    def test_back_soon(self) -> None:
        """A member that has just started again may find itself at its old seed's address: it is not hopeless."""
        self.peer.start()
        self.node.nodes_in_network.append({"ip_addr": "192.0.2.1", "port": 5050, "peer": "b" * 64})
        self.node.reasons = [Reason.OWN_ADDRESS]
        result = self.in_thread(lambda: self.peer.join_network(timeout=None))
        self.node.joins.get(timeout=PATIENCE)
        self.in_reactor(lambda: self.node.joined.callback(None))
        self.assertIsNone(result.get(timeout=PATIENCE))

    def test_several(self) -> None:
        """Of several addresses any will do, and as long as one may there is hope; the error names them all."""
        self.peer.start()
        contacts = ["192.0.2.1:1", ("192.0.2.2", 2)]
        result = self.in_thread(lambda: self.peer.join_network(contacts, timeout=None))
        self.assertEqual([self.node.joins.get(timeout=PATIENCE)[1] for _ in contacts], [1, 2])
        self.in_reactor(lambda: self.node.change(Changed(Kind.RETRY, "", "192.0.2.1", 1, "own-address")))
        self.assertTrue(result.empty())
        self.in_reactor(lambda: self.node.change(Changed(Kind.RETRY, "", "192.0.2.2", 2, "wrong-network")))
        error = result.get(timeout=PATIENCE)
        self.assertIsInstance(error, JoinError)
        self.assertIn("192.0.2.1:1 is this peer's own address", str(error))
        self.assertIn("192.0.2.2:2 is not in the network", str(error))
        result = self.in_thread(lambda: self.peer.join_network(contacts, timeout=None))
        for _ in contacts:
            self.node.joins.get(timeout=PATIENCE)
        self.in_reactor(lambda: self.node.joined.callback(None))
        self.assertIsNone(result.get(timeout=PATIENCE))

    def test_usual_addresses(self) -> None:
        """Without an address it waits for those that the peer was made with."""
        self.peer = self.make(join=["192.0.2.1:1"])
        self.peer.start()
        self.assertRaises(JoinError, self.peer.join_network, timeout=0.0)
        self.assertEqual(self.node.joins.get(timeout=PATIENCE), ("192.0.2.1", 1))
        self.assertRaises(JoinError, self.peer.join_network, port=9, timeout=0.0)
        self.assertEqual(self.node.joins.get(timeout=PATIENCE), ("127.0.0.1", 9))

    def test_changes(self) -> None:
        """`on_change` tells who comes and goes, in the order of things, in the thread of all callbacks."""
        seen: queue.Queue[tuple[object, threading.Thread]] = queue.Queue()
        self.peer.on_change(lambda change: seen.put((change, threading.current_thread())))
        self.peer.on_message(lambda message: seen.put((message.message, threading.current_thread())))
        self.peer.start()
        joined = Changed(Kind.JOINED, "b" * 64, "192.0.2.1", 1)
        self.in_reactor(lambda: self.node.change(joined))
        self.in_reactor(lambda: self.node.heard([message("hello")]))
        (first, one), (second, two) = (seen.get(timeout=PATIENCE) for _ in range(2))
        self.assertEqual((first, second), (joined, "hello"))
        self.assertIs(one, two)

    @posix_only("Windows has no SIGALRM")
    def test_other_timeout(self) -> None:
        """If a signal handler raises TimeoutError, as limits of jobs do, this is no matter of the join."""

        def ring(*_: object) -> None:
            raise TimeoutError("the job")

        self.peer.start()
        self.addCleanup(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, ring))
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        error = self.assertRaises(TimeoutError, self.peer.join_network, timeout=PATIENCE)
        self.assertEqual(str(error), "the job")
        self.in_reactor(lambda: None)
        self.assertEqual(self.node.steps[-1], ("given up", None, None))

    def test_join_and_stop(self) -> None:
        """Who waits to have joined is told when another thread stops the peer."""
        self.peer.start()
        result = self.in_thread(lambda: self.peer.join_network(timeout=None))
        self.node.joins.get(timeout=PATIENCE)
        self.peer.stop()
        self.assertIsInstance(result.get(timeout=PATIENCE), NotRunning)
