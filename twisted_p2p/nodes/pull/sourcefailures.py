"""The ways in which one source can fail. None of them ends a job that has other sources."""

from __future__ import annotations

from twisted_p2p.errors import P2PError


class SourceError(P2PError):
    __doc__ = "The peer did not deliver the requested data."


class Unavailable(SourceError):
    __doc__ = "The peer cannot deliver the data at the moment."


class Busy(Unavailable):
    __doc__ = "The peer is busy."


class Unreachable(Unavailable):
    __doc__ = "No link to the peer can be opened."


class NotHeld(SourceError):
    __doc__ = "The peer reports that it does not have the data."


class UnsupportedRequest(NotHeld):
    __doc__ = "The peer does not support this request."


class BadReply(SourceError):
    __doc__ = "The peer sent an invalid reply."
