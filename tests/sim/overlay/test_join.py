"""Tests for unusual and failing joins."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import Kind
from twisted_p2p.sim.invariants import settles, violations
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World


def ready(peer: SimPeer) -> int:
    """Return how often the peer's application was notified that it has joined."""
    return sum(changed.kind is Kind.READY for changed in peer.changes)


class MovingTests(SynchronousTestCase):
    """A laptop moves to another network."""

    def test_new_address_propagates_and_no_message_is_lost(self) -> None:
        world = World(1)
        build(world, 6)
        laptop, others = world.peers[3], [peer for peer in world.peers if peer is not world.peers[3]]
        laptop.move(("10.9.9.9", 5050))
        broadcast_from([laptop, others[0]])
        self.assertEqual(settles(world, 60), [])
        self.assertEqual(violations(world), [])
        for other in others:
            self.assertEqual(other.core.membership.entries[laptop.peer].record.ip_addr, "10.9.9.9")


class NoGenesisTests(SynchronousTestCase):
    """There is no genesis."""

    def setUp(self) -> None:
        """Start two separate peers."""
        self.world = World(1)
        self.one, self.two = self.world.add(), self.world.add()
        self.one.start()
        self.two.start()

    def test_peers_that_join_through_each_other_form_one_network(self) -> None:
        self.one.join([self.two.address])
        self.two.join([self.one.address])
        self.assertEqual(settles(self.world, 15), [])
        broadcast_from([self.one, self.two])
        self.assertEqual(settles(self.world, 2), [])
        self.assertEqual((ready(self.one), ready(self.two)), (1, 1))
        self.assertEqual(sum(len(peer.received) for peer in (self.one, self.two)), 2)

    def test_peers_that_joined_each_other_merge_with_late_genesis(self) -> None:
        genesis = self.world.add()
        self.one.join([genesis.address, self.two.address])
        self.two.join([genesis.address, self.one.address])
        self.world.run(60)
        self.assertEqual((ready(self.one), ready(self.two)), (1, 1))
        genesis.start()
        genesis.join([], genesis=True)
        self.assertEqual(settles(self.world, 30), [])
        self.assertEqual(len(self.one.core.membership.entries), 3)

    def test_newcomer_keeps_waiting_for_genesis_when_another_newcomer_dials_it(self) -> None:
        genesis = self.world.add()
        self.one.join([genesis.address])
        self.two.join([self.one.address])
        self.world.run(60)
        self.assertEqual((ready(self.one), ready(self.two)), (0, 0))
        genesis.start()
        genesis.join([], genesis=True)
        self.assertEqual(settles(self.world, 45), [])

    def test_peer_that_joins_through_itself_is_ready_once_another_peer_joins_it(self) -> None:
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


class WithdrawnCase(SynchronousTestCase):
    """The set-up and helpers of the quick and the long `WithdrawnTests`."""

    def setUp(self) -> None:
        """Create two peers, and start the first."""
        self.world = World(3)
        self.one, self.two = self.world.add(), self.world.add()
        self.one.start()
        self.nobody = ("10.9.9.9", 5050)

    def try_and_give_up(self, peer: SimPeer, address: tuple[str, int], seconds: float = 5.0) -> None:
        """Join through `address`, and withdraw it after `seconds`."""
        peer.join([address])
        self.world.run(seconds)
        peer.withdraw(address)


class WithdrawnTests(WithdrawnCase):
    """The application withdraws a seed address."""

    def test_peer_that_withdraws_unreachable_seed_can_be_joined(self) -> None:
        self.try_and_give_up(self.one, self.nobody)
        self.two.start()
        self.two.join([self.one.address])
        self.assertEqual(settles(self.world, 5), [])
        broadcast_from([self.one, self.two])
        self.assertEqual(settles(self.world, 2), [])
        self.assertEqual([len(peer.received) for peer in (self.one, self.two)], [1, 1])
        self.assertEqual(violations(self.world), [])

    def test_join_continues_with_remaining_seeds(self) -> None:
        self.two.start()
        self.one.join([self.nobody, self.two.address])
        self.one.withdraw(self.nobody)
        self.assertEqual(settles(self.world, 10), [])
        self.assertEqual(ready(self.one), 1)

    def test_member_that_withdraws_a_seed_remains_a_member(self) -> None:
        self.two.start()
        self.one.join([self.two.address])
        self.assertEqual(settles(self.world, 10), [])
        self.one.join([self.two.address, self.nobody])
        self.world.run(1)
        self.one.withdraw(self.nobody)
        third = self.world.newcomer(self.one)
        self.assertEqual(settles(self.world, 10), [])
        self.assertEqual([len(peer.core.membership.entries) for peer in (self.one, self.two, third)], [3, 3, 3])

    def test_withdrawal_during_dial_prevents_the_merge(self) -> None:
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

    def test_genesis_is_ready_again_only_after_withdrawing_its_last_seed(self) -> None:
        self.one.join([], genesis=True)
        self.two.start()
        self.one.join([self.nobody, self.two.address])
        self.one.withdraw(self.nobody)
        self.assertEqual(ready(self.one), 1)
        self.one.withdraw(self.two.address)
        self.assertEqual(ready(self.one), 2)
        self.world.run(30)
        self.assertEqual([len(peer.core.membership.entries) for peer in (self.one, self.two)], [1, 1])


class SeedAddressTests(SynchronousTestCase):
    """A join succeeds once the peer is in a network, whether or not through its seed address."""

    def setUp(self) -> None:
        """Build a network of three peers."""
        self.world = World(4)
        self.seed, self.other, self.peer = build(self.world, 3)

    def test_restarted_member_is_ready_although_its_seed_is_down(self) -> None:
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

    def test_last_member_reports_unreachable_seed_and_joins_when_it_starts(self) -> None:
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


class HostNameCase(SynchronousTestCase):
    """The fixture of `HostNameTests`, which the long tests share."""

    def setUp(self) -> None:
        """Create four unstarted peers, and a name that resolves to all of them."""
        self.world = World(5)
        self.peers = [self.world.add() for _ in range(4)]
        self.name = ("peers", 5050)
        self.world.names["peers"] = [peer.address[0] for peer in self.peers]


class HostNameTests(HostNameCase):
    """A host name resolves to several addresses."""

    def test_peers_merge_once_the_name_resolves_to_all_of_them(self) -> None:
        for peer in self.peers:
            self.world.names["peers"] = [peer.address[0]]
            peer.start()
            peer.join([self.name])
            self.world.run(0.3)
        broadcast_from(self.peers)
        self.world.names["peers"] = [peer.address[0] for peer in self.peers]
        self.assertEqual(settles(self.world, 60), [])
        self.assertEqual([ready(peer) for peer in self.peers], [1] * 4)

    def test_name_that_resolved_to_self_is_looked_up_again(self) -> None:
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

    def test_wrong_network_is_reported_and_next_address_is_tried(self) -> None:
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
