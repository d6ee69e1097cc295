"""Defines the request and response headers of piece links, and the interface for reading file parts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec
from twisted.internet.defer import Deferred

from twisted_p2p.core.files.manifest import MAX_PIECE_COUNT

Bytes = bytes | bytearray
ReadPartFunction = Callable[[int, int], Deferred[bytes | None]]
"""Reads from a file, given the offset and the length. The result is None if the file has changed."""


class ServedPart(NamedTuple):
    """A file part that this peer can serve: its length, its reader, and the piece that the peer proposes next."""

    size: int
    read: ReadPartFunction
    next: int | None = None


FindPartFunction = Callable[[str, int | str], ServedPart | None]
"""Looks up a part by file id and piece number or part name. Returns None if this peer does not have it."""


class PieceLinkRequest(msgspec.Struct, frozen=True, tag_field="title", tag="#PIECE"):
    """Requests a part of a file: a piece by its number, or "list" or "held"."""

    file: str
    part: int | str


class PieceResponseHeader(msgspec.Struct, frozen=True, tag_field="title", tag="#GIVEN", omit_defaults=True):
    """The line that precedes the bytes of a response.

    `next` and `room` are only hints, so they are untyped: an invalid value is dropped, and the response stays readable.

    Attributes:
        bytes: The number of bytes that follow.
        next: The piece that the uploader proposes.
        room: How many requests may be queued at the uploader; 0 means the minimum that every uploader accepts.
    """

    bytes: int
    next: Any = None
    room: Any = 0


def read_hint(hint: Any) -> int | None:
    """Return a piece number or a count that a peer has sent as a hint, or None if it is invalid."""
    return hint if type(hint) is int and 0 <= hint < MAX_PIECE_COUNT else None
