"""The format of posts and their receipts. See docs/internals/protocol/posts.md.

An *envelope* is a bytes value on `POST_TOPIC`: its kind, the recipient's 32-byte id, and a secret box.
"""

from collections.abc import Mapping
from functools import lru_cache, partial
from typing import Any

import msgspec
import pybase64
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from twisted_p2p.core.actions import Bundle
from twisted_p2p.core.directory.metadata import POST_MARKER, POST_TOPIC
from twisted_p2p.core.interfaces import IMessageLog, ISigner
from twisted_p2p.core.wire import read_bundle
from twisted_p2p.errors import EncryptionError
from twisted_p2p.nodes.argument_checks import read_topic
from twisted_p2p.nodes.codec.messages import UNREADABLE, Message, check_not_reserved, decode
from twisted_p2p.nodes.encryption import pair_box
from twisted_p2p.nodes.reader import BATCH_BYTES

POST, RECEIPT = b"\x01", b"\x81"
_FIRST_NOTICE = b"\x80"
"""An unknown kind below this one is a gap for its recipient, and any other is ignored."""
_HEAD_BYTES = 33
"""The kind and the recipient. This is a multiple of 3, so their base64 text does not depend on the rest."""
_ANSWER_BYTES = 13
_CACHED_CIPHERS = 256
_decode_json = msgspec.json.Decoder().decode

type PostKey = tuple[str, bytes]
"""The peer at the other end of a post, and its `post_name`."""


class BadEnvelope(Exception):
    """An envelope cannot be opened. The text continues a sentence after "because"."""


def post_name(message: str) -> bytes:
    """Return the 12 bytes by which a receipt names the post with this message id."""
    return bytes.fromhex(message[:12] + message[-12:])


def address_text(peer: str) -> bytes:
    """Return text that the base64 form of every envelope for `peer` contains, whatever its kind."""
    return pybase64.b64encode(POST + bytes.fromhex(peer))[4:]


def recipient_of(message: Message) -> str:
    """Return the id to which an envelope is addressed, or "" if the message is no envelope."""
    value = message.message
    is_envelope = message.topic == POST_TOPIC and type(value) is bytes and len(value) >= _HEAD_BYTES
    return value[1:_HEAD_BYTES].hex() if is_envelope else ""


def is_post(envelope: Message[bytes]) -> bool:
    """Return whether an envelope is meant for the application, unlike a receipt."""
    return envelope.message < _FIRST_NOTICE


def envelopes_in(origin: str, line: bytes, number: int = 0, replayed: bool = False) -> list[Message[bytes]]:
    """Return the envelopes in a signed bundle, which is the log entry `number`."""
    if POST_MARKER not in line:
        return []
    frame = read_bundle(line)
    return [*filter(recipient_of, decode(Bundle(origin, frame.epoch, frame.seq, frame.messages, number, replayed)))]


def read_envelopes(log: IMessageLog, after: int, peer: str, has_own: bool) -> tuple[list[Message[bytes]], int]:
    """Read one batch of the log after the entry `after`. Raises LogError.

    Returns:
        The envelopes for `peer`, with `has_own` also those from it, and the last entry that was read.
    """
    entries, address, found = log.entries(after, BATCH_BYTES), address_text(peer), list[Message[bytes]]()
    for entry in entries:
        origin, line = entry.stream[0], entry.line or b""
        if has_own if origin == peer else address in line:
            envelopes = envelopes_in(origin, line, entry.number, entry.replayed)
            found += (each for each in envelopes if peer in (origin, recipient_of(each)))
    return found, entries[-1].number if entries else log.last


class Envelopes:
    """Seals and opens the envelopes of one peer. All methods are thread-safe."""

    def __init__(self, signer: ISigner) -> None:
        self._signer = signer
        self._pair_box = lru_cache(_CACHED_CIPHERS)(partial(pair_box, signer))

    def _box(self, kind: bytes, sender: str, recipient: str) -> SecretBox:
        """Return the cipher for one kind and direction. The signature of the bundle covers the network."""
        return self._pair_box(f"post\n{kind.hex()}", sender, recipient)

    def _seal(self, kind: bytes, recipient: str, content: bytes) -> bytes:
        box = self._box(kind, self._signer.peer, recipient).encrypt(content)
        return kind + bytes.fromhex(recipient) + box

    def _open(self, kind: bytes, envelope: Message[bytes]) -> bytes:
        if not envelope.message.startswith(kind):
            raise BadEnvelope("it has the format of a newer release")
        try:
            return self._box(kind, envelope.origin, recipient_of(envelope)).decrypt(envelope.message[_HEAD_BYTES:])
        except CryptoError, EncryptionError:
            raise BadEnvelope("it is damaged, or its sender has not encrypted it for this peer") from None

    def seal_post(self, recipient: str, topic: str, value: bytes, is_binary: bool) -> bytes:
        """Return the envelope of a post, whose `value` is JSON or bytes. Raises EncryptionError."""
        name = topic.encode()
        return self._seal(POST, recipient, b"".join([len(name).to_bytes(2), name, bytes([is_binary]), value]))

    def open_post(self, envelope: Message[bytes]) -> tuple[str, Any]:
        """Return the topic and the value of a post from or to this peer. Raises BadEnvelope."""
        content = self._open(POST, envelope)
        end = 2 + int.from_bytes(content[:2])
        try:
            topic = read_topic(content[2:end].decode())
            check_not_reserved(topic)
            return topic, content[end + 1 :] if content[end] else _decode_json(content[end + 1 :])
        except (*UNREADABLE, ValueError, IndexError):
            raise BadEnvelope("its content is invalid") from None

    def seal_receipt(self, recipient: str, answers: Mapping[bytes, bool]) -> bytes:
        """Return the envelope that tells a sender whether each of its posts was accepted, by `post_name`."""
        return self._seal(RECEIPT, recipient, b"".join(bytes([is_ok]) + name for name, is_ok in answers.items()))

    def open_receipt(self, envelope: Message[bytes]) -> dict[bytes, bool]:
        """Return the answers in a receipt from or to this peer. Raises BadEnvelope."""
        content = self._open(RECEIPT, envelope)
        starts = range(0, len(content) - _ANSWER_BYTES + 1, _ANSWER_BYTES)
        return {content[at + 1 : at + _ANSWER_BYTES]: content[at] == 1 for at in starts}
