"""Joins that are not as they should be."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import Kind
from twisted_p2p.core.broadcast.baseline import Phase
from twisted_p2p.sim.checks import settles, violations
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.stage import build, say
from twisted_p2p.sim.world import World


def ready(peer: SimPeer) -> int:
    """How often its application was told that it has joined."""
    return sum(changed.kind is Kind.READY for changed in peer.changes)


class MovingTests(SynchronousTestCase):
    """A laptop goes from one network to another."""

    def test_moves(self) -> None:
        """All know its new address soon, and what it said meanwhile arrives, as does what the others said."""
        world = World(1)
        build(world, 6)
        laptop, others = world.peers[3], [peer for peer in world.peers if peer is not world.peers[3]]
        laptop.move(("10.9.9.9", 5050))
        say([laptop, others[0]])
        self.assertEqual(settles(world, 60), [])
        self.assertEqual(violations(world), [])
        for other in others:
            self.assertEqual(other.core.membership.entries[laptop.peer].record.ip_addr, "10.9.9.9")


class NobodyToJoinTests(SynchronousTestCase):
    """There is no genesis."""

    def setUp(self) -> None:
        """Two peers, each a network of one."""
        self.world = World(1)
        self.one, self.two = self.world.add(), self.world.add()
        self.one.start()
        self.two.start()

    def test_each_other(self) -> None:
        """Two that join through each other are one network soon, whoever begins, and what they say arrives."""
        self.one.join([self.two.address])
        self.two.join([self.one.address])
        self.assertEqual(settles(self.world, 15), [])
        say([self.one, self.two])
        self.assertEqual(settles(self.world, 2), [])
        self.assertEqual((ready(self.one), ready(self.two)), (1, 1))
        self.assertEqual(sum(len(peer.received) for peer in (self.one, self.two)), 2)

    def test_late_genesis(self) -> None:
        """If they wait for a genesis besides, they are one network with it when it comes."""
        genesis = self.world.add()
        self.one.join([genesis.address, self.two.address])
        self.two.join([genesis.address, self.one.address])
        self.world.run(60)
        self.assertEqual((ready(self.one), ready(self.two)), (1, 1))
        genesis.start()
        genesis.join([], genesis=True)
        self.assertEqual(settles(self.world, 30), [])
        self.assertEqual(len(self.one.core.membership.entries), 3)

    def test_only_one_calls(self) -> None:
        """A newcomer that is called by another one, and has not called it, goes on waiting for its genesis."""
        genesis = self.world.add()
        self.one.join([genesis.address])
        self.two.join([self.one.address])
        self.world.run(60)
        self.assertEqual((ready(self.one), ready(self.two)), (0, 0))
        genesis.start()
        genesis.join([], genesis=True)
        self.assertEqual(settles(self.world, 45), [])

    def test_own_address(self) -> None:
        """Who was told to join through itself can still be joined, and is told that it has; nobody else was there."""
        self.one.join([self.one.address])
        self.world.run(5)
        self.assertEqual(ready(self.one), 0)
        self.assertIn("own-address", [changed.reason for changed in self.one.changes])
        self.two.join([self.one.address])
        self.assertEqual(settles(self.world, 15), [])
        self.assertEqual((ready(self.one), ready(self.two)), (1, 1))
        told = len(self.one.changes)
        self.world.run(60)
        self.assertEqual(len(self.one.changes), told)
        self.assertEqual(violations(self.world), [])


class WithdrawnTests(SynchronousTestCase):
    """A join that its user has given up."""

    def setUp(self) -> None:
        """A peer that is alone, and another one."""
        self.world = World(3)
        self.one, self.two = self.world.add(), self.world.add()
        self.one.start()
        self.nobody = ("10.9.9.9", 5050)

    def try_and_give_up(self, peer: SimPeer, address: tuple[str, int], seconds: float = 5.0) -> None:
        """Join through an address, and no more after so long."""
        peer.join([address])
        self.world.run(seconds)
        peer.withdraw(address)

    def test_the_first(self) -> None:
        """Who finds nobody there is the first: others join through it, and hear what it says."""
        self.try_and_give_up(self.one, self.nobody)
        self.two.start()
        self.two.join([self.one.address])
        self.assertEqual(settles(self.world, 5), [])
        say([self.one, self.two])
        self.assertEqual(settles(self.world, 2), [])
        self.assertEqual([len(peer.received) for peer in (self.one, self.two)], [1, 1])
        self.assertEqual(violations(self.world), [])

    def test_at_any_time(self) -> None:
        """Wherever a join is when it is given up, the peer is alone, or in, and stays so until it joins again."""
        stayed_in = 0
        for step in range(40):
            world = World(step)
            members = build(world, 3)
            peer = world.add()
            peer.start()
            peer.join([members[0].address])
            world.run(step * 0.002)
            peer.withdraw(members[0].address)
            is_in = peer.core.has_company
            stayed_in += is_in
            world.run(20)
            known = {other.peer for other in (peer, *members * is_in)}
            self.assertEqual({*peer.core.membership.entries}, known, step)
            self.assertEqual(peer.peer in members[0].core.membership.entries, is_in, step)
            self.assertEqual(peer.core.baseline.phase is Phase.ALONE, not is_in, step)
            peer.join([members[0].address])
            self.assertEqual(settles(world, 15), [], step)
        self.assertTrue(0 < stayed_in < 40)

    def test_another_address(self) -> None:
        """Who gives up one address of several goes on with the others."""
        self.two.start()
        self.one.join([self.nobody, self.two.address])
        self.one.withdraw(self.nobody)
        self.assertEqual(settles(self.world, 10), [])
        self.assertEqual(ready(self.one), 1)

    def test_a_member(self) -> None:
        """A member that gives up an address is the member that it was, and others may join through it."""
        self.two.start()
        self.one.join([self.two.address])
        self.assertEqual(settles(self.world, 10), [])
        self.one.join([self.two.address, self.nobody])
        self.world.run(1)
        self.one.withdraw(self.nobody)
        third = self.world.newcomer(self.one)
        self.assertEqual(settles(self.world, 10), [])
        self.assertEqual([len(peer.core.membership.entries) for peer in (self.one, self.two, third)], [3, 3, 3])

    def test_met_too_late(self) -> None:
        """Whom a member had gone to before it gave up the address is not met any more: there are still two networks."""
        other = self.world.genesis()
        for delay in range(10):
            one = self.world.genesis()
            self.world.newcomer(one)
            self.world.run(5)
            one.join([other.address])
            self.world.run(delay * 0.001)
            one.withdraw(other.address)
            self.world.run(30)
            self.assertEqual(len(one.core.membership.entries), 2)

    def test_genesis_with_others(self) -> None:
        """A genesis that gives up one address of several goes on as a newcomer, and after the last one as a genesis."""
        self.one.join([], genesis=True)
        self.two.start()
        self.one.join([self.nobody, self.two.address])
        self.one.withdraw(self.nobody)
        self.assertEqual(ready(self.one), 1)
        self.one.withdraw(self.two.address)
        self.assertEqual(ready(self.one), 2)
        self.world.run(30)
        self.assertEqual([len(peer.core.membership.entries) for peer in (self.one, self.two)], [1, 1])


class HintTests(SynchronousTestCase):
    """An address to join through is a hint: what counts is to be in a network."""

    def setUp(self) -> None:
        """A network of three."""
        self.world = World(4)
        self.seed, self.other, self.peer = build(self.world, 3)

    def test_seed_gone(self) -> None:
        """A member that starts again is told that it has joined, though nobody is where it is told to join."""
        self.peer.kill()
        self.seed.kill()
        self.world.run(1)
        for pause in (0.0, 0.01, 0.1, 1.0, 10.0):
            self.peer._joins = {}
            self.peer.restart()
            self.world.run(pause)
            told = ready(self.peer)
            self.peer.join([self.seed.address])
            self.assertTrue(self.world.run_until(lambda told=told: ready(self.peer) > told, 6), pause)
            self.assertEqual([*self.peer.core.overlay.active], [self.other.peer])
            self.peer.kill()
            self.world.run(0.1)

    def test_last_one(self) -> None:
        """The last one of a network is told why nobody is met, and has joined as soon as somebody is there."""
        self.seed.kill()
        self.other.kill()
        self.world.run(40)
        before, late = ready(self.peer), self.world.add()
        self.peer.join([late.address])
        self.world.run(30)
        self.assertEqual(ready(self.peer), before)
        told = [changed for changed in self.peer.changes if changed.kind is Kind.RETRY]
        self.assertEqual((told[-1].ip_addr, told[-1].reason), (late.address[0], "unreachable"))
        late.start()
        self.world.run(10)
        self.assertEqual(ready(self.peer), before + 1)
        self.assertEqual(settles(self.world, 10), [])


class NameTests(SynchronousTestCase):
    """A name stands for all its addresses."""

    def setUp(self) -> None:
        """Four peers that are not started yet; the name stands for all of them."""
        self.world = World(5)
        self.peers = [self.world.add() for _ in range(4)]
        self.name = ("peers", 5050)
        self.world.names["peers"] = [peer.address[0] for peer in self.peers]

    def test_all_by_one_name(self) -> None:
        """Peers that are all told the name of all of them, themselves included, become one network."""
        for seed in range(10):
            self.world = World(seed)
            self.setUp()
            for peer in self.peers:
                peer.start()
                peer.join([self.name])
                self.world.run(seed * 0.1)
            self.assertEqual(settles(self.world, 30), [], seed)
            self.assertEqual([ready(peer) for peer in self.peers], [1] * 4, seed)

    def test_published_late(self) -> None:
        """Peers each of which found nobody but itself at first are one network once the name stands for all."""
        for peer in self.peers:
            self.world.names["peers"] = [peer.address[0]]
            peer.start()
            peer.join([self.name])
            self.world.run(0.3)
        say(self.peers)
        self.world.names["peers"] = [peer.address[0] for peer in self.peers]
        self.assertEqual(settles(self.world, 60), [])
        self.assertEqual([ready(peer) for peer in self.peers], [1] * 4)

    def test_compat(self) -> None:
        """A name that was our own is looked up again, and followed to where it has moved."""
        one, two = self.peers[:2]
        one.start()
        two.start()
        self.world.names["peers"] = [one.address[0]]
        one.join([self.name])
        self.world.run(20)
        self.assertEqual({changed.reason for changed in one.changes}, {"own-address"})
        self.world.names["peers"] = [two.address[0]]
        self.assertEqual(settles(self.world, 10), [])
        self.assertEqual(ready(one), 1)

    def test_another_network(self) -> None:
        """Where the first address is of no use the next one is tried at once; where none is, it is said why."""
        one, two, three, _ = self.peers
        one.core.links.network = "another"
        one.start()
        two.start()
        three.start()
        self.world.names["peers"] = [one.address[0]]
        three.join([self.name])
        self.world.run(1)
        self.assertEqual({changed.reason for changed in three.changes}, {"wrong-network"})
        self.world.names["peers"] += [two.address[0]]
        self.world.run(20)
        self.assertEqual(ready(three), 1)
        self.assertIn(two.peer, three.core.overlay.active)
