"""The table of offline peers in the delivery guarantees, and the retention of the sensor recipe, in virtual time."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.examples.test_recipes import config_of
from twisted_p2p import LAN, History
from twisted_p2p.testing import MemoryNetwork

HOUR = 3_600
HALF_A_DAY = attrs.evolve(LAN, retention_age=12.0 * HOUR)


class StoppedReceiverTests(SynchronousTestCase):
    def outage(self, hours, senders=2, config=LAN, history=None):
        """Each sender broadcasts every 8 hours. Return how many messages the receiver gets, and how many gaps."""
        network = MemoryNetwork(config=config)
        receiver, *others = network.node(history=history), *(network.node() for _ in range(senders))
        network.settle()
        network.kill(receiver)
        for _ in range(hours // 8):
            for node in others:
                network.result(node.broadcast("reading"))
            network.advance(30)
            for node in others:  # a suspension lets idle time pass quickly
                network.freeze(node)
            network.advance(8 * HOUR - 100)
            for node in others:
                network.thaw(node)
            network.advance(70)
        receiver, messages, gaps = network.restart(receiver), [], []
        receiver.on_message(messages.append)
        receiver.on_gap(gaps.append)
        network.advance(100)
        return len(messages), len(gaps)

    def test_after_three_days_it_gets_everything(self):
        self.assertEqual(self.outage(72), (18, 0))

    def test_beyond_the_retention_it_gets_the_rest_and_a_gap_per_sender(self):
        self.assertEqual(self.outage(72, config=HALF_A_DAY), (2, 2))

    def test_only_other_peer_of_a_sender_gets_everything(self):
        self.assertEqual(self.outage(72, senders=1, config=HALF_A_DAY), (9, 0))

    def test_retention_of_the_sensor_recipe_loses_nothing(self):
        config = config_of("sensor.py")
        self.assertEqual(self.outage(72, config=config, history=History()), (18, 0))


class VisitorTests(SynchronousTestCase):
    def test_message_that_only_a_departed_visitor_has_confirmed_survives_a_night(self):
        network = MemoryNetwork()
        sender, receiver = network.node(), network.node()
        network.settle()
        network.kill(receiver)
        visitor = network.node()
        network.advance(60)
        network.result(sender.broadcast("confirmed"))
        network.advance(30)
        network.result(visitor.stopService())
        network.result(sender.broadcast("unsent"))
        network.advance(30)
        self.assertEqual(sender.unsent().messages, 1)
        network.freeze(sender)
        network.advance(13 * HOUR)
        network.thaw(sender)
        network.advance(70)
        receiver, values, gaps = network.restart(receiver), [], []
        receiver.on_message(lambda message: values.append(message.value))
        receiver.on_gap(gaps.append)
        network.advance(100)
        self.assertEqual((values, len(gaps)), (["confirmed", "unsent"], 0))
