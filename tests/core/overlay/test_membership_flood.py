"""Tests for flooding: each membership update is forwarded once, to every neighbour except its source."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import OWN, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Kind, Reason
from twisted_p2p.core.config import LAN

A, B, C = Puppet(0x30), Puppet(0x31), Puppet(0x32)
UPDATE_FRAMES = (wire.JoinedInNetwork, wire.Disconnect, wire.FailedInNetwork, wire.NodesInNetwork)


class MembershipFloodTests(SynchronousTestCase):
    """A peer with three neighbours receives membership updates."""

    def setUp(self) -> None:
        """Add the neighbours and two further records, and discard the frames sent so far."""
        self.stage = Stage(attrs.evolve(LAN, page=5))
        self.lines = [self.stage.befriend(Puppet(number)) for number in (0x10, 0x11, 0x12)]
        self.source = self.lines[0]
        self.source.send(*(wire.JoinedInNetwork(puppet.record()) for puppet in (A, B)))
        for line in self.lines:
            line.take()

    def updates(self, line: Line) -> list[wire.Frame]:
        """Return the membership frames sent on `line` since the last call."""
        return [frame for frame in line.take() if isinstance(frame, UPDATE_FRAMES)]

    def check_passed_on(self, *frames: wire.Frame) -> None:
        """Assert that `frames` went to all neighbours except the source."""
        self.assertEqual(self.updates(self.source), [])
        for line in self.lines[1:]:
            self.assertEqual(self.updates(line), list(frames))

    def test_join_is_forwarded_with_address_in_legacy_frame(self) -> None:
        self.source.send(wire.JoinedInNetwork(C.record()))
        self.check_passed_on(wire.JoinedInNetwork(C.record(), *C.address))
        self.assertEqual(self.stage.changes_of(Kind.JOINED)[-1], (Kind.JOINED, C.peer))

    def test_leave_is_forwarded_in_legacy_frame(self) -> None:
        self.source.send(wire.Disconnect(A.record(2, "left")))
        self.check_passed_on(wire.Disconnect(A.record(2, "left")))
        self.assertEqual(self.stage.changes_of(Kind.LEFT), [(Kind.LEFT, A.peer)])

    def test_failure_claim_is_forwarded_unchanged(self) -> None:
        self.source.send(wire.FailedInNetwork(B.claim(A.peer)))
        self.check_passed_on(wire.FailedInNetwork(B.claim(A.peer)))
        self.assertEqual(self.stage.changes_of(Kind.FAILED), [(Kind.FAILED, A.peer)])

    def test_duplicate_update_is_not_forwarded(self) -> None:
        for line in (*self.lines, *self.lines):
            line.send(wire.JoinedInNetwork(C.record()), wire.FailedInNetwork(B.claim(A.peer)))
        for line in self.lines[1:]:
            self.assertEqual(len(self.updates(line)), 2)
        self.assertEqual(self.updates(self.source), [])

    def test_unsigned_address_beside_record_is_ignored(self) -> None:
        self.source.send(wire.JoinedInNetwork(C.record(), "10.6.6.6", 6666))
        self.check_passed_on(wire.JoinedInNetwork(C.record(), *C.address))
        change = [change for change in self.stage.changes if change.kind is Kind.JOINED][-1]
        self.assertEqual((change.ip_addr, change.port), C.address)

    def test_forged_update_closes_link_and_is_not_forwarded(self) -> None:
        frames = (
            wire.JoinedInNetwork(unsigned(C.record())),
            wire.Disconnect(unsigned(A.record(2, "left"))),
            wire.FailedInNetwork(unsigned(B.claim(A.peer))),
            wire.NodesInNetwork([unsigned(C.record())]),
        )
        for number, frame in enumerate(frames, 0x60):
            line = self.stage.meet(Puppet(number), baseline=False)
            line.send(frame)
            self.assertEqual(line.ended and line.ended.reason, Reason.BAD_SIGNATURE)
            for other in self.lines:
                self.assertEqual(self.updates(other), [])
        self.assertNotIn(C.peer, self.stage.core.membership.entries)
        self.assertTrue(self.stage.core.membership.is_alive(A.peer))

    def test_many_updates_are_forwarded_in_pages_without_loss(self) -> None:
        newcomers = [Puppet(number) for number in range(0x40, 0x4C)]
        self.source.send(wire.NodesInNetwork([puppet.record() for puppet in newcomers], [B.claim(A.peer)]))
        frames = self.updates(self.lines[1])
        self.assertEqual([type(frame) for frame in frames], [wire.NodesInNetwork] * 3)
        nodes = [record for frame in frames for record in frame.nodes]  # type: ignore[union-attr]
        claims = [claim for frame in frames for claim in frame.claims]  # type: ignore[union-attr]
        self.assertEqual(nodes, [puppet.record() for puppet in newcomers])
        self.assertEqual(claims, [B.claim(A.peer)])

    def test_updates_are_not_sent_to_non_neighbours(self) -> None:
        non_neighbour = self.stage.meet(Puppet(0x60), baseline=False)
        non_neighbour.take()
        self.source.send(wire.JoinedInNetwork(C.record()))
        self.assertEqual(self.updates(non_neighbour), [])

    def test_signed_update_from_non_neighbour_is_flooded(self) -> None:
        non_neighbour = self.stage.meet(Puppet(0x60), baseline=False)
        non_neighbour.send(wire.JoinedInNetwork(C.record()))
        for line in self.lines:
            self.assertEqual(self.updates(line), [wire.JoinedInNetwork(C.record(), *C.address)])

    def test_refutation_goes_to_all_neighbours_including_source(self) -> None:
        own = self.stage.core.membership.own
        claim = A.claim(OWN, 0)
        self.assertEqual(claim.incarnation, own.incarnation)
        self.source.send(wire.FailedInNetwork(claim))
        refuted = self.stage.core.membership.own
        self.assertGreater(refuted.incarnation, own.incarnation)
        for line in self.lines:
            self.assertEqual(self.updates(line), [wire.JoinedInNetwork(refuted, *self.stage.address)])

    def test_refutation_also_goes_to_non_neighbour_that_sent_claim(self) -> None:
        non_neighbour = self.stage.meet(Puppet(0x60), baseline=False)
        non_neighbour.take()
        non_neighbour.send(wire.FailedInNetwork(A.claim(OWN, 0)))
        refuted = self.stage.core.membership.own
        self.assertEqual(self.updates(non_neighbour), [wire.JoinedInNetwork(refuted, *self.stage.address)])


def unsigned(fact):  # type: ignore[no-untyped-def]
    """Return a copy of a record or claim with an invalid signature."""
    return type(fact)(**{name: getattr(fact, name) for name in fact.__struct_fields__} | {"sig": "0" * 128})
