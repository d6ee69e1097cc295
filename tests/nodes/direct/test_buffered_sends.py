"""Direct messages across broken links, busy recipients, restarts and stops."""

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from tests.sim.direct_fuzz import reset_links
from twisted_p2p import LAN, AskError, Kind, MessageTooBig, NoAnswer, NoHandler, PeerAway, PeerLost, SendBufferFull
from twisted_p2p.core.direct import request_client, request_server
from twisted_p2p.core.direct.channel import RequestChannel
from twisted_p2p.core.links.access_policy import AccessPolicy
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.sends import sender
from twisted_p2p.testing import MemoryNetwork


class SendCase(SynchronousTestCase):
    """Ann sends to Bob, whose handler returns `self.result()`."""

    def setUp(self):
        self.network = MemoryNetwork()
        self.carol, self.ann, self.bob = (self.network.node() for _ in range(3))
        self.network.settle()
        self.got, self.failures, self.result = [], [], bool
        self.bob.on_direct(self.handle, "n")
        self.ann.on_send_failure(self.failures.append)

    def handle(self, message):
        self.got.append(message.value)
        return self.result()

    def hold(self):
        """Block the handler until the returned Deferred fires."""
        gate = Deferred()
        self.result = lambda: None if gate.called else gate
        return gate

    def send(self, values, topic="n", wait=False, **options):
        return [self.ann.send(self.bob.peer, each, topic, wait=wait, **options) for each in values]

    def errors(self):
        return [type(each.error) for each in self.failures]

    def assert_all_arrive(self, count, seconds=3):
        self.network.advance(seconds)
        self.assertEqual((self.got, self.failures), ([*range(count)], []))


class BrokenLinkTests(SendCase):
    def test_buffered_messages_return_at_once_and_survive_a_stall_that_closes_the_link(self):
        events = []
        self.ann.on_change(lambda change: events.append(change.kind))
        self.network.freeze(self.bob)
        self.assertEqual({*map(self.successResultOf, self.send(range(70)))}, {None})
        self.assertTrue(self.network.world.run_until(lambda: Kind.LINK_DOWN in events, 30))
        self.network.thaw(self.bob)
        self.assert_all_arrive(70)

    def test_queued_and_waiting_messages_before_a_buffered_one_survive_repeated_resets(self):
        gate, waiting = self.hold(), self.send(range(5), wait=True)
        self.send(range(5, 70))
        for _ in range(5):
            self.network.advance(0.5)
            reset_links(self.network, self.bob)
        gate.callback(None)
        self.assert_all_arrive(70)
        self.assertIsNone(self.successResultOf(waiting[-1]))

    def test_waiting_messages_fail_together_so_that_the_handler_gets_a_prefix(self):
        sent = self.send(range(70), wait=True)
        self.network.advance(0)
        reset_links(self.network, self.bob)
        self.assert_all_arrive(0)
        self.assertEqual([self.failureResultOf(each).type for each in sent], [PeerLost] * 56 + [PeerAway] * 14)

    def test_lost_confirmations_are_repeated_without_the_cache_but_a_lost_refusal_is_no_confirmation(self):
        self.patch(request_server, "_MAX_CACHED_RESPONSES", 0)
        self.network.world.cut(self.network._peers[self.bob], self.network._peers[self.ann], both=False)
        self.send(["refused"], "unknown")
        self.send(range(3))
        self.network.advance(0.5)
        reset_links(self.network, self.bob)
        self.network.heal()
        self.network.advance(3)
        self.assertEqual((self.got, [each.value for each in self.failures]), ([0, 1, 2], ["refused"]))

    def test_abandoned_messages_at_the_recipient_leave_room_for_requests(self):
        self.hold()
        self.bob.on_direct(lambda request: deferLater(self.network.world, 0.1), "ask")
        for each in self.send(range(57), wait=True):
            each.addErrback(bool)
        self.network.advance(0.5)
        reset_links(self.network, self.bob)
        asked = [self.ann.ask(self.bob.peer, 0, "ask") for _ in range(20)]
        self.assertEqual([*map(self.network.result, asked)], [None] * 20)

    def test_messages_that_are_buffered_while_dials_fail_arrive_afterwards(self):
        self.network.partition([self.ann], [self.bob])
        self.network.advance(9)
        self.send(range(3))
        self.network.advance(9)
        self.network.heal()
        self.assert_all_arrive(3, seconds=35)

    def test_ban_drops_the_queued_messages_of_its_peer(self):
        gate = self.hold()
        self.send(range(3))
        self.network.advance(1)
        self.bob.ban(self.ann.peer)
        self.network.advance(1)
        gate.callback(None)
        self.network.advance(1)
        self.assertEqual(self.got, [0])

    def test_messages_to_a_live_but_unreachable_peer_fail_in_the_end(self):
        self.patch(request_client, "_MAX_SETBACKS", 3)
        self.network.partition([self.ann], [self.bob])
        self.send([0])
        self.assertTrue(self.network.world.run_until(lambda: self.failures, 60))
        self.assertIn(self.bob.peer, [each.id for each in self.ann.peers])


