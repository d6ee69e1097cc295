"""Tests for peer identities: only the holder of a key can sign for it, and verification never raises."""

import base64
from pathlib import Path
from typing import Any

from hypothesis import example, given, settings
from hypothesis import strategies as st
from nacl.signing import SigningKey
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from tests.core.puppet import Puppet
from twisted_p2p.core import wire
from twisted_p2p.core.interfaces import ISigner, IVerifier
from twisted_p2p.store.identity import Ed25519Signer, Ed25519Verifier, verify_cofactorless

SECRET = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60"
PUBLIC = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"
SIGNED_EMPTY = (
    "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e06522490155"
    "5fb8821590a33bacc61e39701cf9b46bd25bf5f0595bbe24655141438e7a100b"
)
"""RFC 8032, section 7.1, test 1: the empty message."""

VECTORS = (
    # an ordinary RFC 8032 signature
    (
        "03a107bff3ce10be1d70dd18e74bc09967e4d6309ba50d5f1ddc8664125531b8",
        "2dd06c2f929bf297d76da7033e4d6ddafd3c8c4d8dbd9f455d184780cf61e7bc"
        "31981569c630413de79e90411549200fe66cc8f3f92a12bea779c769ecb5c40a",
        True,
        False,
    ),
    # R is the neutral point
    (
        "03a107bff3ce10be1d70dd18e74bc09967e4d6309ba50d5f1ddc8664125531b8",
        "0100000000000000000000000000000000000000000000000000000000000000"
        "202bcd46c87a768a1721b9d969002bb281ebb425383e3142ef50e464eedbdd0d",
        False,
        True,
    ),
    # the key is the neutral point
    (
        "0100000000000000000000000000000000000000000000000000000000000000",
        "2dd06c2f929bf297d76da7033e4d6ddafd3c8c4d8dbd9f455d184780cf61e7bc"
        "ad6a008f485ecf7a584b5033c06b7a3fed1bff88fe4cbd386aa3669cce8d1305",
        False,
        True,
    ),
    # the same key in a non-canonical encoding
    (
        "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        "2dd06c2f929bf297d76da7033e4d6ddafd3c8c4d8dbd9f455d184780cf61e7bc"
        "ad6a008f485ecf7a584b5033c06b7a3fed1bff88fe4cbd386aa3669cce8d1305",
        False,
        True,
    ),
    # valid only under the cofactored equation
    (
        "03a107bff3ce10be1d70dd18e74bc09967e4d6309ba50d5f1ddc8664125531b8",
        "a57ff0acbbdd5ca13b71650bf6a0eda9f84d0a3dea7f1013e407bca5644aa120"
        "9d195162c7fd5334ea90d876a58e792f062f4e4b79a0c1a220a3ba8b824f570b",
        False,
        True,
    ),
    # the same, caused by the key
    (
        "b502ff3d92e31d8190b4aa4ea0414005167fad089c4de9dac8a2fc850fed4f58",
        "6871a68f4e5c4e0a739b0a9762b955326501e6c7788c78aecae967c99d94765a"
        "abccba19769db75417df8da767fa9a3ff6e4c3034987ca96d3f5ff73f2768700",
        False,
        True,
    ),
    # the key and R are outside the subgroup; valid under both equations
    (
        "b502ff3d92e31d8190b4aa4ea0414005167fad089c4de9dac8a2fc850fed4f58",
        "b774937d1d00264a511d94f58d4bd4592be6f7cafdf54d2705544fe8a84882c3"
        "0f94e284d064a67e76154760005400fc597327d62eb0d12d039605ace4d2ae05",
        True,
        False,
    ),
    # S is not below L
    (
        "03a107bff3ce10be1d70dd18e74bc09967e4d6309ba50d5f1ddc8664125531b8",
        "2dd06c2f929bf297d76da7033e4d6ddafd3c8c4d8dbd9f455d184780cf61e7bc"
        "1e6c0bc6e0935395bd3b88e4f342ff23e66cc8f3f92a12bea779c769ecb5c41a",
        False,
        False,
    ),
)
"""Key, signature of `p2p`, whether it is valid, and whether it is disputed. See docs/internals/protocol/core.md."""


