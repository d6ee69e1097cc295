"""A long simulation of a key rotation."""

from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from tests.sim.test_access import failed
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.links.access import AccessRules, PeerList, derive_key
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.scenarios import key_steps
from twisted_p2p.sim.world import World


def lose_links(world: World) -> None:
    """Break all connections."""
    for peer in world.running:
        for number in list(peer.connections):
            peer.do(lambda now, peer=peer, number=number: peer.core.link_fault(number, Reason.CLOSED, now))  # type: ignore[misc]
    assert not any(peer.connections for peer in world.running)


class KeyChangeTests(SynchronousTestCase):
    """The network key is rotated in steps, with the peers in any order."""

    def test_stepwise_key_rotation_keeps_both_halves_connected(self) -> None:
        """At each step all links are broken and reopened, newcomers join through the other half, and all messages
        arrive.
        """
        for seed, first in ((1, slice(0, 4)), (2, slice(4, 8)), (3, slice(0, 8, 2)))[: sized(2, 3)]:
            world = World(seed)
            world.access, *steps = key_steps(world.network)
            members = build(world, 8)
            halves = members[first], [peer for peer in members if peer not in members[first]]
            for step in steps:
                for half, other in (halves, halves[::-1]):
                    for peer in half:
                        peer.admit(step)
                    lose_links(world)
                    self.assertEqual(settles(world, 30), [])
                    world.access = step
                    newcomer = world.newcomer(world.rng.choice(other))
                    broadcast_from(world.running)
                    self.assertEqual(settles(world, 20), [], (seed, step))
                    newcomer.leave()
                    self.assertEqual(settles(world, 20), [])
            self.assertEqual(failed(members), set())
            links = (link for peer in members for link in peer.core.links.by_id.values() if link.is_open)
            self.assertEqual({link.key for link in links}, {*steps[2].keys})


class DeniedPeerTests(SynchronousTestCase):
    """Peers that are not admitted."""

    def test_peer_denied_by_all_is_isolated_and_catches_up_once_readmitted(self) -> None:
        """It is never declared failed."""
        world = World(1)
        members = build(world, 12)
        denied, others = members[3], members[:3] + members[4:]
        for number, peer in enumerate(others):
            peer.admit(AccessRules(deny=PeerList.of([denied.peer])))
            world.run(1 if number % 2 else 0)
        broadcast_from(others)
        world.run(120)
        self.assertEqual(denied.core.overlay.active, {})
        self.assertEqual(denied.received, [])
        self.assertEqual(failed(members), set())
        for peer in others:
            peer.admit(AccessRules())
        self.assertEqual(settles(world, 60), [])
        self.assertEqual(len(denied.received), len(others))


class LongKeyChangeTests(SynchronousTestCase):
    """The network key is rotated in steps, with the peers in any order."""

    def test_skipping_rotation_steps_partitions_the_network_until_all_have_the_key(self) -> None:
        world = World(1)
        steps = key_steps(world.network)
        world.access = steps[0]
        members = build(world, 8)
        for peer in members[:4]:
            peer.admit(steps[3])
        world.run(120)
        broadcast_from(members)
        world.run(20)
        self.assertNotEqual(settles(world, 1), [])
        self.assertEqual(failed(members), set())
        for peer in members[4:]:
            peer.admit(steps[3])
        self.assertEqual(settles(world, 60), [])

    def test_crash_of_peer_with_old_key_is_still_detected(self) -> None:
        world = World(1)
        steps = key_steps(world.network)
        world.access = steps[0]
        members = build(world, 8)
        for peer in members[1:]:
            peer.admit(steps[3])
        world.run(60)
        self.assertEqual(failed(members), set())
        members[0].kill()
        world.run(120)
        self.assertEqual(failed(members[1:]), {members[0].peer})


class LongDeniedPeerTests(SynchronousTestCase):
    """Peers that are not admitted."""

    def test_peer_without_key_learns_nothing_about_the_network(self) -> None:
        world = World(1)
        world.access = key_steps(world.network)[0]
        members = build(world, 8)
        for access in (AccessRules(), AccessRules((derive_key(b"guessed, guessed", world.network),))):
            world.access = access
            outsider = world.newcomer(members[0])
            broadcast_from(members)
            world.run(60)
            self.assertIsNone(outsider.member_since)
            self.assertEqual([*outsider.core.membership.entries], [])
            self.assertEqual(outsider.received, [])
            self.assertEqual({change.reason for change in outsider.changes}, {"not-admitted"})
            for peer in members:
                self.assertNotIn(outsider.peer, peer.core.membership.entries)
