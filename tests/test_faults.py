"""Regression tests for the known faults of the first version of this program."""

import json

from twisted.internet.error import CannotListenError, ConnectionDone
from twisted.internet.testing import MemoryReactorClock, RaisingMemoryReactor
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet, Stage
from tests.net.memory import START_TIME, Net, Transport
from tests.test_testing import received_by
from twisted_p2p import CannotListen, Kind, Node
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World
from twisted_p2p.testing import MemoryNetwork

ALICE, BOB, CAROL = Puppet(0x10), Puppet(0x20), Puppet(0x30)


class FaultTests(SynchronousTestCase):
    """One test per fault, numbered in the order of the original list."""

    def test_01_identical_messages_are_all_delivered(self) -> None:
        network = MemoryNetwork()
        nodes = [network.node() for _ in range(4)]
        network.settle()
        received = received_by(nodes[3])
        for node in nodes[:2]:
            network.result(node.broadcast_all(["ping"] * 1000))
        network.settle()
        self.assertEqual(received, ["ping"] * 2000)

    def test_02_closed_connection_leaves_no_link_or_timer(self) -> None:
        """A disconnect used to cause a busy loop."""
        net = Net()
        service = net.service()
        service.start()
        service.join([], genesis=True)
        core, before = service.core, len(service.core.turn.timers)
        [(_, factory, _, _)] = net.reactor.tcpServers
        for data in (b"", b'{"title":"#HEL', b"\n\n"):
            protocol = factory.buildProtocol(None)
            protocol.makeConnection(Transport())
            self.assertEqual(len(core.turn.timers), before + 1)
            protocol.dataReceived(data)
            protocol.connectionLost(Failure(ConnectionDone()))
            self.assertEqual((len(core.turn.timers), core.links.by_id, service.connections.links), (before, {}, {}))
        self.assertEqual(len(net.reactor.getDelayedCalls()), 1)

    def test_03_forty_peers_join_and_all_list_each_other(self) -> None:
        """Joining used to fail beyond 22 peers."""
        network = MemoryNetwork()
        nodes = [network.node() for _ in range(40)]
        network.settle()
        for node in nodes:
            self.assertEqual(len(node.nodes_in_network), 40)

    def test_04_peers_joining_in_quick_succession_appear_in_every_directory(self) -> None:
        network = MemoryNetwork()
        nodes = [network.node()]
        for _ in range(24):
            nodes.append(network.node())
            network.advance(0.02)
        network.settle()
        all_peers = {node.peer for node in nodes}
        for node in nodes:
            self.assertEqual({entry["peer"] for entry in node.nodes_in_network}, all_peers)

    def test_05_dead_peers_are_removed_and_do_not_block_joins(self) -> None:
        network = MemoryNetwork()
        nodes = [network.node() for _ in range(6)]
        network.settle()
        network.kill(nodes[3])
        network.kill(nodes[4])
        at_once = network.node(join=[nodes[0]])
        network.result(at_once.when_ready(), 30)
        network.settle()
        later = network.node(join=[nodes[1]])
        network.settle()
        for node in (nodes[0], nodes[1], at_once, later):
            listed = {entry["peer"] for entry in node.nodes_in_network}
            self.assertEqual(listed, {peer.peer for peer in (*nodes[:3], nodes[5], at_once, later)})

    def test_06_peers_are_listed_under_their_own_address(self) -> None:
        """They used to be listed under the address of the forwarding peer."""
        network = MemoryNetwork()
        nodes = [network.node() for _ in range(12)]
        network.settle()
        addresses = {node.peer: node.address for node in nodes}
        self.assertEqual(len(set(addresses.values())), 12)
        for node in nodes:
            listed = {str(entry["peer"]): (entry["ip_addr"], entry["port"]) for entry in node.nodes_in_network}
            self.assertEqual(listed, addresses)

    def test_07_port_in_use_fails_the_start(self) -> None:
        taken = CannotListenError("127.0.0.1", 5050, OSError(98, "Address already in use"))
        node = Node(RaisingMemoryReactor(listenException=taken), port=5050)
        self.assertIn("5050", str(self.assertRaises(CannotListen, node.privilegedStartService)))
        self.assertIn("5050", str(self.assertRaises(CannotListen, node.startService)))
        self.assertFalse(node.running)

    def test_08_malformed_input_closes_only_its_own_connection(self) -> None:
        net = Net()
        service = net.service()
        service.start()
        service.join([], genesis=True)
        [(_, factory, _, _)] = net.reactor.tcpServers
        bystander = factory.buildProtocol(None)
        bystander.makeConnection(Transport())
        for junk in (
            b"0000000042{}\n",
            b'{"title":"#HELLO"}\n',
            b"[1]\n",
            b"null\n",
            b"\xff\xfe\n",
            b'{"title":"#PING","n":NaN}\n',
            b"x" * (LAN.line_max + 2),
        ):
            protocol, transport = factory.buildProtocol(None), Transport()
            protocol.makeConnection(transport)
            for byte in range(0, len(junk), 4096):
                protocol.dataReceived(junk[byte : byte + 4096])
            self.assertTrue(transport.disconnecting, junk[:20])
        self.assertIn(bystander.number, service.core.links.by_id)
        self.assertFalse(bystander.transport.disconnecting)

    def test_08_multibyte_characters_may_be_split_across_reads(self) -> None:
        net = Net()
        service = net.service()
        lines: list[bytes] = []
        service.start()
        links = service.connections
        links.on_lines_received = lambda link, new: lines.extend(new)  # type: ignore[method-assign]  # record only
        [(_, factory, _, _)] = net.reactor.tcpServers
        protocol = factory.buildProtocol(None)
        protocol.makeConnection(Transport())
        line = json.dumps({"title": "#NEW", "text": "Grüße, 世界 🌍"}, ensure_ascii=False).encode()
        for byte in line + b"\n":
            protocol.dataReceived(bytes([byte]))
        self.assertEqual(lines, [line])

    def test_09_unauthenticated_or_forged_address_is_never_dialled(self) -> None:
        stage = Stage()
        old = b'{"title":"#NODE_CONN_ADDR","sender_ip":"6.6.6.6","sender_port":22}'
        line = stage.connect(ALICE)
        line.send_lines(old, old)
        self.assertIsNotNone(line.ended)
        forged = wire.Record(CAROL.peer, 5, "alive", "6.6.6.6", 22, "0" * 128)
        for frame in (wire.JoinedInNetwork(forged, "6.6.6.6", 22), wire.NodesInNetwork([forged], [])):
            stage.befriend(BOB).send(frame)
        neighbour = stage.befriend(BOB)
        neighbour.send(wire.ConnectableNodes([forged]), wire.ResponseRandomNode(forged), wire.Suspect(CAROL.peer, 5))
        for _ in range(30):
            stage.pass_time(1)
        self.assertEqual([dial for dial in stage.take_dials() if dial.host == "6.6.6.6"], [])

    def test_10_line_received_in_small_reads_is_bounded(self) -> None:
        """Receiving used to take quadratic time and unbounded memory."""
        net = Net()
        service = net.service()
        service.start()
        [(_, factory, _, _)] = net.reactor.tcpServers
        protocol, transport = factory.buildProtocol(None), Transport()
        protocol.makeConnection(transport)
        reads = 0
        while not transport.disconnecting:
            protocol.dataReceived(b"x" * 1448)
            reads += 1
        self.assertEqual(reads, LAN.hello_max // 1448 + 1)
        self.assertLess(protocol._splitter.buffered, LAN.hello_max + 1448)

    def test_11_stalled_peer_blocks_no_other_peer_and_catches_up(self) -> None:
        network = MemoryNetwork()
        nodes = [network.node() for _ in range(6)]
        network.settle()
        received = [received_by(node) for node in nodes]
        network.freeze(nodes[2])
        sent = [f"{number} {'x' * 1000}" for number in range(500)]
        network.result(nodes[0].broadcast_all(sent), 1)
        network.advance(1)
        for number in (1, 3, 4, 5):
            self.assertEqual(received[number], sent)
        self.assertEqual(received[2], [])
        network.thaw(nodes[2])
        network.settle()
        self.assertEqual(received[2], sent)

    def test_12_message_from_all_neighbours_at_once_is_delivered_once(self) -> None:
        stage = Stage()
        lines = [stage.befriend(puppet) for puppet in (ALICE, BOB, CAROL)]
        for line in lines:
            line.send_lines(ALICE.bundle(1), ALICE.bundle(1))
        self.assertEqual(stage.seqs(ALICE.stream), [1])

    def test_13_application_receives_messages_and_changes_despite_failing_callback(self) -> None:
        network = MemoryNetwork()
        alice = network.node()
        bob = network.node(start=False)
        changes: list[Kind] = []
        bob.on_message(lambda message: 1 // 0)
        received = received_by(bob)
        bob.on_change(lambda change: changes.append(change.kind))
        bob.startService()
        network.settle()
        network.result(alice.broadcast({"a": [1]}))
        network.settle()
        self.assertEqual(received, [{"a": [1]}])
        self.assertLessEqual({Kind.JOINED, Kind.LINK_UP, Kind.READY}, set(changes))
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_14_forged_bundles_and_records_are_rejected(self) -> None:
        """A forgery cannot suppress the real bundle by taking its seq first."""
        stage = Stage()
        good, evil = stage.befriend(ALICE), stage.befriend(BOB)
        evil.send_lines(ALICE.bundle(1, "true").replace(b"true", b"evil"))
        self.assertIsNotNone(evil.ended)
        evil = stage.befriend(BOB)
        evil.send(
            wire.JoinedInNetwork(wire.Record(ALICE.peer, int(stage.now * 1000) + 5, "alive", "6.6.6.6", 22, "0" * 128))
        )
        self.assertIsNotNone(evil.ended)
        good.send_lines(ALICE.bundle(1, "true"))
        self.assertEqual([b"true" in bytes(bundle.messages) for bundle in stage.received], [True])
        record = stage.core.membership.entries[ALICE.peer].record
        self.assertEqual((record.ip_addr, record.port), ALICE.address)

    def test_15_genesis_does_not_become_a_hub(self) -> None:
        network = MemoryNetwork()
        nodes = [network.node()]
        for _ in range(39):
            nodes.append(network.node())
            network.advance(0.1)
        network.settle()
        degrees = [len(node.connections) for node in nodes]
        self.assertLessEqual(max(degrees), LAN.active_max)
        self.assertGreaterEqual(min(degrees), 2)

    def test_16_messages_sent_during_partition_arrive_exactly_once_after_healing(self) -> None:
        world = World(5)
        world.genesis()
        for _ in range(7):
            world.newcomer()
        world.run(5)
        world.partition(world.peers[:4], world.peers[4:])
        broadcast_from(world.peers, 3)
        world.run(40)
        self.assertEqual(len(world.peers[0].received), 9)
        world.heal()
        world.run(60)
        for peer in world.peers:
            self.assertEqual(len({(bundle.origin, bundle.seq) for bundle in peer.received}), 21)
            self.assertEqual((len(peer.received), peer.gaps), (21, []))

    def test_17_nodes_in_one_process_share_no_state(self) -> None:
        network = MemoryNetwork()
        one, two = network.node(), network.node(genesis=True)
        received_one, received_two = received_by(one), received_by(two)
        network.advance(5)
        network.result(one.broadcast("for nobody"))
        network.advance(5)
        self.assertNotEqual(one.peer, two.peer)
        self.assertEqual([len(node.nodes_in_network) for node in (one, two)], [1, 1])
        self.assertEqual((received_one, received_two, one.connections, two.connections), ([], [], [], []))

    def test_18_stopped_node_leaves_network_and_cancels_all_timers(self) -> None:
        network = MemoryNetwork()
        alice, bob = network.node(), network.node()
        network.settle()
        network.result(bob.stopService(), 10)
        network.advance(1)
        self.assertEqual([entry["peer"] for entry in alice.nodes_in_network], [alice.peer])
        reactor = MemoryReactorClock()
        reactor.rightNow = START_TIME
        node = Node(reactor, port=5050, genesis=True)
        node.startService()
        self.assertGreater(len(reactor.getDelayedCalls()), 0)
        self.successResultOf(node.stopService())
        self.assertEqual(reactor.getDelayedCalls(), [])
