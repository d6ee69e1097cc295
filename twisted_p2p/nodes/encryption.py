"""Encrypts application data for one peer, with the identity keys of its sender and its recipient.

Applications store the result, so the format is fixed: see "Encrypted application data" in
docs/internals/protocol/extensions.md.
"""

import hmac

from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from twisted_p2p.core.interfaces import ISigner
from twisted_p2p.errors import EncryptionError
from twisted_p2p.nodes.signatures import is_peer_id, real_key
from twisted_p2p.store.identity import Ed25519Signer

_FORMAT = b"\x01"
_SIMULATED_SECRET = bytes(32)
"""Stands for the key exchange of a simulated peer, which has no private key, so that tests can use posts."""


def encrypt_with(signer: ISigner, recipient: str, data: bytes | str) -> bytes:
    """Encrypt and authenticate data for `recipient`. See `Network.encrypt`."""
    return _FORMAT + pair_box(real_key(signer), "encrypt", signer.peer, recipient).encrypt(_plain_bytes(data))


def decrypt_with(signer: ISigner, sender: str, data: bytes) -> bytes:
    """Return the data that `sender` has encrypted for `signer`. See `Network.decrypt`."""
    box = pair_box(real_key(signer), "encrypt", sender, signer.peer)
    if not isinstance(data, bytes | bytearray | memoryview):
        raise EncryptionError(f"Cannot decrypt a value of type {type(data).__name__}. Pass the bytes from encrypt().")
    encrypted = bytes(data)
    if not encrypted.startswith(_FORMAT):
        raise EncryptionError("Cannot decrypt the data: it is not a result of encrypt(), or it has a newer format.")
    try:
        return box.decrypt(encrypted.removeprefix(_FORMAT))
    except CryptoError:
        raise EncryptionError(
            f"Cannot decrypt the data: it is damaged, or the peer {sender[:8]} has not encrypted it for this peer."
        ) from None


def pair_box(signer: ISigner, purpose: str, sender: str, recipient: str) -> SecretBox:
    """Return the cipher for one purpose and direction between `signer` and another peer. Raises EncryptionError.

    The shared secret is the same in both directions, and relayed messages use it too. A derived key keeps data from
    being reflected to its author, and from passing for a relayed message or the reverse.
    """
    other = recipient if sender == signer.peer else sender
    secret = _shared_secret(signer, other) if isinstance(signer, Ed25519Signer) else _SIMULATED_SECRET
    return SecretBox(hmac.digest(secret, f"p2p {purpose}\n{sender}\n{recipient}".encode(), "sha256"))


def _shared_secret(key: Ed25519Signer, peer: object) -> bytes:
    if not is_peer_id(peer):
        raise EncryptionError(
            "Invalid peer id: a peer id is a string of 64 lower-case hex digits, like message.origin."
        )
    secret = key.shared_secret(peer)
    if secret is None:
        raise EncryptionError(f"Invalid peer id {peer}: it is not a public key. Check it for a typing error.")
    return secret


def _plain_bytes(data: object) -> bytes:
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    if not isinstance(data, str):
        raise EncryptionError(
            f"Cannot encrypt a value of type {type(data).__name__}. Pass bytes or a string, such as json.dumps(value)."
        )
    try:
        return data.encode()
    except UnicodeEncodeError as error:
        raise EncryptionError(f"Cannot encrypt the string: character {error.start} is a lone surrogate.") from None
