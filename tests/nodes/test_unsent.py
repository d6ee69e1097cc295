"""A program can tell which of its messages have left the machine: `Node.unsent`, and receipts for old messages."""

from unittest.mock import patch

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p import LAN, UnknownMessage, Unsent
from twisted_p2p.testing import MemoryNetwork


class UnsentCase(SynchronousTestCase):
    config = LAN

    def setUp(self) -> None:
        self.network = MemoryNetwork(config=self.config)
        self.hub, self.sensor = self.network.node(), self.network.node()
        self.network.settle()

    def cut_off(self) -> None:
        self.network.partition([self.hub], [self.sensor])
        self.network.advance(45)

    def restart(self) -> None:
        self.network.kill(self.sensor)
        self.sensor = self.network.restart(self.sensor)

    def send(self, *values: object) -> list[str]:
        sent: list[str] = self.network.result(self.sensor.broadcast_all(values))
        return sent


class UnsentTests(UnsentCase):
    def test_messages_are_unsent_across_a_restart_until_a_neighbour_has_them(self) -> None:
        self.cut_off()
        self.send(1, 2, 3)
        self.network.advance(30)
        self.restart()
        self.send(4)
        unsent = self.sensor.unsent()
        self.assertEqual((unsent.messages, round(unsent.age)), (4, 30))
        self.network.heal()
        self.network.advance(60)
        self.assertEqual(self.sensor.unsent(), Unsent())

    def test_message_counts_from_its_broadcast_until_its_receipt(self) -> None:
        sent = self.sensor.broadcast("hello")
        self.assertEqual(self.sensor.unsent().messages, 1)
        receipt = self.network.result(sent.addCallback(self.sensor.who_has))
        self.assertEqual((receipt.only_copy, self.sensor.unsent()), (False, Unsent()))

    def test_message_from_before_the_first_join_has_no_age(self) -> None:
        network = MemoryNetwork()
        founder = network.node()
        network.result(founder.broadcast("hello"))
        network.advance(30)
        self.assertEqual((founder.unsent().skipped, round(founder.unsent().age)), (0, 30))
        network.node()
        network.settle()
        self.assertEqual(founder.unsent(), Unsent(messages=1, skipped=1))

    def test_dictionary_writes_are_not_counted(self) -> None:
        self.cut_off()
        self.sensor.dictionary("scores")["ann"] = 1
        self.network.advance(1)
        self.assertEqual(self.sensor.unsent(), Unsent())

    def test_large_backlog_is_counted_in_steps_after_a_restart(self) -> None:
        self.cut_off()
        for _ in range(20):
            self.send(1, 2, 3)
        with patch.multiple("twisted_p2p.core.broadcast.backlog", _COUNT_BYTES=1, _READ_BYTES=1, _BLOCK_BUNDLES=8):
            self.restart()
            self.assertIn(self.sensor.unsent().messages, range(20, 60))
            self.network.advance(1)
            self.assertEqual(self.sensor.unsent().messages, 60)


class FullLogTests(UnsentCase):
    config = attrs.evolve(LAN, retention_count=5)

    def test_loss_of_the_only_copy_is_counted_and_logged(self) -> None:
        self.cut_off()
        for number in range(8):
            self.send(number)
        events = logged(self)
        self.network.advance(60)
        self.assertIn("no other peer has confirmed (bundles since the start: 3)", " ".join(texts(events)))
        self.assertEqual((self.sensor.unsent().messages, self.sensor.unsent().dropped), (5, 3))


class OldReceiptTests(UnsentCase):
    def test_lone_sender_sees_that_it_has_the_only_copy(self) -> None:
        self.network.result(self.hub.stopService())
        self.network.advance(5)
        (sent,) = self.send("reading")
        receipt = self.network.result(self.sensor.who_has(sent))
        self.assertEqual((receipt.complete, receipt.only_copy), (True, True))
        self.hub = self.network.restart(self.hub)
        self.network.advance(30)
        receipt = self.network.result(self.sensor.who_has(sent))
        self.assertEqual((receipt.has, receipt.only_copy), ((self.hub.peer,), False))

    def test_receipt_is_available_for_each_message_after_a_restart(self) -> None:
        sent = [*self.send(1, 2), *self.send(3)]
        self.restart()
        self.network.advance(10)
        for message in sent:
            self.assertEqual(self.network.result(self.sensor.who_has(message)).has, (self.hub.peer,))
        unknown = f"{int(sent[-1], 16) + 1:064x}"
        self.assertRaises(UnknownMessage, self.network.result, self.sensor.who_has(unknown))

    def test_search_in_the_log_may_outlast_the_timeout(self) -> None:
        self.cut_off()
        sent = [self.send(number)[0] for number in range(5)]
        self.restart()
        with patch("twisted_p2p.core.broadcast.receipts._SEARCH_BYTES", 1):
            self.assertTrue(self.network.result(self.sensor.who_has(sent[-1], timeout=0)).only_copy)
