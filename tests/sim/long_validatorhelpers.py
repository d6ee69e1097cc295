"""Long simulations of networks that reject invalid messages."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.sim.invariants import UNDER_ATTACK, settles
from twisted_p2p.sim.messageindex import delivered
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenariohelpers import broadcast_from, build
from twisted_p2p.sim.validatorhelpers import INVALID_TEXT, invalid_contained, is_valid
from twisted_p2p.sim.world import World


class ContainmentTests(SynchronousTestCase):
    """All peers but the sender have the validator."""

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
