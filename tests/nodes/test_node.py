"""Tests for the lifecycle, broadcasts and callbacks of `Node`."""

import json
from typing import Any

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.test_testing import received_by
from twisted_p2p import LAN, Changed, Kind, Message, MessageTooBig, Node, NotJSON, NotRunning
from twisted_p2p.core.actions import Gap
from twisted_p2p.core.address_parsing import address_text
from twisted_p2p.core.config import Config
from twisted_p2p.core.wire import History, batches_of
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.world import World


class NodeCase(SynchronousTestCase):
    """Nodes in a simulated network."""

    def setUp(self) -> None:
        self.world = World(1)
        self.peers: dict[Node, SimPeer] = {}

    def node(self, config: Config = LAN, **options: Any) -> Node:
        """Return a node that has not been started."""
        peer = self.world.add(config=config)
        node = Node(self.world, shell=lambda reactor, settings: peer, config=config, **options)
        self.peers[node] = peer
        return node

    def pair(self) -> tuple[Node, Node]:
        """Return a genesis, and a second node that has joined through it."""
        one = self.node(genesis=True)
        one.startService()
        two = self.node(join=[one.address])
        two.startService()
        self.world.run(3)
        self.successResultOf(two.when_ready())
        return one, two


class LifecycleTests(NodeCase):
    """A node starts, joins and stops."""

    def test_when_listening_fires_once_the_port_is_open(self) -> None:
        node = self.node(genesis=True)
        waiting = node.when_listening()
        self.assertNoResult(waiting)
        node.startService()
        self.successResultOf(waiting)
        self.successResultOf(node.when_listening())

    def test_privileged_start_opens_the_port_only_once(self) -> None:
        """A privileged port must be opened before twistd drops its privileges."""
        node = self.node(genesis=True)
        node.privilegedStartService()
        self.successResultOf(node.when_listening())
        self.assertEqual(list(self.world.listening.values()), [self.peers[node]])
        node.startService()
        self.successResultOf(node.when_ready())

    def test_when_ready_fires_after_the_join_and_immediately_for_a_genesis(self) -> None:
        one = self.node(genesis=True)
        one.startService()
        self.successResultOf(one.when_ready())
        two = self.node(join=[one.address])
        waiting = two.when_ready()
        two.startService()
        self.assertNoResult(waiting)
        self.world.run(3)
        self.successResultOf(waiting)
        self.successResultOf(two.when_ready())

    def test_lone_node_joins_when_join_network_is_called(self) -> None:
        one = self.node(genesis=True)
        one.startService()
        two = self.node()
        two.startService()
        self.world.run(5)
        self.assertEqual(len(two.nodes_in_network), 1)
        joined = two.join_network(*one.address)
        self.world.run(3)
        self.successResultOf(joined)
        self.assertEqual(len(two.nodes_in_network), 2)

    def test_join_is_retried_until_the_genesis_starts(self) -> None:
        one = self.node(genesis=True)
        two = self.node(join=[self.peers[one].address])
        two.startService()
        self.world.run(20)
        self.assertNoResult(two.when_ready())
        one.startService()
        self.world.run(30)
        self.successResultOf(two.when_ready())

    def test_cancelling_when_ready_does_not_stop_the_join(self) -> None:
        one = self.node(genesis=True)
        one.startService()
        two = self.node(join=[one.address])
        waiting = two.when_ready()
        two.startService()
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        self.world.run(3)
        self.successResultOf(two.when_ready())

    def test_calls_before_the_start_raise_not_running(self) -> None:
        node = self.node()
        self.assertRaises(NotRunning, node.broadcast, "x")
        self.assertRaises(NotRunning, node.broadcast_all, ["x"])
        self.assertRaises(NotRunning, node.join_network)
        self.assertRaises(NotRunning, node.reload)

    def test_stopped_node_leaves_the_network_and_raises_not_running(self) -> None:
        one, two = self.pair()
        changes: list[Changed] = []
        one.on_change(changes.append)
        stopped = two.stopService()
        self.world.run(5)
        self.successResultOf(stopped)
        self.assertRaises(NotRunning, two.broadcast, "x")
        self.assertRaises(NotRunning, two.join_network)
        self.assertEqual([node["peer"] for node in one.nodes_in_network], [one.peer])
        self.assertEqual([c.kind for c in changes if c.peer == two.peer], [Kind.LEFT, Kind.LINK_DOWN])

    def test_messages_broadcast_in_the_turn_of_the_stop_are_delivered(self) -> None:
        one, two = self.pair()
        received = received_by(one)
        sent = [two.broadcast(number) for number in range(3)]
        stopped = two.stopService()
        self.world.run(5)
        self.successResultOf(stopped)
        self.assertEqual(received, [0, 1, 2])
        for broadcast in sent:
            self.successResultOf(broadcast)


