"""Tests for signatures of application data."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import verify
from twisted_p2p.core.wire import bundle_bytes
from twisted_p2p.nodes.signatures import sign_with
from twisted_p2p.store.identity import Ed25519Signer, Ed25519Verifier

SIGNER = Ed25519Signer.from_seed(bytes(range(32)))


class SignatureTests(SynchronousTestCase):
    """`sign_with` and `verify`."""

    def test_signature_is_valid_only_for_its_signer_and_data(self) -> None:
        signature = sign_with(SIGNER, "é")
        self.assertTrue(verify(SIGNER.peer, "é".encode(), signature))
        self.assertFalse(verify(SIGNER.peer, "e", signature))
        self.assertFalse(verify(Ed25519Signer().peer, "é", signature))

    def test_signed_bytes_are_the_documented_prefix_and_the_data(self) -> None:
        self.assertEqual(sign_with(SIGNER, b"x"), SIGNER.sign(b"p2p application\nx"))

    def test_application_and_protocol_signatures_are_not_interchangeable(self) -> None:
        data = bundle_bytes("p2p", SIGNER.peer, 1, 1, b"[]")
        self.assertFalse(Ed25519Verifier().verify(SIGNER.peer, data, sign_with(SIGNER, data)))
        self.assertFalse(verify(SIGNER.peer, data, SIGNER.sign(data)))

    def test_malformed_id_or_signature_gives_false(self) -> None:
        signature = sign_with(SIGNER, b"")
        wrong: list[Any] = [None, 7, [], "", "zz" * 32, "00" * 32, signature.upper(), f"{signature} ", b"a" * 64]
        for each in [*wrong, SIGNER.peer.upper()]:
            self.assertIs(verify(each, b"", signature), False)
            self.assertIs(verify(SIGNER.peer, b"", each), False)

    def test_unserialised_data_raises_type_error(self) -> None:
        self.assertIn("json.dumps", str(self.assertRaises(TypeError, sign_with, SIGNER, {"a": 1})))
