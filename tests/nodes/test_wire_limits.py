"""Values at the limits of the wire format, and the guard that withholds a frame beyond them."""

import os
import sys
from math import inf
from pathlib import Path

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests import withheld
from tests.logs import logged, texts
from twisted_p2p import LAN, DataDirError, History, NoHandler
from twisted_p2p.core import wire
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.settings import check_history
from twisted_p2p.sim.invariants import violations
from twisted_p2p.store.invitation_store import InvitationStore
from twisted_p2p.testing import MemoryNetwork

LONG_TOPIC = "x" * 63 + "\u095b"
"""A valid topic, which has 65 characters in NFC."""


class PairCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.ann, self.bob = self.network.node(), self.network.node()
        self.network.settle()


class HistoryTests(PairCase):
    def test_history_beyond_the_limit_of_the_wire_selects_everything(self) -> None:
        self.ann.broadcast("earlier")
        self.network.settle()
        for history in History(count=sys.maxsize), History(age=10**400), History(age=inf):
            received = []
            self.network.node(history=history).on_message(received.append)
            self.network.advance(5)
            self.assertEqual(([each.value for each in received], self.ann.bans), (["earlier"], []))

    def test_only_the_field_beyond_the_limit_is_changed(self) -> None:
        most = wire.NUMBER_MAX
        for given, wanted in ((5, most + 1), (5, most)), ((most + 1, 5), (most, 5)), ((inf, most), (inf, most)):
            self.assertEqual(check_history(History(*given)), History(*wanted))


class LongTopicTests(PairCase):
    def test_service_whose_topic_nfc_lengthens_is_found_and_disturbs_no_other(self) -> None:
        topics = [LONG_TOPIC, "resize", "x" * wire.TOPIC_MAX]
        for topic in topics:
            self.bob.on_direct(lambda request: request.value, topic=topic)
        calls = [self.ann.ask_any(topic, topic) for topic in topics]
        self.assertEqual([*map(self.network.result, calls)], topics)

    def test_worker_that_joins_after_a_failed_call_is_found(self) -> None:
        self.assertRaises(NoHandler, self.network.result, self.ann.ask_any(1, LONG_TOPIC))
        self.network.node().on_direct(lambda request: "ok", topic=LONG_TOPIC)
        self.network.settle()
        self.assertEqual(self.network.result(self.ann.ask_any(1, LONG_TOPIC)), "ok")


class SignedValueTests(PairCase):
    def test_invalid_own_record_leaves_the_previous_one_current(self) -> None:
        peer = self.network.world.peers[0]
        before = peer.core.membership.own
        peer.describe('nick="')
        self.network.advance(5)
        self.assertTrue(withheld.take())
        self.assertEqual((peer.core.membership.own, self.bob.bans), (before, []))

    def test_invitation_that_would_prevent_the_next_start_is_not_stored(self) -> None:
        os.makedirs(folder := Path(self.mktemp()))
        too_long = Invitation([("::1", port) for port in range(1, 200)])
        self.assertRaises(DataDirError, InvitationStore(folder).save, too_long)
        self.assertIsNone(InvitationStore(folder).invitation)


class LeaveNoteTests(SynchronousTestCase):
    def test_longest_paused_timeout_gives_valid_leave_notes(self) -> None:
        network = MemoryNetwork(config=attrs.evolve(LAN, paused_timeout=1e18))
        nodes = [network.node() for _ in range(4)]
        network.settle()
        for node in nodes[:3]:
            node.broadcast("x")
            network.advance(1)
            network.result(node.stopService())
        self.assertEqual((withheld.take(), nodes[3].bans), ([], []))


class GuardTests(PairCase):
    def send(self, frame: wire.Frame) -> int:
        """Send a frame from Ann to Bob, and return the number of frames that Ann has withheld."""
        peer = self.network.world.peers[0]
        (link,) = peer.core.links.by_id.values()
        peer.core.links.send(link, frame)
        self.network.advance(10)
        self.assertEqual((link.end, self.bob.bans), (None, []))
        return peer.core.turn.counts["frames_withheld"]

    def test_invalid_frame_is_withheld_counted_and_logged(self) -> None:
        events = logged(self)
        self.assertEqual(self.send(wire.Ping(wire.NUMBER_MAX + 1)), 1)
        (warning,) = texts(events)
        self.assertIn(f"{self.bob.id} {withheld.WARNING}", warning)
        self.assertRaisesRegex(AssertionError, "(?s)withheld: 1.*links.send", withheld.check)

    def test_frame_at_the_limit_is_sent(self) -> None:
        self.assertEqual(self.send(wire.Ping(wire.NUMBER_MAX)), 0)

    def test_simulator_reports_a_withheld_frame_even_after_a_restart(self) -> None:
        self.send(wire.Ping(-1))
        withheld.take()
        self.network.kill(self.ann)
        self.network.restart(self.ann)
        (found,) = violations(self.network.world, checks=())
        self.assertIn("withheld", found)

    def test_length_and_depth_are_checked_as_the_receiver_does(self) -> None:
        ping = wire.encode(wire.Ping(1))
        self.assertEqual([wire.is_acceptable(ping, len(ping) - less) for less in (0, 1)], [True, False])
        deep = ping[:-1] + b',"x":' + b"[" * wire.FRAME_DEPTH + b"]" * wire.FRAME_DEPTH + b"}"
        self.assertFalse(wire.is_acceptable(deep, wire.LINE_MAX))