class ArgumentTests(NodeCase):
    """Arguments are validated before any resource is opened."""

    def test_addresses_ports_and_flags_may_be_strings(self) -> None:
        """They often come from a command line or a configuration file."""
        one = self.node(genesis="yes")
        one.startService()
        two = self.node(join=[address_text(*one.address)], genesis="no", port="0", advertise="peer.example:7")
        two.startService()
        self.world.run(3)
        self.successResultOf(two.when_ready())

    def test_invalid_settings_and_arguments_raise_immediately(self) -> None:
        for options in (
            {"plaintext": "maybe"}, {"genesis": "maybe"}, {"join": [5050]}, {"join": ["host"]}, {"port": "x"},
            {"interface": "host:5050"}, {"advertise": "Ann's-PC"}, {"network": None}, {"history": History(age=-5)},
            {"synchronous": "maybe"},
        ):  # fmt: skip
            self.assertRaises((TypeError, ValueError), self.node, **options)
        node = self.node()
        for call in (node.on_message, node.on_messages, node.on_change, node.on_gap, node.on_fork):
            self.assertRaises(TypeError, call, None)
        self.assertRaises(TypeError, node.broadcast_all, "hello")
        self.assertRaises(TypeError, node.broadcast_all, frozendict(a=1))
        self.assertRaises(TypeError, node.messages, after=0.5)
        self.assertRaises(ValueError, node.join_network, "host:5050", "5050")


