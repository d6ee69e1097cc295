"""Long simulations of outages after which both sides have dropped each other from their directories."""

from collections.abc import Sequence
from typing import Any

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.links.access import AccessRules
from twisted_p2p.sim.delivery_checks import integrity
from twisted_p2p.sim.nat_routers import NatPortPolicy
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World

CONFIG = attrs.evolve(LAN, departed_keep=120.0, retention_age=240.0)
FORGET_TIME = CONFIG.departed_keep + 2 * CONFIG.retention_age
"""The downtime after which a peer joins as a new member."""


class OutageTests(SynchronousTestCase):
    """Two servers and a few sensors, all of which have joined through a founder that is then retired."""

    def begin(self, *homes: str, config: Config = CONFIG, keys: tuple[bytes, ...] = ()) -> None:
        """Build the network, with one sensor for each NAT address in `homes`, or a public one for ""."""
        self.world = World(1, config)
        self.world.access = AccessRules(keys=keys)
        self.world.routers.usual = NatPortPolicy.KEEPS
        founder = self.world.genesis(address=("30.0.0.1", 5050))
        self.servers = [self.world.newcomer(address=(f"30.0.{number}.1", 5050)) for number in (1, 2)]
        self.sensors = [
            self.world.newcomer(home=home) if home else self.world.newcomer(address=(f"40.0.{number}.1", 5050))
            for number, home in enumerate(homes)
        ]
        self.world.run(30)
        founder.kill()
        self.world.run(60)

    def cut_off(self) -> None:
        """Separate the sensors from the servers, until neither side has the other in its directory."""
        self.world.partition(self.sensors, self.servers)
        self.wait_until_forgotten(self.sensors, self.servers)
        self.wait_until_forgotten(self.servers, self.sensors)

    def wait_until_forgotten(self, peers: Sequence[SimPeer], others: Sequence[SimPeer]) -> None:
        def is_forgotten() -> bool:
            return not any(other.peer in peer.core.membership.entries for peer in peers for other in others)

        self.assertTrue(self.world.run_until(is_forgotten, 20_000))
        self.world.run(CONFIG.handshake_timeout + CONFIG.dial_timeout)  # ends the last probe

    def assert_reunited(self, seconds: float = 120) -> None:
        """End the outage, and assert that all peers list each other after `seconds`, and then exchange messages."""
        self.world.heal()
        self.world.run(seconds)
        peers = self.world.running
        self.assertEqual([peer.core.membership.living for peer in peers], [len(peers) - 1] * len(peers))
        broadcast_from(peers)
        self.world.run(5)
        for peer in peers:
            self.assertLessEqual({other.peer for other in peers} - {peer.peer}, {each.origin for each in peer.received})
        self.assertEqual(integrity(self.world, peers), [])

    def restart(self, peer: SimPeer, after: float = 1) -> None:
        peer.kill()
        self.world.run(after)
        peer.restart()
        self.world.run(5)

    def visit(self, host: SimPeer, **options: Any) -> None:
        """Let a short-lived program on the sensors' side join and crash."""
        visitor = self.world.add(**options)
        self.world.partition([visitor], self.servers)
        visitor.start()
        visitor.join([host.address])
        self.world.run(5)
        visitor.kill()

    def test_sensor_returns_and_delivers_its_readings(self) -> None:
        self.begin("")
        self.cut_off()
        broadcast_from(self.sensors, 3)
        self.world.run(3 * FORGET_TIME)
        self.assert_reunited()
        readings = [each.seq for each in self.servers[0].received if each.origin == self.sensors[0].peer]
        self.assertEqual(readings, [1, 2, 3, 4])

    def test_island_returns_although_its_peers_had_neighbours_throughout(self) -> None:
        self.begin("", "", "")
        self.cut_off()
        self.assert_reunited()

    def test_island_with_partial_directories_returns(self) -> None:
        self.begin("", "", config=attrs.evolve(CONFIG, max_known=50))
        self.cut_off()
        self.assert_reunited()

    def test_sensor_whose_join_was_given_up_during_the_outage_returns(self) -> None:
        self.begin("20.0.0.1")
        [sensor], founder = self.sensors, self.world.peers[0]
        sensor.kill()
        self.world.partition(self.sensors, self.servers)
        self.restart(sensor, after=2 * FORGET_TIME)
        sensor.withdraw(founder.address)
        self.world.run(60)
        sensor.join([founder.address])
        self.assert_reunited()

    def test_sensor_behind_nat_returns(self) -> None:
        self.begin("20.0.0.1")
        self.cut_off()
        self.assert_reunited()

    def test_island_behind_one_nat_returns(self) -> None:
        self.begin("20.0.0.1", "20.0.0.1", "20.0.0.1")
        self.cut_off()
        self.assert_reunited()

    def test_sensor_that_restarts_during_the_outage_returns(self) -> None:
        self.begin("20.0.0.1")
        self.cut_off()
        self.restart(self.sensors[0])
        self.assert_reunited()

    def test_sensor_that_is_switched_off_for_days_during_the_outage_returns(self) -> None:
        self.begin("20.0.0.1")
        self.cut_off()
        self.restart(self.sensors[0], after=2 * FORGET_TIME)
        self.assert_reunited()

    def test_island_that_restarts_twice_after_a_long_downtime_returns(self) -> None:
        """The first link within the island confirms the downtime, which drops the old directory from the log."""
        self.begin("20.0.0.1", "20.0.0.1")
        for sensor in self.sensors:
            sensor.kill()
        self.world.partition(self.sensors, self.servers)
        self.world.run(2 * FORGET_TIME)
        first, second = self.sensors
        first.forget_seeds()
        first.restart()
        first.join([], genesis=True)
        second.restart()
        self.world.run(120)
        self.assertEqual([*first.core.overlay.active], [second.peer])
        for sensor in self.sensors:
            self.restart(sensor)
        self.assert_reunited()

    def test_sensor_returns_to_servers_that_had_left_just_before_the_outage(self) -> None:
        self.begin("20.0.0.1")
        for server in self.servers:
            server.leave()
        self.world.run(10)
        self.world.partition(self.sensors, self.servers)
        for server in self.servers:
            server.restart()
        self.cut_off()
        self.assert_reunited()

    def test_island_returns_although_many_programs_have_failed_in_it_since(self) -> None:
        self.begin("20.0.0.1", "20.0.0.1")
        self.cut_off()
        for _ in range(70):
            self.visit(self.sensors[0], home="20.0.0.1")
        self.world.run(FORGET_TIME)
        self.assert_reunited(900)

    def test_peers_behind_different_nats_find_each_other_without_a_relay(self) -> None:
        self.begin("20.0.0.1", "20.0.1.1", "20.0.2.1", "20.0.3.1")
        self.world.partition(self.sensors[:2], self.sensors[2:])
        for server in self.servers:
            server.kill()
        self.wait_until_forgotten(self.sensors[:2], self.sensors[2:])
        self.wait_until_forgotten(self.sensors[2:], self.sensors[:2])
        self.assert_reunited(300)

    def replace_servers(self) -> None:
        self.cut_off()
        for server in self.servers:
            server.kill()
        first = self.world.genesis(address=self.servers[0].address)
        self.world.newcomer(first, address=self.servers[1].address)

    def test_sensor_of_a_private_network_returns_to_servers_that_have_new_keys(self) -> None:
        self.begin("20.0.0.1", keys=(b"k" * 32,))
        self.replace_servers()
        self.assert_reunited()

    def test_lone_sensor_of_an_open_network_sends_nothing_to_strangers_at_former_addresses(self) -> None:
        self.begin("20.0.0.1")
        self.replace_servers()
        broadcast_from(self.sensors)
        self.world.run(300)
        strangers = [peer for peer in self.world.running if peer not in self.sensors]
        self.assertEqual([peer.received for peer in strangers], [[], []])

    def test_open_network_does_not_merge_with_a_stranger_at_a_former_address(self) -> None:
        self.begin("")
        self.sensors[0].kill()
        self.wait_until_forgotten(self.servers, self.sensors)
        stranger = self.world.genesis(address=self.sensors[0].address)
        self.world.run(600)
        self.assertEqual([peer.core.membership.living for peer in (stranger, *self.servers)], [0, 1, 1])
