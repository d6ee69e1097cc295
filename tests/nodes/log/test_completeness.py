"""`when_caught_up` and `when_complete` name the members that they could not ask, and a gap waits for its sender."""

import random
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from tests.sim.time_lapse import pass_time
from twisted_p2p import LAN, NotCaughtUp
from twisted_p2p.nodes.joining import neighbour_sync
from twisted_p2p.nodes.joining.caught_up import AWAITED
from twisted_p2p.testing import MemoryNetwork


class LonePeerTests(SynchronousTestCase):
    def setUp(self):
        self.network = MemoryNetwork()
        self.server, self.laptop = self.network.node(), self.network.node()
        self.network.settle()

    def skipped_by(self, node):
        copy = node.dictionary("flags")
        self.network.result(copy.when_complete())
        self.network.result(node.when_caught_up())
        self.assertEqual(copy.skipped, node.catch_up_skipped)
        return node.catch_up_skipped

    def test_member_that_has_failed_before_the_call_is_skipped_until_it_is_back(self):
        self.network.partition([self.server], [self.laptop])
        self.network.advance(60)
        self.assertEqual(self.skipped_by(self.laptop), {self.server.id: "unreachable"})
        self.network.heal()
        self.network.advance(60)
        self.assertEqual(self.skipped_by(self.laptop), {})

    def test_member_that_has_left_is_not_skipped(self):
        self.network.result(self.laptop.stopService())
        self.assertEqual(self.skipped_by(self.server), {})

    def test_genesis_that_has_never_reached_its_join_address_lists_itself(self):
        self.network.kill(self.server)
        till = self.network.node(genesis=True, start=False)
        till = self.network._make(self.network._peers[till], True, genesis=True, join=[self.server.address])
        self.assertIn("never reached a peer", self.skipped_by(till)[till.id])

    def test_client_on_a_slow_line_waits_for_its_dial_of_a_server_that_is_back(self):
        network = MemoryNetwork(0, LAN, latency=(0.3, 0.3))
        network.world.at_home = 1e-9  # a public address
        server = network.node()
        network.world.at_home = 1.0
        client = network.node(join=None)
        network.result(client.join_network(*server.address))
        network.settle()
        network.advance(30)
        network.result(server.stopService())
        network.advance(5)
        network.result(client.stopService())
        client = network.restart(client)
        network.advance(100)
        network.restart(server).dictionary("flags")["late"] = 1
        network.advance(0.1)
        network.result(client.dictionary("flags").when_complete())
        self.assertEqual(dict(client.dictionary("flags")), {"late": 1})


class LargeBacklogTests(SynchronousTestCase):
    """The laptop needs over a minute to download what it has missed."""

    def setUp(self):
        self.network = network = MemoryNetwork()
        self.server, laptop, self.received = network.node(), network.node(), []
        network.settle()
        network.result(laptop.stopService())
        for number in range(100):
            self.server.broadcast(random.Random(number).randbytes(10_000))
            network.advance(0.05)
        self.laptop = network.restart(laptop, start=False)
        self.laptop.subscribe(">", self.received.append)
        network.world.shape(network.world.peers[1], 15_000)
        self.laptop.startService()

    def test_default_timeout_starts_again_while_the_backlog_arrives(self):
        began = self.network.world.now
        complete = self.laptop.dictionary("flags").when_complete()
        self.network.result(self.laptop.when_caught_up(), 200)
        self.assertEqual(len(self.received), 100)
        self.assertGreater(self.network.world.now - began, 60)
        self.network.result(complete)

    def test_default_timeout_expires_if_the_sender_outpaces_the_line(self):
        caught_up = self.laptop.when_caught_up()
        for number in range(200):
            self.server.broadcast(random.Random(-number).randbytes(10_000))
            self.network.advance(0.5)
        self.failureResultOf(caught_up, NotCaughtUp)

    def test_explicit_timeout_is_a_deadline(self):
        self.assertRaises(NotCaughtUp, self.network.result, self.laptop.when_caught_up(30), 31)

    def test_default_timeout_expires_once_nothing_arrives(self):
        caught_up = self.laptop.when_caught_up()
        self.network.advance(20)
        self.patch(neighbour_sync, "positions_of", lambda core: SimpleNamespace(of=lambda stream: 1))
        self.assertRaises(NotCaughtUp, self.network.result, caught_up, 41)


class DepartedSenderTests(SynchronousTestCase):
    """Bob returns just after Alice has left, and meets only Carol, who has joined after the messages that he lacks."""

    def begin(self, later=()):
        self.network = network = MemoryNetwork()
        self.alice, bob = network.node(), network.node()
        network.settle()
        self.sent = []
        self.alice.on_message(self.sent.append, own=True)
        self.alice.broadcast(0)
        network.settle()
        network.result(bob.stopService())
        for number in 1, 2:
            self.alice.broadcast(number)
            network.advance(1)
        self.carol = carol = network.node()
        network.settle()
        for number in later:
            self.alice.broadcast(number)
            network.settle()
        network.result(self.alice.stopService())
        self.bob, self.received, self.gaps = network.restart(bob, start=False), [], []
        self.bob.on_message(lambda message: self.received.append(message.value))
        self.bob.on_gap(self.gaps.append)
        self.bob.startService()
        network.result(self.bob.join_network(*carol.address))

    def test_messages_arrive_if_the_sender_returns_after_the_gap_timeout(self):
        self.begin()
        self.network.advance(60)
        self.network.restart(self.alice)
        self.network.advance(60)
        self.assertEqual((self.received, self.gaps), ([1, 2], []))

    def test_catching_up_names_the_sender_and_the_gap_follows_when_its_retention_ends(self):
        self.begin()
        self.network.result(self.bob.when_caught_up())
        self.assertEqual((self.bob.catch_up_skipped, self.gaps), ({self.alice.id: AWAITED}, []))
        pass_time(self.network, [self.bob, self.carol], LAN.retention_age)
        self.network.advance(100)
        self.assertEqual([gap.last - gap.first + 1 for gap in self.gaps], [2])

    def test_memory_network_settles_while_the_gap_is_postponed(self):
        self.begin()
        self.network.settle()
        self.assertEqual((self.received, self.gaps), ([], []))

    def test_reply_to_a_missed_message_is_not_held_back_for_the_sender(self):
        self.begin()
        self.carol.broadcast("reply", after=self.sent[-1])
        self.network.advance(40)
        self.assertEqual((self.received, len(self.gaps)), (["reply"], 1))

    def test_later_message_is_not_held_back_for_the_sender(self):
        self.begin(later=[3])
        self.network.result(self.bob.when_caught_up())
        self.assertEqual((self.received, len(self.gaps)), ([3], 1))
