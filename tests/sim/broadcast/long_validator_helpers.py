"""Long simulations of networks that reject invalid messages."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.sim.broadcast.test_validator_helpers import total
from twisted_p2p.core.config import LAN
from twisted_p2p.sim.invariants import UNDER_ATTACK, settles
from twisted_p2p.sim.message_index import delivered
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_for, broadcast_from, build
from twisted_p2p.sim.validator_helpers import INVALID_TEXT, invalid_contained, is_valid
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
        broadcast_from([sender])
        world.run(world.config.ban_time + 1)
        broadcast_from([sender])
        self.assertEqual(settles(world, 120), [])
        for peer in honest:
            self.assertEqual([bundle.seq for bundle in peer.received], [1, 52, 53])
            self.assertEqual([(gap.first, gap.last) for gap in peer.gaps], [(2, 51)])
            self.assertEqual(len(peer.banned), 1)


class HoleTests(SynchronousTestCase):
    """The sender is gone, and the only copy of its stream has a hole for each invalid bundle."""

    def build(self, seed: int) -> tuple[World, SimPeer, SimPeer, list[SimPeer]]:
        """Return a holder with the validator, a sender, and three stopped peers, of which one has the validator."""
        world = World(seed, config=attrs.evolve(LAN, ban_time=30.0))
        holder, sender, *absent = build(world, 5)
        holder.validation.check = absent[0].validation.check = is_valid
        for peer in absent:
            peer.kill()
        return world, holder, sender, absent

    def test_1000_holes_cost_few_gap_timeouts_and_no_penalties(self) -> None:
        world, holder, sender, absent = self.build(5)
        for _ in range(1_000):
            broadcast_from([sender], 1, INVALID_TEXT)
            broadcast_from([sender])
        world.run(50)
        sender.kill()
        for peer in absent:
            peer.restart()
        self.assertEqual(settles(world, 10 * LAN.gap_patience, step=5.0), [])
        for peer in (holder, *absent):
            self.assertEqual([bundle.seq for bundle in peer.received], [*range(2, 2_001, 2)])
            self.assertEqual([(gap.first, gap.last) for gap in peer.gaps], [(n, n) for n in range(1, 2_000, 2)])
            self.assertEqual(peer.core.turn.counts["link_end_flooding"], 0)
        self.assertEqual([len(peer.banned) for peer in (holder, *absent)], [1, 0, 0, 0])

    def test_streams_stay_in_order_if_the_bundle_that_names_the_predecessors_is_invalid(self) -> None:
        world, holder, sender, absent = self.build(6)
        for _ in range(3):
            for text in (INVALID_TEXT, None, INVALID_TEXT, None):
                broadcast_from([sender], 1, text)
            sender.lose_power()
            sender.restart()
            world.run(3)
        world.run(50)
        sender.kill()
        for peer in absent:
            peer.restart()
        self.assertEqual(settles(world, 10 * LAN.gap_patience, step=5.0), [])
        for peer in (holder, *absent):
            self.assertEqual([(bundle.seq, bundle.late) for bundle in peer.received], [(2, False), (4, False)] * 3)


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


class LongMixedNetworkTests(SynchronousTestCase):
    """Half of the peers have no validator."""

    def test_ban_by_one_application_does_not_affect_other_peers(self) -> None:
        world = World(4)
        banning, sender, *others = build(world, 8)
        banning.run(lambda core, now: core.ban(sender.peer, "test", 100.0, now))
        broadcast_for(world, [sender], 10)
        world.run(20)
        self.assertEqual([len(peer.received) for peer in (banning, *others)], [0] + [10] * 6)
        self.assertNotIn(sender.peer, banning.core.overlay.active)
