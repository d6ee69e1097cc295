"""Tests for applying the relay rate to file data in forwarded messages."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.natpuppet import NATPuppet, befriend
from tests.core.puppet import OWN, Line, Stage
from twisted_p2p.core.config import LAN
from twisted_p2p.core.direct.relay_throttle import MAX_QUEUED
from twisted_p2p.core.direct.request_server import MAX_OPEN_REQUESTS
from twisted_p2p.core.wire import LONG_LETTER_BYTES, Letter, Returned

RATE, LARGE = 500_000, 250_000


class ThrottleTests(SynchronousTestCase):
    """A relay with three neighbours behind NATs."""

    def start(self, rate: int = RATE, **settings: int) -> None:
        """Start the relay."""
        self.stage = Stage(attrs.evolve(LAN, relay_rate=rate, **settings))
        nat_peers = [NATPuppet(number, OWN) for number in (0x10, 0x20, 0x30)]
        self.ann, self.bob, self.eve = (befriend(self.stage, nat_peer, nat_peer.router) for nat_peer in nat_peers)

    def send(self, sender: Line, recipient: Line, *sizes: int) -> None:
        """Send relayed messages of the given sizes."""
        for size in sizes:
            sender.send(Letter(recipient.puppet.peer, sender.puppet.peer, "x" * size))

    def received(self, line: Line) -> list[int]:
        """Return the sizes of the messages that have arrived since the last call."""
        return [len(message.box) for message in line.take_kind(Letter)]

    def test_large_messages_share_the_relay_rate(self) -> None:
        """Two transfers together get the rate, plus one message each, and lose nothing."""
        self.start()
        self.send(self.ann, self.bob, *[LARGE] * 8)
        self.send(self.bob, self.eve, *[LARGE] * 8)
        self.stage.pass_time(4)
        early = sum(self.received(self.bob) + self.received(self.eve))
        self.assertTrue(4 * RATE <= early <= 4 * RATE + 3 * LARGE, early)
        self.stage.pass_time(4)
        self.assertEqual(early + sum(self.received(self.bob) + self.received(self.eve)), 16 * LARGE)

    def test_rate_zero_forwards_at_once(self) -> None:
        """`--relay-rate 0` sets no limit."""
        self.start(0)
        self.send(self.ann, self.bob, *[LARGE] * 4)
        self.assertEqual(self.received(self.bob), [LARGE] * 4)

    def test_short_message_waits_only_for_messages_of_its_own_sender(self) -> None:
        """Messages of one sender keep their order, and another peer's file does not delay a message."""
        self.start()
        self.send(self.ann, self.bob, LARGE, LARGE, 1)
        self.send(self.eve, self.bob, 2)
        self.assertEqual(self.received(self.bob), [LARGE, 2])
        self.stage.pass_time(1)
        self.assertEqual(self.received(self.bob), [LARGE, 1])

    def test_short_messages_of_all_senders_share_an_allowance_of_the_relay_rate(self) -> None:
        """A sender cannot evade the limit by splitting its data. It is paused, and loses nothing."""
        self.start(control_bytes_burst=100_000)
        began = self.stage.now
        for sender in (self.ann, self.eve) * 100:
            self.send(sender, self.bob, 3_800)
            while self.stage.pauses:
                self.stage.pass_time(self.stage.pauses.pop().seconds)
        self.assertEqual(self.received(self.bob), [3_800] * 200)
        self.assertApproximates(self.stage.now - began, (200 * 4_000 - 100_000) / RATE, 0.05)

    def test_sender_that_obeys_backpressure_loses_nothing(self) -> None:
        """A burst of long messages that exceeds the queue is slowed down, not returned."""
        self.start()
        for _ in range(40):
            self.send(self.ann, self.bob, LARGE)
            while self.stage.pauses:
                self.stage.pass_time(self.stage.pauses.pop().seconds)
        self.stage.pass_time(6)
        self.assertEqual((self.ann.take_kind(Returned), self.received(self.bob)), ([], [LARGE] * 40))

    def test_all_requests_that_the_recipient_may_have_open_wait_for_its_congested_link(self) -> None:
        self.start()
        sizes = [5_000] * 2 + [100] * MAX_OPEN_REQUESTS
        self.send(self.ann, self.bob, LARGE, *sizes)
        self.bob.take()
        self.bob.congest()
        self.stage.pass_time(1)
        self.bob.drain()
        self.stage.pass_time(1)
        self.assertEqual((self.ann.take_kind(Returned), self.bob.ended, self.received(self.bob)), ([], None, sizes))

    def test_full_queue_returns_messages(self) -> None:
        """The relay holds a few megabytes for one recipient, and still forwards another peer's message."""
        self.start()
        self.send(self.ann, self.bob, *[LARGE] * 30)
        returned = len(self.ann.take_kind(Returned))
        self.assertGreater(returned, 10)
        self.send(self.eve, self.bob, 2)
        self.assertEqual(self.received(self.bob), [LARGE, 2])
        self.stage.pass_time(10)
        self.assertEqual(1 + len(self.received(self.bob)) + returned, 30)

    def test_queue_of_a_closed_link_uses_no_rate(self) -> None:
        """Messages for a peer that has gone do not slow down other transfers."""
        self.start()
        self.send(self.ann, self.bob, *[LARGE] * 10)
        self.bob.close()
        self.send(self.ann, self.eve, *[LARGE] * 5)
        self.stage.pass_time(2.5)
        self.assertEqual(self.received(self.eve), [LARGE] * 5)

    def test_rate_zero_pauses_no_sender_of_short_messages(self) -> None:
        self.start(0, control_bytes_burst=100_000)
        self.send(self.ann, self.bob, *[3_800] * 50)
        self.assertEqual((self.stage.pauses, self.received(self.bob)), ([], [3_800] * 50))

    def test_tiny_messages_behind_a_large_one_are_returned_beyond_the_count_limit(self) -> None:
        self.start()
        self.send(self.ann, self.bob, LARGE, LARGE)
        self.ann.send(*[Letter(self.bob.puppet.peer, self.ann.puppet.peer, "")] * MAX_QUEUED)
        self.assertEqual(self.ann.take_kind(Returned), [Returned(self.bob.puppet.peer)])

    def test_long_letter_is_forwarded(self) -> None:
        self.start()
        self.send(self.ann, self.bob, LONG_LETTER_BYTES)
        self.assertEqual((self.ann.take_kind(Returned), self.received(self.bob)), ([], [LONG_LETTER_BYTES]))
