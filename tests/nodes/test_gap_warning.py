"""A program that takes messages, and is not told of gaps, gets a warning in its log."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p import LAN, Gap, Node
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.monitor.overview import NodeOverview


async def take(message) -> None:
    pass


class GapCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.network, self.events = MemoryNetwork(), logged(self)
        self.sender, self.receiver = self.network.node(), self.network.node()
        self.network.settle()

    def cause_gap(self, sender: Node | None = None) -> list[str]:
        """Let the receiver miss a message during a ban, and return the warnings about gaps so far."""
        sender, log = sender or self.sender, self.receiver.messages()
        self.receiver.ban(sender.id, seconds=2)
        for pause in 3, 5:
            sender.broadcast(0)
            self.network.advance(pause)
        self.assertIsInstance(self.network.result(anext(log)), Gap)
        log.close()
        return [text for text in texts(self.events) if "has missed messages" in text]


class GapWarningTests(GapCase):
    def test_warning_names_the_sender_and_the_remedy_but_no_cause(self) -> None:
        self.receiver.on_message(repr)
        [warning] = self.cause_gap()
        self.assertRegex(warning, f"of peer {self.sender.id[:8]}.* add an on_gap callback")
        self.assertNotRegex(warning, "retain|retention|invalid|ban")

    def test_batch_callback_is_warned(self) -> None:
        self.receiver.on_messages(repr)
        self.assertEqual(len(self.cause_gap()), 1)

    def test_coroutine_callback_is_warned(self) -> None:
        self.receiver.on_message(take)
        self.addCleanup(lambda: self.network.result(self.receiver.stopService()))
        self.assertEqual(len(self.cause_gap()), 1)

    def test_subscription_is_warned_only_without_its_own_gap_callback(self) -> None:
        self.receiver.subscribe("a", repr, on_gap=repr)
        self.assertEqual(self.cause_gap(), [])
        self.receiver.subscribe("b", repr)
        self.assertEqual(len(self.cause_gap()), 1)

    def test_gap_callback_replaces_the_warning_until_it_is_removed(self) -> None:
        self.receiver.on_message(repr)
        self.receiver.subscribe("a", repr)
        self.receiver.on_gap(ascii)
        self.assertEqual(self.cause_gap(), [])
        self.receiver.remove_callback(ascii)
        self.assertEqual(len(self.cause_gap()), 1)

    def test_gap_callback_of_the_health_monitor_does_not_replace_the_warning(self) -> None:
        NodeOverview(self.receiver, self.receiver.shell.clock.seconds, None)
        self.assertEqual(self.cause_gap(), [])
        self.receiver.on_message(repr)
        self.assertEqual(len(self.cause_gap()), 1)

    def test_program_that_only_sends_validates_or_uses_a_dictionary_is_not_warned(self) -> None:
        self.receiver.broadcast(1)
        self.receiver.validate(lambda message: True)
        self.receiver.dictionary("settings")
        self.assertEqual(self.cause_gap(), [])

    def test_peer_that_keeps_no_unsent_messages_like_a_web_worker_is_not_warned(self) -> None:
        self.network = MemoryNetwork(config=attrs.evolve(LAN, keep_unsent=0))
        self.sender, self.receiver = self.network.node(), self.network.node()
        self.network.settle()
        self.receiver.on_message(repr)
        self.assertEqual(self.cause_gap(), [])
