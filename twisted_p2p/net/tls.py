"""TLS 1.3 (RFC 8446) on a connection, with a certificate at both ends that is made from the peer's own key.

There is no authority: a certificate says nothing but "whoever has made this connection holds this Ed25519 key", and the
key is the peer's id. So the handshake proves who is at the other end.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.x509.oid import NameOID
from OpenSSL import SSL
from twisted.internet.interfaces import (
    IAddress,
    IOpenSSLClientConnectionCreator,
    IOpenSSLServerConnectionCreator,
)
from twisted.internet.protocol import Factory, Protocol
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from zope.interface import implementer

from twisted_p2p.core.actions import Reason
from twisted_p2p.core.wire import Bye, encode
from twisted_p2p.net.tlswrites import Writes
from twisted_p2p.net.wrongprotocol import what_it_spoke
from twisted_p2p.store.identity import Ed25519Signer

ALPN = b"p2p/1"
"""What we speak inside (RFC 7301)."""
EXPORTER = b"EXPORTER-p2p-admission"
"""The label of what proofs of the network's key are bound to (RFC 8446, section 7.5)."""
_CLIENT_HELLO = b"\x16"
_RECORDS = (b"\x14", b"\x15", b"\x16", b"\x17")
"""What a record of TLS begins with (RFC 8446, section 5.1)."""
_FRAME = b"{"
_BEGIN, _END = datetime(2000, 1, 1), datetime(9999, 12, 31)  # it never expires: the key does not either


@implementer(IOpenSSLClientConnectionCreator, IOpenSSLServerConnectionCreator)
class Credentials:
    """What one peer shows at both ends of its connections."""

    def __init__(self, signer: Ed25519Signer) -> None:
        key = Ed25519PrivateKey.from_private_bytes(signer.seed)
        context = self._context = SSL.Context(SSL.TLS_METHOD)
        context.set_min_proto_version(SSL.TLS1_3_VERSION)
        context.set_options(SSL.OP_NO_TICKET)  # connections are few and long: nothing is gained by resuming one
        context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
        context.use_privatekey(key)
        context.use_certificate(_certificate(key, signer.peer))
        # Any certificate is as good as its key, of which the handshake asks for a signature.
        context.set_verify(SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT, lambda *_: True)
        context.set_alpn_protos([ALPN])
        context.set_alpn_select_callback(lambda _, offered: ALPN if ALPN in offered else SSL.NO_OVERLAPPING_PROTOCOLS)

    def clientConnectionForTLS(self, protocol: TLSMemoryBIOProtocol) -> SSL.Connection:
        """The TLS connection for a dial of ours."""
        return SSL.Connection(self._context, None)

    def serverConnectionForTLS(self, protocol: TLSMemoryBIOProtocol) -> SSL.Connection:
        """The TLS connection for somebody who connects to us."""
        return SSL.Connection(self._context, None)


def _certificate(key: Ed25519PrivateKey, peer: str) -> x509.Certificate:
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, peer)])
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
    return builder.serial_number(1).not_valid_before(_BEGIN).not_valid_after(_END).sign(key, None)


# When `cryptography` makes its first certificate, it looks up Python's class of dates, and keeps it. Libraries that
# hold the time still in tests put another class there for a while, so this certificate is made before they do.
_certificate(Ed25519PrivateKey.generate(), "nobody")


def proven_peer(transport: Any) -> str:
    """Whose key the other end of a connection holds, once the handshake is done; "" if it is none that we know."""
    if transport.negotiatedProtocol != ALPN:
        return ""
    certificate = transport.getPeerCertificate()
    key = None if certificate is None else certificate.to_cryptography().public_key()
    return key.public_bytes_raw().hex() if isinstance(key, Ed25519PublicKey) else ""


def binding(transport: Any) -> bytes:
    """32 bytes that only the two ends of this connection know, and that no other connection has."""
    return bytes(transport.getHandle().export_keying_material(EXPORTER, 32))


