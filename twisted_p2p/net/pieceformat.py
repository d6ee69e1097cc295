"""The parts of files on links for pieces: how they are requested and announced, and what reads them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec
from twisted.internet.defer import Deferred

from twisted_p2p.core.files.manifest import PIECES_MAX

Bytes = bytes | bytearray
Read = Callable[[int, int], Deferred[bytes | None]]
"""Reads a part of a file: called with the first byte and the number of bytes. Gives None if the file has changed."""


class Part(NamedTuple):
    """A part of a file that this peer can give: its length, what reads it, and which piece it proposes to give next."""

    size: int
    read: Read
    next: int | None = None


Find = Callable[[str, int | str], Part | None]
"""Finds a part of a file by the file's id and the number or name of the part; None: it is not here."""


class Question(msgspec.Struct, frozen=True, tag_field="title", tag="#PIECE"):
    """The line with which the asker requests a part of a file: a piece by its number, or "list" or "held"."""

    file: str
    part: int | str


class Given(msgspec.Struct, frozen=True, tag_field="title", tag="#GIVEN", omit_defaults=True):
    """The line before the bytes of an answer. `bytes`: how many follow; `next`: the piece that the giver proposes.
    `room`: how many questions may wait at the giver; 0: as many as at any.

    Both are only hints, so they have no type here: an invalid one is dropped, and the answer stays readable.
    """

    bytes: int
    next: Any = None
    room: Any = 0


def read_hint(hint: Any) -> int | None:
    """Return a piece number or a count that a peer has sent as a hint, or None if it is invalid."""
    return hint if type(hint) is int and 0 <= hint < PIECES_MAX else None
