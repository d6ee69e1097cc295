"""Simulations of validators and bans in whole networks."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.validator_helpers import INVALID_TEXT, valid_delivered
from twisted_p2p.sim.world import World


def total(peers: list[SimPeer], name: str) -> int:
    """Return the sum of a counter over `peers`."""
    return sum(peer.core.turn.counts[name] for peer in peers)


class ValidDeliveredTests(SynchronousTestCase):
    """The fuzzer's check that valid messages arrive."""

    def test_gap_in_place_of_a_valid_message_is_a_violation(self) -> None:
        world = World(5)
        banning, sender = build(world, 2)
        since = world.now
        banning.run(lambda core, now: core.ban(sender.peer, "test", 2.0, now))
        world.run(1)
        broadcast_from([sender], 2)
        broadcast_from([sender], 1, INVALID_TEXT)
        world.run_until(lambda: bool(banning.gaps), 60)
        self.assertEqual([(gap.first, gap.last) for gap in banning.gaps], [(1, 3)])
        [violation] = valid_delivered([banning], [sender], since)
        self.assertIn("lacks 2 valid messages", violation)