class WholeReads(Protocol):
    """A protocol that is handed each read as a whole, and not each record of TLS, of 16 KiB at most, that is in it."""

    _parts: list[bytes] | None = None
    """What has come of a read that goes on."""

    def begin_read(self) -> None:
        """What comes until `end_read` is of one read."""
        self._parts = []

    def end_read(self) -> None:
        """That was all of it."""
        parts, self._parts = self._parts, None
        if parts:
            self.readReceived(b"".join(parts))

    def dataReceived(self, data: bytes) -> None:
        """A read, or a part of one."""
        if self._parts is None:
            self.readReceived(data)
        else:
            self._parts.append(data)

    def readReceived(self, data: bytes) -> None:
        """A whole read has come."""
        raise NotImplementedError


class _Freed:
    """A connection that has ended by an error is freed at once, with all that waited in it."""

    def _tlsShutdownFinished(self, reason: Failure | None) -> None:
        """Twisted keeps the failure in a frame that is in its own traceback: a cycle, which holds the connection."""
        super()._tlsShutdownFinished(reason)  # type: ignore[misc]  # of the class that this one is mixed into
        if reason is not None:
            reason.cleanFailure()


class _Reads:
    """Says where a read begins and ends, and looks by the first byte whether what comes is TLS at all."""

    transport: Any
    wrappedProtocol: Any
    first = b""
    """The first byte from the other end; none before that."""

    def is_expected(self) -> bool:
        """Whether the connection can go on, now that the first byte is there."""
        raise NotImplementedError

    def dataReceived(self, data: bytes) -> None:
        """Bytes have come on the connection below."""
        inside = self.wrappedProtocol
        if not self.first and data:
            self.first = data[:1]
            if not self.is_expected():
                factory = self.factory  # type: ignore[attr-defined]  # of the class that this one is mixed into
                factory.on_stranger(inside, what_it_spoke(data) or "no TLS")
                self.transport.loseConnection()
                return
        if isinstance(inside, WholeReads):
            inside.begin_read()
        super().dataReceived(data)  # type: ignore[misc]  # the same
        if isinstance(inside, WholeReads):
            inside.end_read()


class _Dialler(_Reads, Writes, _Freed, TLSMemoryBIOProtocol):
    """One end of a connection that we have made."""

    def is_expected(self) -> bool:
        """A peer without TLS says so in its own words, and is no stranger."""
        return self.first in _RECORDS or self.first == _FRAME

    def why_lost(self) -> Reason:
        """Why a connection is over on which TLS has failed."""
        if self._handshakeDone or self.first == _FRAME:
            return Reason.NO_TLS
        return Reason.BAD_FRAME if self.first else Reason.CLOSED


class _Listener(_Reads, Writes, _Freed, TLSMemoryBIOProtocol):
    """One end of a connection that somebody has made to us."""

    def is_expected(self) -> bool:
        """A peer without TLS is told why it gets nowhere, in its own words."""
        if self.first == _FRAME:
            self.transport.write(encode(Bye(Reason.NO_TLS.value)) + b"\n")
        return self.first == _CLIENT_HELLO


class TLSFactory(TLSMemoryBIOFactory):
    """Wraps a factory's protocols in TLS.

    Args:
        clock: for what is written in the same turn to travel together.
        on_stranger: called with a protocol whose other end speaks something else, and what that is.
    """

    noisy = False

    def __init__(
        self,
        clock: Any,
        credentials: Credentials,
        is_client: bool,
        wrapped: Factory,
        on_stranger: Callable[[Any, str], object],
    ) -> None:
        super().__init__(credentials, is_client, wrapped, clock)
        self.clock = clock
        self.on_stranger = on_stranger
        self.protocol = _Dialler if is_client else _Listener

    def buildProtocol(  # type: ignore[override]  # as IFactory has it
        self, addr: IAddress | None
    ) -> TLSMemoryBIOProtocol | None:
        """A protocol for one new connection, if the factory inside makes one."""
        wrapped = self.wrappedFactory.buildProtocol(addr)
        return None if wrapped is None else self.protocol(self, wrapped)


def why_lost(transport: Any, failure: Failure) -> Reason:
    """Why a connection is over that neither end has taken leave of.

    Whoever speaks another protocol, or hangs up without a word, may be no peer at all: only one that has answered as a
    peer does is said to do without TLS.
    """
    if not failure.check(SSL.Error):
        return Reason.CLOSED
    return transport.why_lost() if isinstance(transport, _Dialler) else Reason.NO_TLS
