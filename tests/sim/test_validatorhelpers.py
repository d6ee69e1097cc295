"""Simulations of validators and bans in whole networks."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.sim.invariants import UNDER_ATTACK, settles
from twisted_p2p.sim.messageindex import delivered
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenariohelpers import broadcast_for, broadcast_from, build
from twisted_p2p.sim.validatorhelpers import INVALID_TEXT, invalid_contained, is_valid
from twisted_p2p.sim.world import World


def total(peers: list[SimPeer], name: str) -> int:
    """Return the sum of a counter over `peers`."""
    return sum(peer.core.turn.counts[name] for peer in peers)


class ContainmentTests(SynchronousTestCase):
    """All peers but the sender have the validator."""

    def test_1000_invalid_messages_reach_only_neighbours_and_all_valid_ones_arrive(self) -> None:
        world = World(1)
        *honest, sender = build(world, 21)
        forwarded, leaked = list[SimPeer](), list[SimPeer]()
        for peer in honest:
            peer.validation.check = is_valid
            peer.receive = self.watched(peer, sender, forwarded, leaked)  # type: ignore[method-assign,assignment]  # a spy
        for _ in range(10):
            broadcast_from([sender], 100, INVALID_TEXT)
            broadcast_from(honest)
            world.run(0.5)
        self.assertEqual(settles(world, 30, honest, checks=UNDER_ATTACK), [])
        self.assertNotEqual(forwarded, [])
        self.assertEqual((leaked, invalid_contained(honest)), ([], []))
        for peer in honest:
            self.assertEqual(sum(map(len, delivered(peer).values())), 10 * 19)
            self.assertLessEqual(peer.banned_origins, {sender.peer})
            self.assertLessEqual(peer.validation.rejected, 1)

    @staticmethod
    def watched(peer: SimPeer, sender: SimPeer, direct: list[SimPeer], indirect: list[SimPeer]) -> object:
        """Wrap `peer.receive` to record whether invalid messages arrive from the sender or from another peer."""
        receive = peer.receive

        def watch(link: int, lines: list[bytes]) -> None:
            if any(INVALID_TEXT.encode() in line for line in lines):
                is_direct = link not in peer.core.links.by_id or peer.core.links.by_id[link].peer == sender.peer
                (direct if is_direct else indirect).append(peer)
            receive(link, lines)

        return watch

    def test_stream_resumes_with_one_gap_after_the_ban(self) -> None:
        world = World(2)
        *honest, sender = build(world, 4)
        for peer in honest:
            peer.validation.check = is_valid
        broadcast_from([sender])
        broadcast_from([sender], 50, INVALID_TEXT)
        world.run(world.config.ban_time + 1)
        broadcast_from([sender])
        self.assertEqual(settles(world, 120), [])
        for peer in honest:
            self.assertEqual([bundle.seq for bundle in peer.received], [1, 52])
            self.assertEqual([(gap.first, gap.last) for gap in peer.gaps], [(2, 51)])
            self.assertEqual(len(peer.banned), 1)


class MixedNetworkTests(SynchronousTestCase):
    """Half of the peers have no validator."""

    def test_stalled_stream_causes_no_requests_penalties_or_bridging(self) -> None:
        world = World(3)
        *others, sender = build(world, 13)
        strict, lenient = others[::2], others[1::2]
        for peer in strict:
            peer.validation.check = is_valid
        broadcast_from([sender], 5, INVALID_TEXT)
        world.run(40)
        self.assertEqual([len(peer.banned) for peer in strict], [1] * 6)
        before = total(others, "grafts"), total(others, "splits")
        world.run(60)
        self.assertEqual((total(others, "grafts"), total(others, "splits")), before)
        self.assertEqual(total(others, "broken_promises"), 0)
        self.assertEqual([len(peer.received) for peer in lenient], [5] * 6)
        broadcast_for(world, others, 2)
        world.run(5)
        self.assertEqual([len(peer.received) for peer in strict], [2 * 11] * 6)

    def test_ban_by_one_application_does_not_affect_other_peers(self) -> None:
        world = World(4)
        banning, sender, *others = build(world, 8)
        banning.run(lambda core, now: core.ban(sender.peer, "test", 100.0, now))
        broadcast_for(world, [sender], 10)
        world.run(20)
        self.assertEqual([len(peer.received) for peer in (banning, *others)], [0] + [10] * 6)
        self.assertNotIn(sender.peer, banning.core.overlay.active)
