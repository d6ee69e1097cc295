"""Tests to which peers of a small network a peer requests spare links."""

from twisted.trial.unittest import SynchronousTestCase

from tests.core.natpuppet import NATPuppet
from tests.core.puppet import Puppet, Stage, peer_id
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.reachability_format import LEVEL

TARGET = LAN.active_target


def puppets(first: int, count: int) -> list[Puppet]:
    found = [Puppet(number) for number in range(first, first + count)]
    for puppet in found:
        puppet.more = f"p2p={LEVEL}"
    return found


class SpareLinkTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.stage = Stage()

    def count_spare_requests(self, neighbours: int, known: list[Puppet]) -> int:
        self.stage.core.membership.merge([puppet.record() for puppet in known])
        for puppet in puppets(0x10, neighbours):
            self.stage.befriend(puppet)
        self.stage.pass_time(3 * LAN.refill_interval)
        return self.stage.counts["spare_requests"]

    def test_each_reachable_peer_beyond_the_target_is_asked(self) -> None:
        self.assertEqual(self.count_spare_requests(TARGET, puppets(0x20, 3)), 3)

    def test_no_peer_is_asked_while_an_ordinary_neighbour_is_missing(self) -> None:
        self.assertEqual(self.count_spare_requests(TARGET - 1, puppets(0x20, 3)), 0)

    def test_peer_behind_nat_is_not_asked_although_it_has_a_working_address(self) -> None:
        hidden = NATPuppet(0x20, peer_id(0x10))
        self.stage.core.membership.live_peers.working[hidden.peer] = hidden.router, 5050
        self.assertEqual(self.count_spare_requests(TARGET, [hidden]), 0)

    def test_ordinary_request_that_is_accepted_late_does_not_give_a_spare_link(self) -> None:
        """Its link was abandoned for a crossing request, and a spare link has been requested since."""
        [late] = puppets(0x20, 1)
        self.stage.core.membership.merge([late.record()])
        self.stage.pass_time(2 * LAN.refill_interval)
        ordinary = self.stage.connect(late, *self.stage.take_dials())
        ordinary.shake_hands()
        self.stage.befriend(late).send(wire.Bye("done"))
        self.assertEqual(self.count_spare_requests(TARGET, []), 1)
        ordinary.send(wire.NodeConnAnswer(True))
        self.assertFalse(self.stage.core.overlay.active[late.peer].is_spare)
