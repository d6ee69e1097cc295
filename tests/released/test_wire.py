"""The current wire format is compatible with that of every release."""

import json

from hypothesis import example, given
from msgspec import Raw
from msgspec.structs import asdict, replace
from twisted.trial.unittest import SynchronousTestCase

from tests.core import frames
from tests.core.wire.test_frames import CLAIM, PEER, RECORD, SIG, for_every_kind
from tests.released import RELEASES
from tests.released.peers import released
from twisted_p2p.core import wire

BUNDLE = wire.Broadcast(origin=PEER, epoch=1, seq=2, sig=SIG, messages=Raw(b'[{"a":1}]'))


class WireTests(SynchronousTestCase):
    @given(frames.frames | frames.bundles)
    @for_every_kind()
    @example(BUNDLE)
    @example(wire.Graft([], n=0))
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
            # A release may write a default value that we omit.
            self.assertLessEqual(json.loads(back).items(), (asdict(frame) | json.loads(line)).items())
            self.assertEqual(old.encode(old.decode(wire.encode(ours))), back)

    @given(frames.networks, frames.records, frames.claims, frames.bundles, frames.hexadecimal(32))
    @example("p2p", replace(RECORD, more="p2p=7"), CLAIM, BUNDLE, "0123456789abcdef" * 2)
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
