"""The current wire format is compatible with that of every release."""

from __future__ import annotations

import json

from hypothesis import given
from twisted.trial.unittest import SynchronousTestCase

from tests.core import frames
from tests.released import RELEASES
from tests.released.peers import released
from twisted_p2p.core import wire


class WireTests(SynchronousTestCase):
    @given(frames.frames | frames.bundles)
    def test_every_frame_round_trips_through_each_release(self, frame: wire.Frame) -> None:
        for release in RELEASES:
            old = released(release, "core.wire")
            line = wire.encode(frame)
            theirs = old.decode(line)
            if theirs is None:
                self.assertNotIn(type(frame).__name__, vars(old))
                continue
            back = old.encode(theirs)
            ours = wire.decode(back)
            self.assertIs(type(ours), type(frame))
            self.assertLessEqual(json.loads(back).items(), json.loads(line).items())
            self.assertEqual(old.encode(old.decode(wire.encode(ours))), back)

    @given(frames.networks, frames.records, frames.claims, frames.bundles, frames.hexadecimal(32))
    def test_each_release_signs_the_same_bytes(
        self, network: str, record: wire.Record, claim: wire.Claim, bundle: wire.Broadcast, nonce: str
    ) -> None:
        """This lets each version verify the other's signatures."""
        place = (record.ip_addr, record.port)
        signed = {
            "record_bytes": (record.peer, record.incarnation, record.state, *place, record.more),
            "claim_bytes": (claim.peer, claim.incarnation, claim.accuser, claim.time),
            "proof_bytes": (record.peer, claim.accuser, nonce, nonce[::-1]),
            "bundle_bytes": (bundle.origin, bundle.epoch, bundle.seq, bytes(bundle.messages)),
        }
        for release in RELEASES:
            for name, values in signed.items():
                theirs = getattr(released(release, "core.wire"), name)(network, *values)
                self.assertEqual(theirs, getattr(wire, name)(network, *values))
