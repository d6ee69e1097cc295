"""Tests for Sybil and eclipse attacks from a few address ranges, stale directories and wrong clocks."""

from functools import cache
from unittest import mock

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from twisted_p2p.core.actions import Kind
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.directory.reachability_format import LEVEL
from twisted_p2p.core.wire import Record, record_bytes
from twisted_p2p.sim.__main__ import main
from twisted_p2p.sim.eclipse import EclipseAttack, eclipse, own_range
from twisted_p2p.sim.fake_signatures import CheapSigner
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.scenario_runner import fingerprint
from twisted_p2p.sim.sybil import SybilAttacker
from twisted_p2p.sim.world import World

PEERS = 12
KEYS = sized(40, 60)
YEAR = 365 * 86_400.0


@cache
def attacked(ranges: int = 1, max_peers: int = LAN.max_peers, drawn: int = LAN.active_drawn) -> EclipseAttack:
    """Return the cached result of an attack on a small network."""
    return eclipse(PEERS, KEYS, ranges, 1, 25, attrs.evolve(LAN, max_peers=max_peers, active_drawn=drawn))


def network(peers: int, config: Config = LAN, seed: int = 1) -> World:
    """Build a network of honest peers, each in its own address range."""
    world = World(seed, config)
    world.genesis(address=own_range(0))
    for number in range(1, peers):
        world.newcomer(address=own_range(number))
    assert settles(world, 30) == []
    return world


def is_ready(peer: SimPeer) -> bool:
    """Return whether the peer has joined."""
    return any(change.kind is Kind.READY for change in peer.changes)


class EclipseTests(SynchronousTestCase):
    """The attacker dials every peer, asks to become its neighbour, and advertises its keys."""

    def check(self, result: EclipseAttack) -> None:
        """Assert that no honest peer was isolated, and that all messages were delivered."""
        self.assertTrue(result.is_withstood, result.text())
        wanted, lacking = result.missing()
        self.assertGreater(wanted, 1000)
        self.assertEqual(lacking, 0)
        for views in (result.new, result.back):
            self.assertLessEqual(views.longest, 2, result.text())
        self.assertLess(sum(result.old.hostile) / len(result.old.hostile), 0.4)
        self.assertGreater(sum(puppet.neighbours for puppet in result.swarm.puppets), 100)

    def test_attack_from_one_range_isolates_no_peer_and_loses_no_message(self) -> None:
        self.check(attacked())

    def test_attack_from_ten_ranges_of_one_slash_16_is_withstood(self) -> None:
        self.check(attacked(ranges=10))

    def test_full_directories_keep_all_honest_peers(self) -> None:
        result = attacked(max_peers=30)
        self.check(result)
        share, lacking = result.directories()
        self.assertEqual(lacking, 0)
        self.assertAlmostEqual(share, (29 - PEERS) / 29, places=2)

    def test_attack_succeeds_without_address_range_limits(self) -> None:
        result = attacked(drawn=0)
        self.assertGreater(result.disconnected, 10)
        self.assertFalse(result.is_withstood)

    def test_eclipse_command_prints_reproducible_results_and_exits_with_0(self) -> None:
        printed = []
        for _ in range(2):
            with mock.patch("builtins.print") as out:
                words = ["eclipse", "--peers", "6", "--keys", "10", "--seconds", "25", "--seed", "1"]
                self.assertEqual(main(words), 0)
            printed.append(out.call_args_list[0].args[0])
        self.assertEqual(printed[0], printed[1])
        self.assertIn("6 honest peers; 10 hostile keys", printed[0])


class TargetedAttackTests(SynchronousTestCase):
    """The attacker targets one peer."""

    def test_messages_of_targeted_peer_reach_all_peers(self) -> None:
        world = network(PEERS)
        victim = world.peers[-1]
        swarm = SybilAttacker(world, sized(50, 100), pause=1.0)
        chosen = victim.core.overlay._chosen_links()
        swarm.attack(victim)
        for _ in range(20):
            broadcast_from([victim])
            world.run(1)
            self.assertLessEqual(set(chosen), {link.id for link in victim.core.overlay.active.values()})
        world.run(5)
        for peer in world.peers[:-1]:
            self.assertEqual(sum(bundle.origin == victim.peer for bundle in peer.received), 20)

    def test_newcomer_can_join_through_targeted_peer(self) -> None:
        world = network(PEERS)
        victim = world.peers[-1]
        SybilAttacker(world, sized(50, 100), pause=1.0).attack(victim)
        world.run(10)
        newcomer = world.newcomer(victim, address=own_range(PEERS))
        self.assertTrue(world.run_until(lambda: is_ready(newcomer), 10))
        broadcast_from([newcomer])
        world.run(5)
        self.assertEqual(sum(bundle.origin == newcomer.peer for bundle in world.peers[0].received), 1)

    def test_newcomer_in_attackers_range_joins_and_exchanges_all_messages(self) -> None:
        world = network(PEERS)
        members = world.peers[:]
        SybilAttacker(world, KEYS).attack(*members)
        world.run(5)
        newcomer = world.newcomer(address=("66.6.0.254", 5050))
        self.assertTrue(world.run_until(lambda: is_ready(newcomer), 20))
        for _ in range(20):
            broadcast_from([newcomer, members[1]])
            world.run(1)
        # The attacker soon takes the newcomer's slots at honest peers, so messages wait for a random probe. With one
        # probe in 10 s, that wait is geometric. Allow ten times its mean.
        mean_wait = 10 * (PEERS + KEYS) / PEERS
        world.run_until(lambda: len(newcomer.received) >= 20, 10 * mean_wait)
        world.run(10)
        self.assertEqual(sum(bundle.origin == members[1].peer for bundle in newcomer.received), 20)
        for peer in members:
            self.assertEqual(sum(bundle.origin == newcomer.peer for bundle in peer.received), 20)


