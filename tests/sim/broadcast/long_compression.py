"""Compressed messages on limited lines: in the main network, in groups, through relays, and beside older peers."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.released import SUPPORTED
from tests.released.peers import add_released
from twisted_p2p import LAN
from twisted_p2p.core.status_snapshot import state_of
from twisted_p2p.sim.scenario_helpers import broadcast_from, build, settle
from twisted_p2p.sim.world import World
from twisted_p2p.testing import MemoryNetwork

LATENCY, RATE = (0.024, 0.026), 250_000
BLOCK = "".join(f"account {n * 7919 % 10007} pays {n * n % 997}; " for n in range(8_000))


def limited_network(peers, compresses=True):
    world = World(1, latency=LATENCY)
    world.compresses = compresses
    for peer in build(world, peers):
        world.shape(peer, RATE)
    world.run(10)
    return world


def spread(world, text):
    """Broadcast from the first peer, and return the seconds until all peers have the message."""
    sender, *others = world.peers
    began, count = world.now, len(others[0].received)
    broadcast_from([sender], 1, text)
    assert world.run_until(lambda: all(len(peer.received) > count for peer in others), 60)
    return world.now - began


class LimitedLineTests(SynchronousTestCase):
    def test_block_reaches_eight_peers_sooner(self):
        plain, compressed = (spread(limited_network(8, compresses), BLOCK) for compresses in (False, True))
        self.assertLess(compressed, 0.7 * plain)

    def test_uplink_estimate_does_not_depend_on_how_well_data_shrinks(self):
        for text in BLOCK, "." * 150_000:
            world = limited_network(3)
            spread(world, text)
            world.run(3)
            uplink = world.peers[0].core.sender.uplink
            self.assertTrue(uplink.is_measured)
            self.assertTrue(0.5 * RATE < uplink.rate < 1.1 * RATE, uplink.rate)

    def test_download_is_measured_as_it_has_arrived(self):
        world, sizes = limited_network(8), []
        self.patch(type(world.peers[0].core.sender.uplink), "on_downloaded", lambda *args: sizes.append(args[2]))
        spread(world, BLOCK)
        self.assertTrue(0.2 < min(sizes) / len(BLOCK) <= max(sizes) / len(BLOCK) < 0.6, sizes)

    def test_peer_with_compression_off_neither_sends_nor_receives_frames(self):
        world = limited_network(1)
        usual, private = world.peers[0], world.newcomer(config=attrs.evolve(LAN, compression=0))
        settle(world)
        broadcast_from([usual, private], 1, BLOCK)
        settle(world)
        self.assertGreater(min(private.traffic.bytes_in, private.traffic.bytes_out), len(BLOCK))

    def test_every_supported_release_exchanges_messages_through_a_compressing_peer(self):
        for release in SUPPORTED:
            world = limited_network(2)
            far, hub = world.peers
            old = add_released(world, release)
            old.start()
            old.join([hub.address])
            world.run(10)
            world.cut(far, old)
            broadcast_from([far, old], 1, BLOCK)
            world.run(60)
            self.assertEqual([len(peer.received) for peer in world.peers], [1, 2, 1], release.name)
            self.assertLess(far.traffic.bytes_in, 0.8 * len(BLOCK))
            self.assertGreater(state_of(far.core).bytes_saved, len(BLOCK) / 3)
            self.assertEqual(old.banned, [])


class GroupTests(SynchronousTestCase):
    def check_group(self, network, alice, bob):
        network.settle()
        groups, received = [node.group("room") for node in (alice, bob)], []
        for group in groups:
            group.startService()
            network.result(group.join_network())
        network.settle()
        groups[1].on_message(lambda message: received.append(message.value))
        groups[0].broadcast(BLOCK)
        network.advance(5)
        self.assertTrue(received == [BLOCK])
        self.assertGreater(state_of(alice.shell.core).bytes_saved, len(BLOCK) / 3)
        self.assertLess(bob.shell.tally.bytes_in, 0.8 * len(BLOCK))

    def test_first_message_of_a_group_is_compressed_and_counted_for_its_peer(self):
        network = MemoryNetwork(latency=LATENCY)
        network.world.compresses = True
        self.check_group(network, network.node(), network.node())

    def test_group_is_compressed_in_a_relay_circuit(self):
        network = MemoryNetwork(latency=LATENCY)
        network.world.compresses, network.world.at_home = True, 1.0
        network.node()
        self.check_group(network, network.node(), network.node())
        self.assertTrue(network.world.peers[0].circuits)