class IdentityTests(SynchronousTestCase):
    """Signing and verification."""

    def setUp(self) -> None:
        """Use the key of the RFC's first test."""
        self.signer = Ed25519Signer(SigningKey(bytes.fromhex(SECRET)))
        self.verifier = Ed25519Verifier()

    def test_derived_secret_depends_only_on_key_and_purpose(self) -> None:
        same = Ed25519Signer.from_seed(bytes.fromhex(SECRET))
        self.assertEqual(self.signer.derive("a"), same.derive("a"))
        derived = [self.signer.derive("a"), self.signer.derive("b"), Ed25519Signer().derive("a"), self.signer.seed]
        self.assertEqual([len(each) for each in derived], [32] * 4)
        self.assertEqual(len({*derived}), 4)

    def test_signer_and_verifier_provide_their_interfaces(self) -> None:
        self.assertTrue(verifyObject(ISigner, self.signer))
        self.assertTrue(verifyObject(IVerifier, self.verifier))

    def test_id_and_signature_match_rfc_8032_in_hexadecimal(self) -> None:
        self.assertEqual(self.signer.peer, PUBLIC)
        self.assertEqual(self.signer.sign(b""), SIGNED_EMPTY)
        self.assertTrue(self.verifier.verify(PUBLIC, b"", SIGNED_EMPTY))

    def test_edge_cases_follow_strictest_rule_and_disputes_are_recognised(self) -> None:
        for verifier in (Ed25519Verifier(is_exact=True), Ed25519Verifier(is_exact=False)):
            for peer, signature, is_good, is_disputed in VECTORS:
                self.assertIs(verifier.verify(peer, b"p2p", signature), is_good, signature)
                if not is_good:
                    self.assertIs(verifier.is_disputed(peer, b"p2p", signature), is_disputed, signature)

    def test_edge_case_vectors_are_in_protocol_specification(self) -> None:
        """Implementers in other languages need them."""
        page = (Path(__file__).resolve().parents[2] / "docs" / "internals/protocol/core.md").read_text(encoding="utf-8")
        for number, (peer, signature, _, _) in enumerate(VECTORS, 1):
            self.assertIn(f"    {number}  {peer}\n       {signature[:64]}\n       {signature[64:]}\n", page)

    def test_openssl_rejects_cofactored_only_signatures(self) -> None:
        """The verifier relies on this if libsodium uses the cofactored equation."""
        taken = [
            verify_cofactorless(bytes.fromhex(peer), b"p2p", bytes.fromhex(signature))
            for peer, signature, _, _ in VECTORS
        ]
        self.assertEqual(taken, [True, True, True, True, False, False, True, False])
        self.assertIs(self.verifier._is_exact, True)

    def test_private_key_is_absent_from_repr_and_captured_variables(self) -> None:
        signer = self.signer
        try:
            raise ValueError(f"{signer} failed")
        except ValueError:
            shown = repr([frame[3] for frame in Failure(captureVars=True).frames])
        seed = bytes.fromhex(SECRET)
        self.assertIn("Ed25519Signer", shown)
        for text in (repr(signer), str(signer), shown):
            for form in (SECRET, SECRET.upper(), repr(seed)[2:-1], base64.b64encode(seed).decode()[:-1]):
                self.assertNotIn(form, text)

    def test_real_id_and_signature_fit_wire_format(self) -> None:
        record = wire.Record(PUBLIC, 1, "alive", "127.0.0.1", 5050, SIGNED_EMPTY)
        self.assertEqual(wire.decode(wire.encode(wire.Disconnect(record))), wire.Disconnect(record))

    def test_new_signers_have_distinct_identities(self) -> None:
        one, two = Ed25519Signer(), Ed25519Signer()
        self.assertNotEqual(one.peer, two.peer)
        signature = one.sign(b"hello")
        self.assertTrue(self.verifier.verify(one.peer, b"hello", signature))
        self.assertFalse(self.verifier.verify(two.peer, b"hello", signature))

    @settings(max_examples=30)
    @given(st.binary(min_size=1, max_size=100), st.integers(0, 2), st.integers(0, 799))
    @example(b"text", 0, 255)
    @example(b"text", 1, 0)
    @example(b"text", 2, 511)
    def test_flipped_bit_in_id_data_or_signature_fails_verification(self, text: bytes, which: int, bit: int) -> None:
        signer, verifier = Ed25519Signer(), Ed25519Verifier()
        parts = [bytes.fromhex(signer.peer), text, bytes.fromhex(signer.sign(text))]
        self.assertTrue(verifier.verify(parts[0].hex(), parts[1], parts[2].hex()))
        bit %= 8 * len(parts[which])
        changed = bytearray(parts[which])
        changed[bit // 8] ^= 1 << bit % 8
        parts[which] = bytes(changed)
        self.assertFalse(verifier.verify(parts[0].hex(), parts[1], parts[2].hex()))

    def test_seed_recreates_same_identity(self) -> None:
        signer = Ed25519Signer()
        again = Ed25519Signer.from_seed(signer.seed)
        self.assertEqual((again.peer, again.sign(b"x"), len(signer.seed)), (signer.peer, signer.sign(b"x"), 32))
        self.assertRaises(ValueError, Ed25519Signer.from_seed, b"short")

    @given(st.text(max_size=140), st.text(max_size=140))
    @example("g" * 64, "g" * 128)
    @example("f" * 64, "f" * 128)
    @example(PUBLIC[:-2], SIGNED_EMPTY[:-2])
    def test_malformed_id_or_signature_is_rejected_without_exception(self, peer: str, signature: str) -> None:
        verifier = Ed25519Verifier()
        self.assertIs(verifier.verify(peer, b"", signature), False)
        self.assertIs(verifier.verify(PUBLIC, b"", signature), False)
        self.assertIs(verifier.verify(peer, b"", SIGNED_EMPTY), False)
        self.assertIs(verifier.is_disputed(peer, b"", signature), False)

    def test_small_order_and_invalid_keys_verify_nothing(self) -> None:
        """Anyone could forge signatures for such ids."""
        for peer in ("00" * 32, "01" + "00" * 31, "ff" * 32, "ec" + "ff" * 30 + "7f"):
            for signature in ("00" * 64, "01" + "00" * 63, peer + "00" * 32):
                self.assertFalse(self.verifier.verify(peer, b"", signature), (peer, signature))

    def test_key_cache_is_bounded(self) -> None:
        signer = Ed25519Signer()
        signature = signer.sign(b"x")
        keys: dict[str, Any] = self.verifier._keys
        most = 0
        for number in range(10_500):
            self.verifier.verify(f"{number:064x}", b"", "")
            most = max(most, len(keys))
        self.assertTrue(self.verifier.verify(signer.peer, b"x", signature))
        self.assertLessEqual(most, 10_000)

    def test_simulator_signatures_are_rejected(self) -> None:
        puppet = Puppet(0x10)
        self.assertFalse(self.verifier.verify(puppet.peer, b"x", puppet.signer.sign(b"x")))


class SealTests(SynchronousTestCase):
    """End-to-end encryption of messages that other peers relay."""

    def test_only_recipient_can_unseal_and_only_with_true_sender(self) -> None:
        """Each box is also different, and tampering is detected."""
        alice, bob, eve = Ed25519Signer(), Ed25519Signer(), Ed25519Signer()
        box = alice.seal(bob.peer, b"hello")
        assert box is not None
        self.assertEqual(bob.unseal(alice.peer, box), b"hello")
        self.assertNotIn(b"hello", box)
        self.assertNotEqual(alice.seal(bob.peer, b"hello"), box)
        for reader, writer, data in (
            (eve, alice, box),
            (bob, eve, box),
            (bob, alice, box[:-1]),
            (bob, alice, b""),
            (bob, alice, box[:30] + bytes([box[30] ^ 1]) + box[31:]),
        ):
            self.assertIsNone(reader.unseal(writer.peer, data))

    def test_invalid_or_small_order_key_cannot_seal_or_unseal(self) -> None:
        for peer in ("00" * 32, "01" + "00" * 31, "ff" * 32, "ec" + "ff" * 30 + "7f", "5"):
            self.assertIsNone(Ed25519Signer().seal(peer, b"hello"), peer)
            self.assertIsNone(Ed25519Signer().unseal(peer, b"x" * 60), peer)
