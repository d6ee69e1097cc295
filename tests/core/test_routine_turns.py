"""Tests for routine turns, which only append bundles and skip the end-of-turn work of the other components."""

import attrs

from tests.core.broadcast.test_validation import ValidationCase
from tests.core.puppet import Puppet
from twisted_p2p.core import wire
from twisted_p2p.sim.validator_helpers import INVALID_TEXT


class RoutineTurnTests(ValidationCase):
    """Carol's stream and our own have started, so their next bundles are routine."""

    def setUp(self) -> None:
        super().setUp()
        self.to_alice.send_lines(self.bundle(1))
        self.stage.broadcast("first")
        for line in self.lines:
            line.take_all()

    def assert_no_work_left(self) -> None:
        """Assert that a full turn has no actions and stores nothing, so a crash at this point would lose nothing."""
        saved = attrs.asdict(self.stage.log.load())
        self.assertEqual(self.stage.core.wake(self.stage.now), [])
        self.stage.log.commit()
        self.assertEqual(attrs.asdict(self.stage.log.load()), saved)

    def test_bundles_in_order_skip_the_full_end_of_turn(self) -> None:
        self.patch(type(self.stage.core), "_end_turn", lambda core, source: self.fail("The turn was not routine."))
        self.to_alice.send_lines(self.bundle(2), self.bundle(3))
        self.stage.broadcast("second")
        self.assertEqual(self.to_bob.take_seqs(), [2, 3, 2])

    def test_received_bundle_is_committed_with_its_position(self) -> None:
        self.to_alice.send_lines(self.bundle(2))
        self.assertEqual(self.stage.log.load().positions[self.carol.stream], 3)
        self.assert_no_work_left()

    def test_own_bundle_is_committed_with_its_position(self) -> None:
        self.stage.broadcast("second")
        self.assertEqual(self.stage.log.load().positions[self.stage.core.eager_push.own], 3)
        self.assert_no_work_left()

    def test_first_bundle_of_a_stream_leaves_no_work(self) -> None:
        self.to_alice.send_lines(self.bundle(1, origin=self.alice))
        self.assertEqual(self.stage.seqs(self.alice.stream), [1])
        self.assert_no_work_left()

    def test_record_in_the_same_read_is_stored_and_forwarded(self) -> None:
        joined = wire.JoinedInNetwork(Puppet(0x40).record())
        self.to_alice.send_lines(self.bundle(2), wire.encode(joined))
        self.assertEqual(len(self.to_bob.take_kind(wire.JoinedInNetwork)), 1)
        self.assert_no_work_left()

    def test_invalid_bundle_in_the_same_read_bans_its_origin(self) -> None:
        self.to_alice.send_lines(self.bundle(2), self.bundle(3, INVALID_TEXT))
        self.assertEqual((len(self.to_carol.take_kind(wire.BanNotice)), self.stage.core.origin_bans.recent), (1, {}))
        self.assert_no_work_left()

    def test_bundle_that_releases_an_invalid_one_bans_its_origin(self) -> None:
        self.to_bob.send_lines(self.bundle(3, INVALID_TEXT))
        self.to_alice.send_lines(self.bundle(2))
        self.assertEqual((len(self.to_carol.take_kind(wire.BanNotice)), self.stage.core.origin_bans.recent), (1, {}))
        self.assert_no_work_left()

    def test_digest_does_not_depend_on_when_it_was_last_read(self) -> None:
        positions = self.stage.core.positions
        before = positions.digest.root()
        self.to_alice.send_lines(self.bundle(2))
        self.to_alice.send_lines(self.bundle(3))
        fresh = type(positions)()
        fresh.restore(self.stage.log.load().positions, {})
        self.assertNotEqual(positions.digest.root(), before)
        self.assertEqual(positions.digest.root(), fresh.digest.root())
