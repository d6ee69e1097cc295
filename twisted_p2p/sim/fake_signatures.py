"""Fast, insecure signatures for simulated peers."""

from hashlib import blake2b

import attrs
from zope.interface import implementer

from twisted_p2p.core.interfaces import ISigner, IVerifier


@implementer(ISigner)
@attrs.define(eq=False)
class CheapSigner:
    """Signs with a hash, which takes a microsecond. It detects altered bytes, but needs no secret."""

    peer: str

    def sign(self, data: bytes) -> str:
        """Return the signature of `data` as 128 hex digits."""
        return cheap_signature(self.peer, data)

    def seal(self, peer: str, data: bytes) -> bytes | None:
        """Return `data` with a signature that detects changes. Nothing is encrypted."""
        return cheap_signature(self.peer, peer.encode() + data).encode() + data

    def unseal(self, peer: str, box: bytes) -> bytes | None:
        """Return the data that `peer` sealed for this signer, or None if `peer` did not seal `box`."""
        sig, data = box[:128], box[128:]
        return data if sig == cheap_signature(peer, self.peer.encode() + data).encode() else None


@implementer(IVerifier)
class CheapVerifier:
    """Verifies the signatures of `CheapSigner`."""

    def verify(self, peer: str, data: bytes, signature: str) -> bool:
        """Return whether `signature` matches `cheap_signature`."""
        return signature == cheap_signature(peer, data)

    def is_disputed(self, peer: str, data: bytes, signature: str) -> bool:
        """Return whether `signature` matches `disputed_signature`."""
        return signature == disputed_signature(peer, data)


@implementer(IVerifier)
@attrs.define(eq=False)
class CountingVerifier:
    """Wraps a verifier and counts its signature checks."""

    verifier: IVerifier
    checks: int = 0

    def verify(self, peer: str, data: bytes, signature: str) -> bool:
        """Return whether the wrapped verifier accepts the signature."""
        self.checks += 1
        return self.verifier.verify(peer, data, signature)

    def is_disputed(self, peer: str, data: bytes, signature: str) -> bool:
        """Return whether the wrapped verifier considers the signature disputed."""
        self.checks += 1
        return self.verifier.is_disputed(peer, data, signature)


def cheap_signature(peer: str, data: bytes) -> str:
    """Return the hash that serves as a signature in the simulator."""
    return blake2b(data, key=bytes.fromhex(peer)).hexdigest()


def disputed_signature(peer: str, data: bytes) -> str:
    """Return a simulated signature that some peers accept and others reject."""
    return cheap_signature(peer, b"disputed " + data)