class BroadcastTests(NodeCase):
    """A broadcast reaches all other peers."""

    def test_json_values_arrive_unchanged_in_order_with_id_origin_and_time(self) -> None:
        one, two = self.pair()
        messages: list[Message] = []
        one.on_message(messages.append)
        values = ["text", 5, 1.5, True, None, [1, [2]], {"a": {"b": []}}, "\U0001f600"]
        ids = [two.broadcast(value) for value in values]
        self.world.run(1)
        self.assertEqual([message.message for message in messages], values)
        self.assertEqual([message.id for message in messages], [self.successResultOf(i) for i in ids])
        self.assertEqual({message.origin for message in messages}, {two.peer})
        self.assertEqual({message.title for message in messages}, {"#BROADCAST"})
        for message in messages:
            self.assertRegex(message.id, "^[0-9a-f]{64}$")
            self.assertLess(abs(message.time - self.world.now), 2)

    def test_sender_does_not_receive_its_own_broadcast(self) -> None:
        one, two = self.pair()
        received = received_by(two)
        two.broadcast("x")
        self.world.run(1)
        self.assertEqual(received, [])
        self.assertEqual(len(one.nodes_in_network), 2)

    def test_broadcasts_of_one_turn_share_a_bundle(self) -> None:
        """They therefore need only one signature."""
        one, two = self.pair()
        messages: list[Message] = []
        one.on_message(messages.append)
        for number in range(100):
            two.broadcast(number)
        self.world.run(1)
        two.broadcast("later")
        self.world.run(1)
        self.assertEqual([message.seq for message in messages], [1] * 100 + [2])

    def test_broadcasts_within_a_millisecond_share_a_group_with_a_rounded_time(self) -> None:
        one, two = self.pair()
        two.broadcast_all(["a", "b"])
        two.broadcast("c")
        self.world.run(0.0123456)
        two.broadcast_all(["d"])
        self.world.run(1)
        lines = [entry.line for entry in self.peers[one].log.entries(0, 1 << 20) if entry.line is not None]
        groups = [json.loads(group) for line in lines for group in batches_of(line)]
        self.assertEqual([group["values"] for group in groups], [["a", "b", "c"], ["d"]])
        for group in groups:
            self.assertEqual(group["time"], round(group["time"], 3))

    def test_broadcast_all_keeps_the_order_and_returns_all_ids(self) -> None:
        one, two = self.pair()
        received = received_by(one)
        ids = two.broadcast_all(["a", "b", "a"])
        self.world.run(1)
        self.assertEqual(received, ["a", "b", "a"])
        self.assertEqual(len(set(self.successResultOf(ids))), 3)

    def test_broadcast_all_sends_nothing_if_one_value_is_invalid(self) -> None:
        one, two = self.pair()
        received = received_by(one)
        self.assertRaises(NotJSON, two.broadcast_all, ["a", object(), "b"])
        self.world.run(1)
        self.assertEqual(received, [])

    def test_oversized_message_raises_with_the_limit_and_is_not_sent(self) -> None:
        one, two = self.pair()
        received = received_by(one)
        error = self.assertRaises(MessageTooBig, two.broadcast, "x" * LAN.message_max)
        self.assertIn(str(LAN.message_max), str(error))
        two.broadcast("y" * (LAN.message_max - 200))
        self.world.run(1)
        self.assertEqual([len(message) for message in received], [LAN.message_max - 200])

    def test_broadcasts_of_a_lone_node_are_accepted(self) -> None:
        node = self.node(genesis=True)
        node.startService()
        sent = [node.broadcast(number) for number in range(1000)]
        self.world.run(1)
        self.assertEqual(len([self.successResultOf(s) for s in sent]), 1000)

    def test_broadcast_before_the_join_is_delivered_after_it(self) -> None:
        one = self.node(genesis=True)
        one.startService()
        received = received_by(one)
        two = self.node(join=[one.address])
        two.startService()
        two.broadcast("early")
        self.world.run(5)
        self.assertEqual(received, ["early"])

    def test_cancelled_broadcast_is_still_sent(self) -> None:
        one, two = self.pair()
        received = received_by(one)
        broadcast = two.broadcast("x")
        broadcast.cancel()
        self.failureResultOf(broadcast, CancelledError)
        two.broadcast("y")
        self.world.run(1)
        self.assertEqual(received, ["x", "y"])


