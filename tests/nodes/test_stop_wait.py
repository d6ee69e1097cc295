"""A node without a data directory waits for its unsent messages when it stops, and logs what it discards."""

import signal
import time
from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.logger import LogLevel
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged
from tests.net.machines import MachinesCase
from twisted_p2p import LAN, AskError
from twisted_p2p.nodes import stop_wait
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.stop_wait import StopRequest
from twisted_p2p.nodes.wire_errors import STOPPING

WAITING = "This peer is stopping, and waits until another peer has its last 2 messages. Ctrl-C ends the wait."
DISCARDED = "has stopped, and discarded 2 messages that no other peer has confirmed: the wait was ended."


class StopRequestTests(SynchronousTestCase):
    def test_signal_is_a_copy_for_a_second_but_not_once_the_wait_is_logged(self) -> None:
        for leave_timeout, window in ((3, 1), (0.5, 0.5)):
            request = StopRequest(leave_timeout)
            before = time.monotonic()
            self.assertFalse(request.covers(before))
            request.record()
            self.assertTrue(request.covers(before + window - 0.01))
            self.assertFalse(request.covers(time.monotonic() + window))

    def test_copy_of_the_first_sigterm_during_a_shutdown_does_not_end_the_wait(self) -> None:
        clock, handlers, calls = Clock(), {}, []
        self.patch(stop_wait, "time", SimpleNamespace(monotonic=clock.seconds))
        signals = {**vars(signal), "getsignal": lambda _: print, "signal": handlers.__setitem__}
        self.patch(stop_wait, "signal", SimpleNamespace(**signals))
        reactor = SimpleNamespace(running=True, _stopped=True, sigTerm=print, callFromThread=lambda *_: calls.append(1))
        stop_wait.StopWait(reactor, SimpleNamespace(core=SimpleNamespace(config=LAN)), list).begin(None)
        for pause, ends in (5, 0), (0.5, 0), (1, 1):
            clock.advance(pause)
            handlers[signal.SIGTERM](signal.SIGTERM, None)
            self.assertEqual(len(calls), ends)


class StopWaitTests(MachinesCase):
    plaintext = True

    def setUp(self) -> None:
        super().setUp()
        machine = self.machine()
        self.hub = self.start(machine, genesis=True)
        self.node = self.start(machine, join=[self.hub.address])
        self.net.run(1)

    def send_into_the_void(self, node) -> None:
        for wire in self.net.wires:
            wire.cut = True
        node.broadcast_all(["a", "b"])

    def test_delivered_messages_are_not_reported(self) -> None:
        self.node.broadcast("last")
        stopped = self.node.stopService(timeout=60)
        self.net.run(0.5)
        self.successResultOf(stopped)
        self.assertEqual((self.received[self.hub], internals_of(self.node).wait.discarded), (["last"], 0))
        self.assertEqual([call for call in self.net.reactor.getDelayedCalls() if "StopWait" in repr(call.func)], [])

    def test_timeout_ends_the_wait_with_a_warning(self) -> None:
        events = logged(self)
        self.send_into_the_void(self.node)
        stopped = self.node.stopService(timeout=4)
        self.net.run(3.9)
        self.assertEqual(self.logged[-1], WAITING)
        self.net.run(0.3)
        self.assertEqual((self.logged[-1], events[-1]["log_level"]), (f"This peer {DISCARDED}", LogLevel.warn))
        self.net.run(2.1)
        self.successResultOf(stopped)

    def test_second_call_shortens_the_wait(self) -> None:
        self.send_into_the_void(self.node)
        self.node.stopService()
        self.net.run(1)
        self.node.stopService(timeout=0)
        self.net.run(0.2)
        self.assert_logged(DISCARDED)

    def test_invalid_timeout_leaves_the_node_running(self) -> None:
        self.assertRaises((TypeError, ValueError), self.node.stopService, timeout="soon")
        self.assert_delivers(self.node, self.hub, seconds=1)

    def stop_with_unsent_group_messages(self, ephemeral: bool) -> None:
        for node in (self.hub, self.node):
            group = node.group("photos", ephemeral=ephemeral)
            group.startService()
            joined = group.join_network()
            self.net.run(5)
            self.successResultOf(joined)
        self.send_into_the_void(group)
        self.node.stopService(timeout=1)
        self.net.run(1.2)
        self.assert_logged(f"The group photos {DISCARDED}")
        self.hub.stopService()
        self.net.run(6)

    def test_timeout_of_the_peer_covers_its_groups(self) -> None:
        self.stop_with_unsent_group_messages(ephemeral=False)
        self.assertEqual(internals_of(self.node).wait.discarded, 2)

    def test_ephemeral_messages_are_logged_but_fail_no_command(self) -> None:
        self.stop_with_unsent_group_messages(ephemeral=True)
        self.assertEqual(internals_of(self.node).wait.discarded, 0)


class RefusalTests(MachinesCase):
    """A worker's stop takes a while, because the messages of its group cannot be delivered."""

    plaintext = True

    def test_peer_and_group_refuse_requests_from_the_first_moment(self) -> None:
        machine, started = self.machine(), []
        caller = self.start(machine, genesis=True)
        worker = self.start(machine, join=[caller.address])
        groups = [node.group("photos") for node in (caller, worker)]
        for group in groups:
            group.startService()
            group.join_network()
            self.net.run(5)
        for node in (worker, groups[1]):
            node.on_direct(started.append, topic="jobs")
        self.patch(groups[0].shell.core.dispatcher, "_spread", SimpleNamespace(receive=lambda *_: None))
        groups[1].broadcast("never confirmed")
        stopped = worker.stopService(timeout=2)
        asked = [node.ask(worker.peer, 1, "jobs") for node in (caller, groups[0])]
        self.net.run(1)
        self.assertNoResult(stopped)
        self.assertEqual([str(self.failureResultOf(each, AskError).value) for each in asked], [STOPPING] * 2)
        self.assertEqual(started, [])
        self.net.run(4)
        self.successResultOf(stopped)
