"""Tests for what holds at the moment when a join completes."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import History
from twisted_p2p.testing import MemoryNetwork


class JoinedTests(SynchronousTestCase):
    def test_contacted_peer_lists_the_newcomer_even_if_it_is_no_neighbour(self) -> None:
        network = MemoryNetwork(latency=(0.001, 0.05))
        genesis, were_neighbours = network.node(), set[bool]()
        for _ in range(8):
            newcomer = network.node()
            network.result(newcomer.when_ready())
            self.assertIn(newcomer.id, [peer.id for peer in genesis.peers])
            were_neighbours.add(genesis.id in [each["peer"] for each in newcomer.connections])
        self.assertEqual(were_neighbours, {True, False})

    def test_callback_added_after_the_join_gets_the_history_although_the_contacted_peer_hangs(self) -> None:
        network, received = self.join_with_hanging_contact(History(count=10))
        network.advance(20)
        self.assertEqual(received, ["ready", "earlier"])

    def test_handler_added_after_the_join_answers_a_neighbour_although_the_contacted_peer_hangs(self) -> None:
        network, received = self.join_with_hanging_contact(None)
        self.newcomer.when_ready().addCallback(lambda _: self.newcomer.on_direct(lambda request: "welcome"))
        network.advance(1)
        self.assertEqual(network.result(self.member.ask(self.newcomer.id, "hello")), "welcome")
        self.assertEqual(received, ["ready"])

    def test_join_completes_once_the_link_to_a_hanging_contacted_peer_has_timed_out(self) -> None:
        network, received = self.join_with_hanging_contact(None)
        network.advance(1)
        self.assertEqual(received, [])
        network.advance(20)
        self.assertEqual(received, ["ready"])

    def join_with_hanging_contact(self, history: History | None) -> tuple[MemoryNetwork, list[Any]]:
        """Freeze the genesis once it has referred the newcomer to another member."""
        network, received = MemoryNetwork(), list[Any]()
        genesis, member = network.node(), network.node()
        network.settle()
        member.broadcast("earlier")
        network.settle()
        newcomer = network.node(history=history)
        self.member, self.newcomer = member, newcomer

        def on_ready(_: None) -> None:
            received.append("ready")
            newcomer.on_message(lambda message: received.append(message.value))

        newcomer.when_ready().addCallback(on_ready)
        network.world.run_until(lambda: len(newcomer.shell.core.links.by_id) > 1, 5)
        network.freeze(genesis)
        return network, received