class NotificationTests(NodeCase):
    """The events and the state that the application sees."""

    def test_every_callback_gets_every_message_singly_or_in_batches(self) -> None:
        one, two = self.pair()
        single, lists = received_by(one), list[list[Any]]()
        again = received_by(one)
        one.on_messages(lambda messages: lists.append([message.message for message in messages]))
        two.broadcast("a")
        two.broadcast("b")
        self.world.run(1)
        self.assertEqual((single, again, lists), (["a", "b"], ["a", "b"], [["a", "b"]]))

    def test_node_counts_sent_and_queued_messages(self) -> None:
        one, _ = self.pair()
        one.broadcast_all(["a", "b"])
        self.assertEqual((one.said, one.waiting), (0, 2))
        self.world.run(1)
        self.assertEqual((one.said, one.waiting), (2, 0))

    def test_failing_message_callback_is_logged_and_delivery_continues(self) -> None:
        one, two = self.pair()

        def fail(message: Message) -> None:
            raise RuntimeError(message.message)

        one.on_message(fail)
        received = received_by(one)
        two.broadcast("a")
        two.broadcast("b")
        self.world.run(1)
        self.assertEqual(received, ["a", "b"])
        self.assertEqual([str(failure.value) for failure in self.flushLoggedErrors(RuntimeError)], ["a", "b"])
        self.assertEqual(len(two.nodes_in_network), 2)

    def test_failing_change_callback_is_logged_and_delivery_continues(self) -> None:
        one, two = self.pair()
        changes: list[Changed] = []
        one.on_change(lambda changed: 1 / 0)
        one.on_change(changes.append)
        two.stopService()
        self.world.run(5)
        self.assertEqual(len(changes), 2)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 2)

    def test_callback_can_broadcast(self) -> None:
        one, two = self.pair()
        received = received_by(two)
        one.on_message(lambda message: one.broadcast(f"re: {message.message}"))
        two.broadcast("a")
        self.world.run(1)
        self.assertEqual(received, ["re: a"])

    def test_callback_can_stop_the_node(self) -> None:
        one, two = self.pair()
        stopped: list[Deferred[None]] = []
        one.on_message(lambda message: stopped.append(one.stopService()))
        two.broadcast("stop")
        self.world.run(5)
        self.successResultOf(stopped[0])
        self.assertEqual([node["peer"] for node in two.nodes_in_network], [two.peer])

    def test_on_change_reports_join_link_and_failure(self) -> None:
        one = self.node(genesis=True)
        one.startService()
        changes: list[Changed] = []
        one.on_change(changes.append)
        two = self.node(join=[one.address])
        two.startService()
        self.world.run(5)
        results = [(change.kind, change.peer) for change in changes]
        self.assertEqual(sorted(results), sorted([(Kind.JOINED, two.peer), (Kind.LINK_UP, two.peer)]))
        joined = next(change for change in changes if change.kind is Kind.JOINED)
        self.assertEqual((joined.ip_addr, joined.port), two.address)
        del changes[:]
        self.peers[two].kill()
        self.world.run(30)
        self.assertEqual([change.kind for change in changes], [Kind.LINK_DOWN, Kind.FAILED])

    def test_expired_messages_are_reported_as_a_gap_and_the_rest_arrives(self) -> None:
        config = attrs.evolve(LAN, retention_count=5)
        one = self.node(config, genesis=True)
        one.startService()
        two = self.node(config, join=[one.address])
        two.startService()
        self.world.run(3)
        gaps: list[Gap] = []
        one.on_gap(gaps.append)
        received = received_by(one)
        self.world.cut(self.peers[one], self.peers[two])
        for number in range(20):
            two.broadcast(number)
            self.world.run(1)
        self.world.run(30)
        self.world.heal()
        self.world.run(120)
        [gap] = gaps
        self.assertEqual((gap.origin, gap.last), (two.peer, 15))
        self.assertEqual(received, [*range(gap.first - 1), *range(15, 20)])

    def test_directory_lists_all_members_in_the_original_format(self) -> None:
        one, two = self.pair()
        entries = [{"ip_addr": n.address[0], "port": n.address[1], "peer": n.peer} for n in (one, two)]
        for node in (one, two):
            self.assertEqual(sorted(node.nodes_in_network, key=lambda e: e["peer"] == two.peer), entries)
        self.assertEqual(one.connections, entries[1:])
        self.assertEqual(two.connections, entries[:1])

    def test_unjoined_nodes_in_one_process_are_independent(self) -> None:
        one, two = self.node(genesis=True), self.node(genesis=True)
        one.startService()
        two.startService()
        received = received_by(two)
        one.broadcast("x")
        self.world.run(60)
        self.assertEqual(received, [])
        self.assertEqual([len(node.nodes_in_network) for node in (one, two)], [1, 1])
        self.assertNotEqual(one.peer, two.peer)

    def test_modifying_the_returned_directory_does_not_affect_the_node(self) -> None:
        one, two = self.pair()
        one.nodes_in_network.clear()
        one.nodes_in_network[0]["port"] = 0
        self.assertEqual(len(one.nodes_in_network), 2)
        self.assertNotIn(0, [entry["port"] for entry in one.nodes_in_network])
        self.assertEqual(len(two.connections), 1)
