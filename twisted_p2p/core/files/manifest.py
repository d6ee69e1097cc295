"""The pieces of a shared file, each with a hash, so that each can be checked separately.

Source: BitTorrent v2 (BEP 52), with a flat list in place of its trees of hashes.
"""

from __future__ import annotations

import hashlib

import attrs

PIECE = 2**18
"""Bytes of a piece, in files that have up to `PIECES` of them."""
PIECES = 8_192
"""Pieces of a file at most: where there would be more, pieces are twice as long, and twice again, up to `PIECE_MAX`."""
PIECE_MAX = 2**24
"""Bytes of the longest piece. A piece is kept in memory until it is complete and checked."""
PIECES_MAX = 2**20
"""Pieces of the longest file."""
FILE_MAX = PIECES_MAX * PIECE_MAX
"""Bytes of the longest file. Its list of hashes has 32 MiB."""
HASH = 32


def piece_size(size: int) -> int:
    """How many bytes each piece of a file has; the last one may have fewer."""
    length = PIECE
    while length * PIECES < size and length < PIECE_MAX:
        length *= 2
    return length


def count_of(size: int) -> int:
    """How many pieces a file has."""
    return -(-size // piece_size(size))


@attrs.frozen
class Manifest:
    """The size of a file, and the SHA-256 of each of its pieces, one after the other."""

    size: int
    hashes: bytes = attrs.field(repr=False)
    id: str = attrs.field(init=False)
    """The name of the file in the network. Whoever knows the id can check the size, all hashes, and so each piece."""
    piece: int = attrs.field(init=False, repr=False)
    count: int = attrs.field(init=False, repr=False)

    def __attrs_post_init__(self) -> None:
        head = f"p2p file\n{self.size}\n".encode()
        object.__setattr__(self, "id", hashlib.sha256(head + self.hashes).hexdigest())
        object.__setattr__(self, "piece", piece_size(self.size))
        object.__setattr__(self, "count", count_of(self.size))

    @property
    def all(self) -> int:
        """All pieces, as bits: what a peer has that has the whole file."""
        return (1 << self.count) - 1

    def extent(self, number: int) -> tuple[int, int]:
        """At which byte a piece begins, and how many bytes it has. The first piece has the number 0."""
        begin = number * self.piece
        return begin, min(self.piece, self.size - begin)

    def is_piece(self, number: int, data: bytes | bytearray | memoryview) -> bool:
        """Whether these bytes are the piece with this number."""
        return hashlib.sha256(data).digest() == self.hash_of(number)

    def hash_of(self, number: int) -> bytes:
        """The SHA-256 of the piece with this number."""
        return self.hashes[HASH * number : HASH * number + HASH]


def bits_to_bytes(bits: int, count: int) -> bytes:
    """Convert a set of pieces to bytes for the network: piece 0 is the lowest bit of the first byte.

    Args:
        bits: bit n is set if piece n is in the set.
        count: how many pieces the file has.
    """
    return bits.to_bytes(-(-count // 8), "little")


def bits_from_bytes(data: bytes | bytearray, count: int) -> int:
    """Convert bytes from the network to a set of pieces. Bits beyond the last piece are ignored."""
    return int.from_bytes(data, "little") & ((1 << count) - 1)
