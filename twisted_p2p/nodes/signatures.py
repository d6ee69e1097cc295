"""Signs and verifies application data with peer identities."""

import re
from typing import TypeGuard

from twisted_p2p.core.interfaces import ISigner
from twisted_p2p.core.wire import application_bytes
from twisted_p2p.errors import P2PError
from twisted_p2p.store.identity import Ed25519Signer, Ed25519Verifier

_is_peer_id = re.compile("[0-9a-f]{64}").fullmatch
_is_signature = re.compile("[0-9a-f]{128}").fullmatch
_verifier = Ed25519Verifier()


def sign_with(signer: ISigner, data: bytes | str) -> str:
    """Return the signature of application data. See `Network.sign`."""
    signed = _signed_bytes(data)
    return real_key(signer).sign(signed)


def real_key(signer: ISigner) -> Ed25519Signer:
    """Return `signer`. Raises P2PError if it is a simulated key."""
    if not isinstance(signer, Ed25519Signer):
        raise P2PError(
            "This node has a simulated key, which cannot sign or encrypt. Use MemoryNetwork(real_keys=True)."
        )
    return signer


def is_peer_id(value: object) -> TypeGuard[str]:
    """Return whether `value` is a peer id in canonical form."""
    return isinstance(value, str) and bool(_is_peer_id(value))


def verify(peer_id: str, data: bytes | str, signature: str) -> bool:
    """Return whether `signature` is the result of `sign(data)` on the peer `peer_id`.

    This needs no running peer. A malformed id or signature gives False, so both may come from an untrusted message.

    Args:
        peer_id: the signer's id, which is its public key.
        data: bytes, or a string, which stands for its UTF-8 encoding.
        signature: 128 hex digits, in lower case.

    Raises:
        TypeError: `data` is neither bytes nor a string.
    """
    signed = _signed_bytes(data)
    return _matches(peer_id, signature) and _verifier.verify(peer_id, signed, signature)


def _matches(peer_id: object, signature: object) -> bool:
    """Return whether both are in canonical form. Otherwise one signature would have many valid spellings."""
    return is_peer_id(peer_id) and isinstance(signature, str) and bool(_is_signature(signature))


def _signed_bytes(data: object) -> bytes:
    if isinstance(data, str):
        return application_bytes(data.encode("utf-8", "surrogatepass"))
    if isinstance(data, bytes | bytearray | memoryview):
        return application_bytes(bytes(data))
    raise TypeError(
        f"Signed data must be bytes or a string, not {type(data).__name__}. Serialise it first, for example with "
        "json.dumps(value, sort_keys=True)."
    )