class BusyRecipientTests(SendCase):
    def test_sender_waits_for_room_and_shuts_out_no_other_sender(self):
        self.patch(request_server, "MAX_OPEN_REQUESTS", 20)
        self.bob.on_direct(bool, "other")
        gate, sent = self.hold(), self.send(range(70), wait=True)
        self.network.advance(2)
        self.assertEqual(len(self.bob.shell.core.responder.open[self.ann.peer]), 10)
        self.network.result(self.carol.send(self.bob.peer, 0, "other"))
        gate.callback(None)
        self.assert_all_arrive(70)
        self.assertEqual({*map(self.successResultOf, sent)}, {None})

    def test_limit_per_peer_bounds_its_queued_messages(self):
        self.patch(request_server, "MAX_OPEN_PER_PEER", 5)
        self.hold()
        self.send(range(20))
        self.network.advance(1)
        self.assertEqual(len(self.bob.shell.core.responder.open[self.ann.peer]), 5)

    def test_small_message_does_not_pass_a_large_one_for_which_there_is_no_room(self):
        limit = self.patch(request_server, "MAX_OPEN_BYTES", 100)
        self.send(values := ["x" * 200, 1, 2])
        self.assert_all_arrive(0)
        limit.restore()
        self.network.advance(1)
        self.assertEqual(self.got, values)

    def test_full_buffer_raises_for_that_peer_only_until_messages_are_confirmed(self):
        self.patch(sender, "SEND_BUFFER", 3 * 1025)
        self.carol.on_direct(bool)
        self.send(range(3))
        self.assertRaises(SendBufferFull, self.send, ["too many"])
        self.ann.send(self.carol.peer, 0, wait=False)
        self.network.advance(1)
        self.send(range(3, 6))
        self.assert_all_arrive(6)

    def test_expired_messages_make_room_for_the_next(self):
        self.hold()
        self.send([0])
        self.send(range(56), timeout=1)
        self.send(["next"])
        self.network.advance(2)
        self.assertEqual(len(self.bob.shell.core.responder.open[self.ann.peer]), 1)

    def test_sender_that_has_lost_access_is_told_so(self):
        gate, [_, queued] = self.hold(), self.send(range(2), wait=True)
        self.network.advance(1)
        self.patch(AccessPolicy, "still_admits", lambda *_: False)
        gate.callback(None)
        self.assertIn("excludes this peer", str(self.assertRaises(AskError, self.network.result, queued)))

    def test_timeout_and_refusal_affect_only_their_own_message(self):
        gate = self.hold()
        self.send([0])
        [late] = self.send(["late"], wait=True, timeout=1)
        self.send([b"refused"], "unknown")
        self.send([1])
        self.network.advance(2)
        self.failureResultOf(late, NoAnswer)
        gate.callback(None)
        self.network.advance(1)
        self.assertEqual((self.got, self.errors()), ([0, 1], [NoHandler]))
        self.assertEqual(attrs.astuple(self.failures[0])[:3], (self.bob.peer, b"refused", "unknown"))


