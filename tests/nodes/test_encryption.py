"""Tests for `encrypt` and `decrypt`."""

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import EncryptionError, P2PError
from twisted_p2p.core.wire import relayed_header
from twisted_p2p.nodes.encryption import decrypt_with, encrypt_with
from twisted_p2p.store.identity import Ed25519Signer
from twisted_p2p.testing import MemoryNetwork

ANN, BOB, EVE = (Ed25519Signer.from_seed(bytes([number]) * 32) for number in (1, 2, 3))
SPECIFICATION = Path(__file__).resolve().parents[2] / "docs/internals/protocol/extensions.md"


class EncryptionTests(SynchronousTestCase):
    def refusal(self, function, *arguments):
        return str(self.assertRaises(EncryptionError, function, *arguments))

    def test_recipient_gets_the_bytes_of_any_accepted_type(self):
        for data in b"\xc3\xa9", bytearray(b"\xc3\xa9"), memoryview(b"\xc3\xa9"), "é":
            encrypted = encrypt_with(ANN, BOB.peer, data)
            self.assertEqual((type(encrypted), len(encrypted)), (bytes, 2 + 41))
            for form in bytes, bytearray, memoryview:
                self.assertEqual(decrypt_with(BOB, ANN.peer, form(encrypted)), b"\xc3\xa9")

    def test_same_data_gives_another_result_each_time(self):
        self.assertNotEqual(encrypt_with(ANN, BOB.peer, b"x"), encrypt_with(ANN, BOB.peer, b"x"))

    def test_peer_can_encrypt_for_itself(self):
        self.assertEqual(decrypt_with(ANN, ANN.peer, encrypt_with(ANN, ANN.peer, b"note")), b"note")

    def test_vectors_of_the_specification_decrypt(self):
        section = SPECIFICATION.read_text(encoding="utf-8").partition("### Encrypted application data")[2]
        values = dict(re.findall(r"(?m)^    (\S.*?):\s+([0-9a-f]{64,})$", section))
        self.assertEqual((values["A"], values["B"]), (ANN.peer, BOB.peer))
        self.assertEqual(values["secret"], ANN.shared_secret(BOB.peer).hex())
        self.assertEqual(decrypt_with(BOB, ANN.peer, bytes.fromhex(values["A to B"])), b"hello")
        self.assertEqual(decrypt_with(ANN, BOB.peer, bytes.fromhex(values["B to A"])), b"")

    def test_third_peer_can_neither_read_nor_pass_for_the_sender(self):
        encrypted = encrypt_with(ANN, BOB.peer, b"x")
        self.refusal(decrypt_with, EVE, ANN.peer, encrypted)
        self.assertIn(EVE.peer[:8], self.refusal(decrypt_with, BOB, EVE.peer, encrypted))

    def test_message_cannot_be_reflected_to_its_author(self):
        self.refusal(decrypt_with, ANN, BOB.peer, encrypt_with(ANN, BOB.peer, b"I owe you 5"))

    def test_negated_key_of_the_sender_is_another_sender(self):
        """Both ids convert to the same X25519 key."""
        negated = (int(ANN.peer, 16) ^ 0x80).to_bytes(32, "big").hex()
        self.assertEqual(BOB.shared_secret(negated), BOB.shared_secret(ANN.peer))
        self.refusal(decrypt_with, BOB, negated, encrypt_with(ANN, BOB.peer, b"x"))

    def test_relayed_messages_and_application_data_are_not_interchangeable(self):
        request = relayed_header("p2p", 1, 1) + b'{"title":"#ASK"}'
        for prefix in b"", b"\x01":
            self.refusal(decrypt_with, BOB, ANN.peer, prefix + ANN.seal(BOB.peer, request))
            self.assertIsNone(BOB.unseal(ANN.peer, encrypt_with(ANN, BOB.peer, request).removeprefix(prefix)))

    def test_each_changed_or_missing_byte_is_detected(self):
        encrypted = encrypt_with(ANN, BOB.peer, b"abc")
        for place, byte in enumerate(encrypted):
            self.refusal(decrypt_with, BOB, ANN.peer, encrypted[:place])
            self.refusal(decrypt_with, BOB, ANN.peer, encrypted[:place] + bytes([byte ^ 1]) + encrypted[place + 1 :])

    def test_unknown_format_is_named(self):
        self.assertIn("newer format", self.refusal(decrypt_with, BOB, ANN.peer, b"\x02" * 50))

    def test_invalid_peer_id_is_named(self):
        for function in encrypt_with, decrypt_with:
            for peer in None, 7, "", BOB.peer[:8], BOB.peer.upper(), f"{BOB.peer}\n", BOB.peer.encode():
                self.assertIn("64 lower-case hex digits", self.refusal(function, ANN, peer, b"x"))
            for peer in "00" * 32, "01" + "00" * 31, "02" + "00" * 31:
                self.assertIn("not a public key", self.refusal(function, ANN, peer, b"x"))

    def test_invalid_data_is_named(self):
        self.assertIn("json.dumps", self.refusal(encrypt_with, ANN, BOB.peer, {"a": 1}))
        self.assertIn("character 1", self.refusal(encrypt_with, ANN, BOB.peer, "a\udc80"))
        for value in None, 5, "text", [1]:
            self.assertIn(type(value).__name__, self.refusal(decrypt_with, BOB, ANN.peer, value))


class NodeTests(SynchronousTestCase):
    def test_recipient_decrypts_a_broadcast_after_a_restart(self):
        network = MemoryNetwork(real_keys=True)
        ann, bob = network.node(), network.node()
        network.settle()
        network.kill(bob)
        network.result(ann.broadcast(ann.encrypt(bob.id, "hello")))
        bob, received = network.restart(bob), []
        bob.on_message(lambda message: received.append(bob.decrypt(message.origin, message.value)))
        network.settle()
        self.assertEqual(received, [b"hello"])

    def test_simulated_key_is_refused_with_advice(self):
        node = MemoryNetwork().node()
        for function in node.encrypt, node.decrypt:
            self.assertIn("real_keys=True", str(self.assertRaises(P2PError, function, BOB.peer, b"x")))
