"""A binary Merkle tree with inclusion proofs.

The two children of a node are sorted before they are hashed, so a proof needs no left or right markers. Leaves and
inner nodes have different prefixes, as in RFC 6962, section 2.1.
"""

from collections.abc import Iterable, Sequence
from functools import reduce
from hashlib import sha256

_EMPTY_ROOT = bytes(32)


def leaf_hash(data: bytes) -> bytes:
    """Return the hash of a leaf."""
    return sha256(b"\x00" + data).digest()


def _parent(first: bytes, second: bytes) -> bytes:
    return sha256(b"\x01" + (first + second if first < second else second + first)).digest()


def _next_level(level: Sequence[bytes]) -> list[bytes]:
    """Hash the nodes in pairs. An odd last node moves up unchanged."""
    return [*map(_parent, level[::2], level[1::2], strict=False), *level[len(level) & ~1 :]]


def merkle_root(level: Sequence[bytes]) -> bytes:
    """Return the root of the tree above these hashes."""
    while len(level) > 1:
        level = _next_level(level)
    return level[0] if level else _EMPTY_ROOT


def merkle_path(level: Sequence[bytes], index: int) -> list[bytes]:
    """Return the siblings on the way from hash number `index` to the root."""
    path = []
    while len(level) > 1:
        if index ^ 1 < len(level):
            path.append(level[index ^ 1])
        level, index = _next_level(level), index // 2
    return path


def root_of_path(leaf: bytes, path: Iterable[bytes]) -> bytes:
    """Return the root to which a path leads from a leaf hash."""
    return reduce(_parent, path, leaf)
