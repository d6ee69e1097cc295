"""Tests for the bytes that signatures cover."""

from typing import Any

import msgspec
from hypothesis import example, given
from twisted.trial.unittest import SynchronousTestCase

from tests.core import frames
from tests.core.puppet import peer_id
from twisted_p2p.core import wire

PEER, SIG = peer_id(0xAB), "5a" * 64
RECORD = wire.Record(PEER, 3, "alive", "10.0.0.1", 5050, SIG)
CLAIM = wire.Claim(PEER, 3, peer_id(0xCD), 1_600_000_000_000, SIG)


class SignedBytesTests(SynchronousTestCase):
    """A signature covers the network and every field, and is valid for only one purpose."""

    def assert_distinct(self, *texts: bytes) -> None:
        """Assert that all byte strings differ."""
        self.assertEqual(len(set(texts)), len(texts))

    def test_bundle_signature_covers_network_origin_epoch_seq_and_messages(self) -> None:
        self.assert_distinct(
            wire.bundle_bytes("n", PEER, 1, 2, b"[]"),
            wire.bundle_bytes("m", PEER, 1, 2, b"[]"),
            wire.bundle_bytes("n", peer_id(1), 1, 2, b"[]"),
            wire.bundle_bytes("n", PEER, 2, 2, b"[]"),
            wire.bundle_bytes("n", PEER, 1, 3, b"[]"),
            wire.bundle_bytes("n", PEER, 12, 2, b"[]"),
            wire.bundle_bytes("n", PEER, 1, 22, b"[]"),
            wire.bundle_bytes("n", PEER, 1, 2, b"[1]"),
        )

    def test_record_signature_covers_the_network_and_every_field(self) -> None:
        changes: list[dict[str, Any]] = [
            {},
            {"peer": peer_id(1)},
            {"incarnation": 4},
            {"state": "left"},
            {"ip_addr": "10.0.0.2"},
            {"port": 5051},
            {"more": "x"},
        ]
        texts = [msgspec.structs.replace(RECORD, **change).signed_bytes("n") for change in changes]
        self.assert_distinct(*texts, RECORD.signed_bytes("m"))
        covered = {name for change in changes for name in change} | {"sig"}
        self.assertEqual(covered, set(RECORD.__struct_fields__))

    def test_claim_signature_covers_the_network_and_every_field(self) -> None:
        changes: list[dict[str, Any]] = [
            {},
            {"peer": peer_id(1)},
            {"incarnation": 4},
            {"accuser": peer_id(2)},
            {"time": 5},
        ]
        texts = [msgspec.structs.replace(CLAIM, **change).signed_bytes("n") for change in changes]
        self.assert_distinct(*texts, CLAIM.signed_bytes("m"))
        covered = {name for change in changes for name in change} | {"sig"}
        self.assertEqual(covered, set(CLAIM.__struct_fields__))

    def test_proof_is_bound_to_network_direction_and_both_nonces(self) -> None:
        a, b = peer_id(1), peer_id(2)
        self.assert_distinct(
            wire.proof_bytes("n", a, b, "0", "1"),
            wire.proof_bytes("n", b, a, "0", "1"),
            wire.proof_bytes("n", b, a, "1", "0"),
            wire.proof_bytes("n", a, b, "1", "0"),
            wire.proof_bytes("n", a, b, "0", "2"),
            wire.proof_bytes("n", a, b, "2", "1"),
            wire.proof_bytes("n", a, peer_id(3), "0", "1"),
            wire.proof_bytes("m", a, b, "0", "1"),
        )

    @given(frames.networks, frames.numbers, frames.numbers, frames.bodies)
    def test_each_purpose_has_its_own_domain_separation_prefix(
        self, network: str, one: int, two: int, body: bytes
    ) -> None:
        bundle = wire.bundle_bytes(network, PEER, one, two, body)
        record = wire.record_bytes(network, PEER, one, "alive", "h", 1, body.decode())
        claim = wire.claim_bytes(network, PEER, one, PEER, two)
        proof = wire.proof_bytes(network, PEER, PEER, "0" * 32, "1" * 32)
        self.assert_distinct(*(text.split(b"\n", 1)[0] for text in (bundle, record, claim, proof)))

    @given(frames.networks, frames.networks, frames.bodies, frames.bodies)
    @example("a", "a", b"[1]", b"[2]")
    @example("a", "b", b"[1]", b"[1]")
    def test_different_bundles_never_have_the_same_signed_bytes(
        self, network: str, other: str, body: bytes, other_body: bytes
    ) -> None:
        one = wire.bundle_bytes(network, PEER, 1, 2, body)
        two = wire.bundle_bytes(other, PEER, 1, 2, other_body)
        self.assertEqual(one == two, (network, body) == (other, other_body))