class OneRangeTests(SynchronousTestCase):
    """A network within one address range, as on one LAN or machine."""

    def test_address_range_limits_have_no_effect_within_one_range(self) -> None:
        prints = []
        for drawn in (0, LAN.active_drawn):
            world = World(3, attrs.evolve(LAN, active_drawn=drawn))
            world.genesis()
            for _ in range(30):
                world.newcomer()
            self.assertEqual(settles(world, 30), [])
            world.peers[5].kill()
            broadcast_from(world.running)
            world.run(30)
            prints.append(fingerprint(world))
        self.assertEqual(prints[0], prints[1])


class StaleDirectoryTests(SynchronousTestCase):
    """A peer restarts after most peers in its directory have gone."""

    def test_peer_reconnects_quickly_when_99_percent_of_known_peers_are_gone(self) -> None:
        """The genesis is gone too."""
        world = network(PEERS)
        peer, hole = world.peers[-1], world.add()
        world.run(30)
        peer.kill()
        world.peers[0].kill()
        hole.running = True
        world.unplug(hole)
        world.listening[world.peers[0].address] = hole
        for number in range(99 * PEERS):
            address = f"{100 + number // 250}.{number % 250}.1.1", 5050
            signer = CheapSigner(f"{number:08x}" * 8)
            incarnation = int(world.now * 1000)
            sig = signer.sign(record_bytes(world.network, signer.peer, incarnation, "alive", *address, f"p2p={LEVEL}"))
            world.listening[address] = hole
            record = Record(signer.peer, incarnation, "alive", *address, sig, f"p2p={LEVEL}")
            peer.log.keep_peer(signer.peer, msgspec.json.encode(record), None, 0.0)
        peer.log.commit()
        begin = world.now
        peer.restart()
        self.assertGreater(peer.core.membership.living, 99 * PEERS)
        self.assertTrue(world.run_until(lambda: peer.core.overlay.active, 10))
        self.assertLess(world.now - begin, 1)


class ClockTests(SynchronousTestCase):
    """A peer's clock is wrong by a year."""

    def joined(self, error: float) -> tuple[World, SimPeer]:
        """Return a world and a newcomer whose clock is off by `error`, 20 s after it started to join."""
        world = network(4)
        newcomer = world.add(address=own_range(4))
        newcomer.clock_error = error
        newcomer.start()
        newcomer.join([world.peers[0].address])
        world.run(20)
        return world, newcomer

    def test_newcomer_with_wrong_clock_is_refused_until_it_is_corrected(self) -> None:
        for error in (YEAR, -YEAR):
            world, newcomer = self.joined(error)
            self.assertFalse(is_ready(newcomer))
            reasons = {change.reason for change in newcomer.changes if change.kind is Kind.RETRY}
            self.assertEqual(reasons, {"wrong-clock"})
            self.assertNotIn(newcomer.peer, world.peers[0].core.membership.entries)
            newcomer.kill()
            newcomer.clock_error = 0.0
            newcomer.restart()
            self.assertEqual(settles(world, 30), [], error)

    def test_clock_error_of_an_hour_is_tolerated(self) -> None:
        for error in (3600.0, -3600.0):
            _, newcomer = self.joined(error)
            self.assertTrue(is_ready(newcomer))

    def test_member_restarted_with_slow_clock_declares_no_peer_failed(self) -> None:
        world = network(4)
        peer = world.peers[-1]
        peer.kill()
        peer.clock_error = -YEAR
        peer.restart()
        world.run(120)
        peer.kill()
        self.assertEqual([told.kind for told in peer.changes if told.kind is Kind.FAILED], [])
        peer.clock_error = 0.0
        peer.restart()
        self.assertEqual(settles(world, 60), [])

    def test_member_whose_clock_is_corrected_while_down_catches_up(self) -> None:
        for error in (YEAR, -YEAR):
            for lives in (1, 2):
                world = network(4)
                peer = world.peers[-1]
                peer.clock_error = error
                world.run(2)
                for _ in range(lives):
                    peer.kill()
                    broadcast_from(world.running, 3)
                    world.run(20)
                    peer.clock_error *= peer.lives < lives
                    peer.restart()
                    world.run(5)
                self.assertEqual(settles(world, 60), [], (error, lives))
