"""Tests for `twisted_p2p.testing`."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import LoopingCall, deferLater
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from twisted_p2p import LAN, History, Kind, Message, Node, NotRunning, PeerAway
from twisted_p2p.testing import MemoryNetwork, make_direct, make_message


def received_by(node: Node) -> list[Any]:
    """Return a list that receives the value of each message delivered to the node."""
    received: list[Any] = []
    node.on_message(lambda message: received.append(message.message))
    return received


class MemoryNetworkTests(SynchronousTestCase):
    """The in-memory network behaves like a network on sockets."""

    def test_broadcast_reaches_every_node_once_except_sender(self) -> None:
        network = MemoryNetwork()
        nodes = [network.node() for _ in range(5)]
        received = [received_by(node) for node in nodes]
        network.settle()
        identity = network.result(nodes[2].broadcast({"text": "hello"}))
        network.settle()
        self.assertEqual(len(identity), 64)
        self.assertEqual(received, [[{"text": "hello"}]] * 2 + [[]] + [[{"text": "hello"}]] * 2)

    def test_message_has_id_title_value_time_and_origin(self) -> None:
        network = MemoryNetwork()
        alice, bob = network.node(), network.node()
        messages: list[Message] = []
        bob.on_message(messages.append)
        network.settle()
        identity = network.result(alice.broadcast(None))
        network.settle()
        (message,) = messages
        self.assertEqual((message.id, message.title, message.message), (identity, "#BROADCAST", None))
        self.assertEqual((message.origin, message.seq), (alice.peer, 1))
        self.assertTrue(0 <= network.world.now - message.time < 60)

    def test_same_seed_gives_same_events_at_same_times(self) -> None:

        def run() -> list[Any]:
            network, events = MemoryNetwork(seed=7), []
            for _ in range(4):
                node = network.node(start=False)
                node.on_change(lambda changed: events.append((network.world.now, changed)))
                node.startService()
            network.settle()
            return events

        first = run()
        self.assertTrue(first)
        self.assertEqual(first, run())

    def test_messages_from_both_sides_arrive_after_partition_heals(self) -> None:
        network = MemoryNetwork(seed=3)
        nodes = [network.node() for _ in range(6)]
        received = [received_by(node) for node in nodes]
        network.settle()
        network.partition(nodes[:3], nodes[3:])
        nodes[0].broadcast("left")
        nodes[5].broadcast("right")
        network.advance(30)
        self.assertEqual(received[4], ["right"])
        network.heal()
        network.settle()
        self.assertEqual([sorted(texts) for texts in received], [["right"], *[["left", "right"]] * 4, ["left"]])

    def test_killed_node_is_reported_failed_and_stopped_node_left(self) -> None:
        network = MemoryNetwork(seed=1)
        nodes = [network.node() for _ in range(5)]
        network.settle()
        events: list[tuple[Kind, str]] = []
        nodes[0].on_change(lambda changed: events.append((changed.kind, changed.peer)))
        network.kill(nodes[1])
        network.result(nodes[2].stopService())
        network.settle()
        self.assertIn((Kind.FAILED, nodes[1].peer), events)
        self.assertIn((Kind.LEFT, nodes[2].peer), events)
        self.assertNotIn((Kind.FAILED, nodes[2].peer), events)
        self.assertEqual({entry["peer"] for entry in nodes[0].nodes_in_network}, {nodes[n].peer for n in (0, 3, 4)})

    def test_final_broadcast_is_delivered_before_left_event(self) -> None:
        network = MemoryNetwork(seed=5)
        nodes = [network.node() for _ in range(6)]
        events: list[list[str]] = [[] for _ in nodes]
        for node, received in zip(nodes, events, strict=True):
            node.on_message(lambda message, received=received: received.append(message.message))
            node.on_change(lambda changed, received=received: received.append(changed.kind.value))
        network.settle()
        for received in events:
            received.clear()
        nodes[2].broadcast("goodbye")
        network.result(nodes[2].stopService())
        network.settle()
        for number in (0, 1, 3, 4, 5):
            words = [word for word in events[number] if word in ("goodbye", "left")]
            self.assertEqual(words, ["goodbye", "left"])

    def test_restarted_node_keeps_id_and_log_and_receives_missed_messages(self) -> None:
        network = MemoryNetwork(seed=3)
        nodes = [network.node() for _ in range(4)]
        network.settle()
        nodes[0].broadcast("before")
        network.settle()
        for end in (lambda node: network.result(node.stopService()), network.kill) * 2:
            old = nodes[3]
            self.assertRaisesRegex(ValueError, "still running", network.restart, old)
            end(old)
            nodes[0].broadcast("meanwhile")
            network.advance(5)
            nodes[3] = network.restart(old, start=False)
            received = received_by(nodes[3])
            nodes[3].startService()
            self.assertRaisesRegex(ValueError, "running|already been restarted", network.restart, old)
            network.settle()
            self.assertEqual((nodes[3].peer, received), (old.peer, ["meanwhile"]))
        reader = nodes[3].messages(after=0)
        read = network.result(reader.next_batch())
        self.assertEqual([message.message for message in read], ["before", *["meanwhile"] * 4])
        network.result(nodes[3].stopService())
        self.assertNotIn(nodes[3].peer, [entry["peer"] for entry in nodes[0].nodes_in_network])

    def test_replaced_node_gets_no_events_and_sends_nothing(self) -> None:
        """This holds whether it was killed, stopped or never started."""
        ends: dict[str, Callable[[MemoryNetwork, Node], object]] = {
            "killed": MemoryNetwork.kill,
            "stopped": lambda network, node: network.result(node.stopService()),
            "never started": lambda network, node: None,
        }
        for how, end in ends.items():
            with self.subTest(how):
                network = MemoryNetwork(seed=6)
                sender, old = network.node(), network.node(start=False)
                events: list[object] = []
                for listen in (old.on_message, old.on_messages, old.on_change, old.on_gap, old.on_fork, old.on_direct):
                    listen(events.append)
                reader = old.messages()
                Deferred.fromCoroutine(reader.next_batch()).addBoth(events.append)
                if how != "never started":
                    old.startService()
                    network.settle()
                    old.dictionary("scores").on_change(events.append)
                    old.ask(sender.peer, "nobody answers this", timeout=20).addBoth(events.append)
                    old.broadcast("too late")
                end(network, old)
                events.clear()

                new = network.restart(old)
                received, scores = received_by(new), new.dictionary("scores")
                new.on_direct(lambda request: "new")
                network.settle()
                sender.broadcast("hello")
                sender.dictionary("scores")["ann"] = 3
                answer = network.result(sender.ask(new.peer, "who is there?"))
                network.kill(network.node())
                network.advance(60)
                self.assertEqual((events, received, answer, dict(scores)), ([], ["hello"], "new", {"ann": 3}))

    def test_calls_on_replaced_node_affect_no_running_node(self) -> None:
        network = MemoryNetwork(seed=8)
        sender, old = network.node(), network.node()
        received = received_by(sender)
        sender.on_direct(lambda request: request.value)
        network.settle()
        network.kill(old)
        new = network.restart(old)
        network.settle()
        old.broadcast("old")
        answers: list[object] = []
        old.ask(sender.peer, "old").addErrback(lambda failure: failure.type).addCallback(answers.append)
        new.ask(sender.peer, "new").addCallback(answers.append)
        network.result(old.stopService())
        network.advance(5)
        new.broadcast("new")
        network.settle()
        self.assertEqual((received, answers, len(sender.nodes_in_network)), (["new"], [NotRunning, "new"], 2))

    def test_late_joiner_gets_earlier_messages_only_with_history(self) -> None:
        network = MemoryNetwork(seed=4)
        first = network.node()
        first.broadcast_all(["a", "b"])
        network.settle()
        late, later = network.node(history=History(), start=False), network.node(start=False)
        received = received_by(late), received_by(later)
        late.startService()
        later.startService()
        network.settle()
        self.assertEqual(received, (["a", "b"], []))

    def test_thawed_node_catches_up_in_order(self) -> None:
        network = MemoryNetwork(seed=2)
        nodes = [network.node() for _ in range(4)]
        received = received_by(nodes[3])
        network.settle()
        network.freeze(nodes[3])
        for number in range(50):
            nodes[0].broadcast(number)
            network.advance(1)
        network.thaw(nodes[3])
        network.settle()
        self.assertEqual(received, list(range(50)))

    def test_failing_callback_is_logged_and_delivery_continues(self) -> None:
        network = MemoryNetwork()
        alice, bob = network.node(), network.node()
        bob.on_message(lambda message: 1 / 0)
        received = received_by(bob)
        network.settle()
        alice.broadcast("one")
        network.settle()
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        self.assertEqual(received, ["one"])

    def test_callback_can_broadcast(self) -> None:
        network = MemoryNetwork()
        alice, bob = network.node(), network.node()
        bob.on_message(lambda message: bob.broadcast("pong"))
        received = received_by(alice)
        network.settle()
        alice.broadcast("ping")
        network.settle()
        self.assertEqual(received, ["pong"])

    def test_settle_and_result_raise_assertion_error_on_timeout(self) -> None:
        network = MemoryNetwork()
        nodes = [network.node() for _ in range(2)]
        network.settle()
        network.freeze(nodes[1])
        network.advance(40)
        error = self.assertRaises(AssertionError, network.settle, 1)
        self.assertIn("lacks", str(error))
        self.assertRaises(AssertionError, network.result, Deferred(), 1)

    def test_joining_own_network_again_succeeds(self) -> None:
        """This holds for the genesis and for other nodes."""
        network = MemoryNetwork(seed=4)
        alice, bob, carol = (network.node() for _ in range(3))
        network.settle()
        received = received_by(carol)
        for one, other in ((bob, alice), (alice, bob), (bob, carol)):
            network.result(one.join_network(*other.address), 15)
            self.assertEqual(len(one.nodes_in_network), 3)
        network.settle()
        alice.broadcast("alice")
        network.settle()
        bob.broadcast("bob")
        network.settle()
        self.assertEqual(received, ["alice", "bob"])

    def test_genesis_joining_another_network_merges_both(self) -> None:
        network = MemoryNetwork(seed=4)
        alice, bob = network.node(genesis=True), network.node(genesis=True)
        network.advance(5)
        received = received_by(bob)
        network.result(bob.join_network(*alice.address), 15)
        network.settle()
        alice.broadcast("hello")
        network.settle()
        self.assertEqual((received, len(alice.nodes_in_network), len(bob.nodes_in_network)), (["hello"], 2, 2))


class HandlerArgumentTests(SynchronousTestCase):
    """`make_message` and `make_direct`."""

    def test_messages_have_the_given_fields_and_distinct_ids(self) -> None:
        message = make_message({"n": 1}, "orders", origin="b" * 64, time=5.0, cursor=9, replayed=True)
        fields = message.value, message.topic, message.origin, message.time, message.cursor, message.replayed
        self.assertEqual(fields, ({"n": 1}, "orders", "b" * 64, 5.0, 9, True))
        self.assertRegex(message.id, "^[0-9a-f]{64}$")
        self.assertNotEqual(make_message(1).id, make_message(1).id)

    def test_direct_equals_the_request_that_a_real_handler_receives(self) -> None:
        network = MemoryNetwork()
        shop, buyer = network.node(), network.node()
        received: list[Any] = []
        shop.on_direct(received.append)
        network.settle()
        network.result(buyer.ask(shop.id, "apple", topic="price"))
        self.assertEqual(received, [make_direct("apple", "price", origin=buyer.id, time=received[0].time)])

    def test_origin_that_is_not_a_peer_id_is_refused(self) -> None:
        for make in (make_message, make_direct):
            self.assertRaises(ValueError, make, 1, origin="ann")


class ApplicationProcessTests(SynchronousTestCase):
    """Timers, restarts and partitions behave as for a real process."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.ann, self.bob = self.network.node(), self.network.node()
        self.network.settle()

    def test_clock_provides_the_twisted_interfaces(self) -> None:
        clock, calls = self.network.clock(self.bob), list[str]()
        call = clock.callLater(1, calls.append, "late")
        self.assertTrue(verifyObject(IReactorTime, clock) and verifyObject(IDelayedCall, call))
        call.reset(5)
        self.assertEqual((call.getTime(), clock.getDelayedCalls()), (clock.seconds() + 5, [call]))
        self.assertEqual(self.network.result(deferLater(clock, 4, len, calls)), 0)
        self.network.advance(2)
        self.assertEqual((calls, clock.getDelayedCalls()), (["late"], []))

    def test_looping_call_runs_once_per_fractional_interval(self) -> None:
        for interval, expected in ((0.1, 30), (0.3, 10), (0.01, 300)):
            ticks: list[int] = []
            loop = LoopingCall(ticks.append, 1)
            loop.clock = self.network.clock(self.bob)
            loop.start(interval, now=False)
            self.network.advance(3)
            loop.stop()
            self.assertEqual(len(ticks), expected)

    def test_timers_pause_while_frozen_and_end_with_the_process(self) -> None:
        ticks: list[int] = []
        loop = LoopingCall(ticks.append, 1)
        loop.clock = self.network.clock(self.bob)
        loop.start(1, now=False)
        for fault, total in ((self.network.freeze, 0), (self.network.thaw, 3), (self.network.kill, 3)):
            fault(self.bob)
            self.network.advance(2.25)
            self.assertEqual(len(ticks), total)
        self.network.restart(self.bob)
        self.network.advance(3)
        loop.stop()
        self.assertEqual(len(ticks), 3)

    def test_timers_of_a_frozen_node_itself_fire_after_the_thaw_in_order_unless_cancelled(self) -> None:
        fired, clock = list[int](), self.bob.shell.clock
        calls = [clock.callLater(delay, fired.append, delay) for delay in (3, 1, 2)]
        self.network.freeze(self.bob)
        self.network.advance(4)
        calls[2].cancel()
        self.network.thaw(self.bob)
        self.assertEqual(fired, [])
        self.network.advance(0.01)
        self.assertEqual((fired, calls[0].active()), ([1, 3], False))

    def test_reader_of_a_frozen_node_times_out_only_after_the_thaw(self) -> None:
        batch = Deferred.fromCoroutine(self.wait_for_batch())
        self.network.freeze(self.bob)
        self.network.advance(3)
        self.assertNoResult(batch)
        self.network.thaw(self.bob)
        self.assertEqual(self.network.result(batch, 0.1), [])

    async def wait_for_batch(self) -> list[object]:
        return await self.bob.messages().next_batch(1)

    def test_node_that_is_frozen_during_a_dial_until_it_is_forgotten_joins_again(self) -> None:
        network = MemoryNetwork(config=attrs.evolve(LAN, departed_keep=60.0, retention_age=60.0))
        ann, bob = network.node(), network.node()
        network.settle()
        network.kill(bob)
        bob = network.restart(bob)
        network.freeze(bob)
        network.advance(300)
        network.thaw(bob)
        network.advance(10)
        received = received_by(bob)
        ann.broadcast("back")
        network.settle()
        self.assertEqual(received, ["back"])

    def test_restart_keeps_shared_files_and_folders_but_not_bytes(self) -> None:
        root = Path(self.mktemp()).absolute()
        (root / "folder").mkdir(parents=True)
        (root / "folder" / "a").write_bytes(b"in the folder")
        (root / "file").write_bytes(b"alone")
        shares = root / "file", root / "folder", b"volatile"
        file, folder, data = (self.network.result(self.bob.share(each)) for each in shares)
        self.network.kill(self.bob)
        bob = self.network.restart(self.bob)
        self.network.settle()
        self.assertEqual(self.network.result(self.ann.fetch(file)), b"alone")
        self.network.result(self.ann.fetch(folder, root / "copy"))
        self.assertEqual((root / "copy" / "a").read_bytes(), b"in the folder")
        self.assertFalse(bob.offers(data["file"]))

    def test_descriptor_of_a_file_or_folder_may_be_a_frozendict(self) -> None:
        root = Path(self.mktemp()).absolute()
        (root / "folder").mkdir(parents=True)
        (root / "folder" / "a").write_bytes(b"content")
        for source, target in (root / "folder" / "a", "file"), (root / "folder", "copy"):
            shared = frozendict(self.network.result(self.bob.share(source)))
            self.network.result(self.ann.fetch(shared, root / target))
            self.assertIn(self.bob.id, self.network.result(self.ann.who_has(shared, timeout=1)).has)
            self.assertTrue(self.bob.unshare(shared))

    def test_restart_keeps_bans(self) -> None:
        self.bob.ban(self.ann.id, 600)
        self.network.advance(1)
        self.network.kill(self.bob)
        bob = self.network.restart(self.bob)
        self.network.advance(1)
        self.assertEqual([ban.subject for ban in bob.bans], [self.ann.id])

    def test_partitioned_nodes_cannot_ask_each_other_through_a_third_until_the_partition_heals(self) -> None:
        self.network.node()
        self.bob.on_direct(lambda request: "answer")
        self.network.settle()
        self.network.partition([self.ann], [self.bob])
        self.network.advance(30)
        self.assertRaises(PeerAway, self.network.result, self.ann.ask(self.bob.id, "question"))
        self.network.heal()
        self.network.advance(30)
        self.assertEqual(self.network.result(self.ann.ask(self.bob.id, "question")), "answer")

    def test_settle_in_a_partition_delivers_within_each_side(self) -> None:
        carol = self.network.node()
        near, far = received_by(self.bob), received_by(carol)
        self.network.settle()
        self.network.partition([self.ann, self.bob], [carol])
        self.ann.broadcast("split")
        self.network.settle()
        self.assertEqual((near, far), (["split"], []))
        self.network.heal()
        self.network.settle()
        self.assertEqual(far, ["split"])