class DepartureTests(SendCase):
    def test_failure_of_the_peer_reports_each_message_and_logs_one_line(self):
        events = logged(self)
        self.network.kill(self.bob)
        self.send(range(70))
        self.network.advance(30)
        self.assertEqual([each.value for each in self.failures], [*range(70)])
        [line] = [each for each in texts(events) if "direct message" in each]
        self.assertIn(f"{self.bob.peer[:8]} has not confirmed 70 direct messages", line)

    def test_failed_message_fills_the_buffer_until_its_callback_has_returned(self):
        self.patch(sender, "MAX_UNREPORTED", 2 * 1025)
        internals_of(self.ann).sender.after_report = (returns := []).append
        self.network.result(self.bob.stopService())
        self.send(range(2))
        self.network.advance(1)
        self.assertRaises(SendBufferFull, self.send, [2])
        returns.pop()()
        self.send([3])
        self.network.advance(1)
        self.assertRaises(SendBufferFull, self.send, [4])

    def test_callback_can_resend_every_message_of_a_full_buffer(self):
        self.ann.on_send_failure(lambda failure: self.ann.send(failure.peer, failure.value, "late", wait=False))
        with self.assertRaises(SendBufferFull):
            for number in range(100):
                self.ann.send(self.bob.peer, [number, "x" * 240_000], "unknown", wait=False)
        self.bob.on_direct(lambda message: self.got.append(message.value[0]), "late")
        self.network.advance(30)
        self.assertEqual(self.got, [*range(number)])

    def test_reported_failures_free_the_buffer(self):
        self.patch(sender, "SEND_BUFFER", 1025)
        self.patch(sender, "MAX_UNREPORTED", 1025)
        self.network.result(self.bob.stopService())
        for number in range(3):
            self.send([number])
            self.network.advance(1)
        self.assertEqual([each.value for each in self.failures], [0, 1, 2])

    def test_expiring_messages_do_not_each_walk_the_buffer(self):
        walks, resumable = [], RequestChannel.resumable
        self.patch(RequestChannel, "resumable", lambda channel: walks.append(0) or resumable(channel))
        self.network.kill(self.bob)
        self.network.advance(0.5)
        self.send(range(200), timeout=2)
        self.network.advance(3)
        self.assertEqual(self.errors(), [NoAnswer] * 200)
        self.assertLess(len(walks), 10)
        self.assertEqual(self.ann.shell.core.requester.channels, {})

    def test_callback_that_resends_to_a_departed_peer_does_not_spin(self):
        self.network.result(self.bob.stopService())
        self.ann.on_send_failure(lambda failure: len(self.failures) < 100 and self.send([0]))
        self.send([0])
        self.network.advance(2.2)
        self.assertEqual(len(self.failures), 4)

    def test_quick_restart_is_one_join_and_the_new_run_gets_only_what_is_sent_from_then_on(self):
        self.hold()
        self.send(range(70))
        self.network.advance(1)
        self.ann.on_change(lambda change: change.kind is Kind.JOINED and self.send(["state"]))
        self.network.kill(self.bob)
        self.result = bool
        self.network.restart(self.bob).on_direct(self.handle)
        self.network.advance(10)
        self.assertEqual((self.got, self.errors()), ([0, "state"], [PeerLost] * 56 + [PeerAway] * 13))

    def test_new_incarnation_of_the_same_run_is_no_join_and_loses_no_message(self):
        gate, kinds = self.hold(), []
        self.ann.on_change(lambda change: kinds.append(change.kind))
        self.send(range(5))
        self.network.advance(1)
        self.bob.shell.core.membership.begin_incarnation()
        reset_links(self.network, self.bob)
        self.network.advance(3)
        gate.callback(None)
        self.assert_all_arrive(5)
        self.assertNotIn(Kind.JOINED, kinds)

    def stop(self, **options):
        began = self.network.world.now
        self.network.result(self.ann.stopService(**options))
        return self.network.world.now - began

    def test_stop_waits_for_as_long_as_messages_are_confirmed(self):
        self.result = lambda: deferLater(self.network.world, 5)
        self.send(range(3))
        [last] = self.send([3], wait=True)
        self.assertGreater(self.stop(), 15)
        self.assertIsNone(self.successResultOf(last))
        self.assert_all_arrive(4, seconds=0)

    def test_stop_waits_for_the_dial_of_a_last_message(self):
        self.network.advance(5)
        reset_links(self.network, self.bob)
        self.result = lambda: deferLater(self.network.world, 1)
        self.send(range(3))
        self.stop()
        self.assert_all_arrive(3, seconds=0)

    def test_stop_waits_for_a_large_message_on_a_slow_line(self):
        self.network.world.shape(self.network._peers[self.ann], 16_000)
        self.send(["x" * 240_000])
        self.assertGreater(self.stop(), 14)
        self.assertEqual((len(self.got), self.failures), (1, []))

    def test_stop_gives_up_on_a_stuck_handler_and_reports_the_rest(self):
        events = logged(self)
        self.hold()
        self.send(range(4))
        self.assertApproximates(self.stop(), LAN.leave_timeout + LAN.ping_timeout, 0.5)
        self.assertEqual([each.value for each in self.failures], [1, 2, 3])
        self.assertIn("has not confirmed 3 direct messages", "".join(texts(events)))

    def test_stop_does_not_take_a_stuck_handler_for_a_slow_line(self):
        self.hold()
        self.send([0, "x" * 240_000])
        self.assertLess(self.stop(), 11)

    def test_timeout_ends_the_wait_of_a_stop(self):
        self.hold()
        self.send(range(4))
        self.assertLess(self.stop(timeout=1), 1.5)

    def test_stop_does_not_wait_for_a_dead_recipient(self):
        self.network.kill(self.bob)
        self.send([0])
        self.assertLess(self.stop(), 1)
        self.assertEqual(len(self.failures), 1)


class AdviceTests(SendCase):
    def error_of(self, kind, call):
        return str(self.assertRaises(kind, self.network.result, call))

    def test_size_errors_name_the_ways_out_but_no_setting_for_a_fixed_limit(self):
        self.result = lambda: "x" * (LAN.message_max + 1)
        response = self.error_of(AskError, self.ann.ask(self.bob.peer, 0, "n"))
        self.flushLoggedErrors(MessageTooBig)
        for text in response, str(self.assertRaises(MessageTooBig, self.send, [self.result()])):
            self.assertEqual([word for word in ("message_max", "ask_stream", "share") if word not in text], [])
        for value in "x" * 20_000, b"x" * 20_000:
            self.assertNotIn("message_max", str(self.assertRaises(MessageTooBig, self.ann.ask_all, value)))

    def test_only_a_request_that_expires_behind_another_names_concurrency(self):
        self.result = Deferred
        first, second = (self.ann.ask(self.bob.peer, 0, "n", timeout) for timeout in (2, 1))
        self.assertIn("concurrency", self.error_of(NoAnswer, second))
        self.assertNotIn("concurrency", self.error_of(NoAnswer, first))

    def test_ping_timeout_names_a_machine_that_is_off_first(self):
        self.network.freeze(self.bob)
        self.assertIn(
            "does not respond. Its machine may be off", self.error_of(PeerLost, self.ann.ask(self.bob.peer, 0))
        )
