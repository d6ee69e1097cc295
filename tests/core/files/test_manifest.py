"""Tests for the manifests of shared files."""

import hashlib
from pathlib import Path

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.files.manifest import (
    FILE_MAX,
    HASH_SIZE,
    MAX_PIECE_SIZE,
    MIN_PIECE_SIZE,
    TARGET_PIECE_COUNT,
    Manifest,
    bits_from_bytes,
    bits_to_bytes,
    piece_count,
    piece_size,
)

ROOT = Path(__file__).resolve().parents[3]


class ManifestTests(SynchronousTestCase):
    """Pieces and their hashes."""

    def test_piece_size_grows_with_the_file_up_to_a_maximum(self) -> None:
        """This keeps the list of hashes short, and a piece small enough for memory."""
        for size, length, count in (
            (0, MIN_PIECE_SIZE, 0),
            (1, MIN_PIECE_SIZE, 1),
            (MIN_PIECE_SIZE, MIN_PIECE_SIZE, 1),
            (MIN_PIECE_SIZE + 1, MIN_PIECE_SIZE, 2),
            (5_000_000_000, 2**20, 4_769),
            (MIN_PIECE_SIZE * TARGET_PIECE_COUNT, MIN_PIECE_SIZE, TARGET_PIECE_COUNT),
            (MIN_PIECE_SIZE * TARGET_PIECE_COUNT + 1, 2 * MIN_PIECE_SIZE, TARGET_PIECE_COUNT // 2 + 1),
            (FILE_MAX, MAX_PIECE_SIZE, 2**20),
        ):
            self.assertEqual((piece_size(size), piece_count(size)), (length, count))

    @given(st.integers(0, 40 * MIN_PIECE_SIZE))
    @example(3 * MIN_PIECE_SIZE)
    @example(3 * MIN_PIECE_SIZE + 1)
    def test_pieces_cover_the_file_without_gaps_or_overlaps(self, size: int) -> None:
        manifest, end = Manifest(size, bytes(HASH_SIZE * piece_count(size))), 0
        for number in range(manifest.count):
            begin, length = manifest.extent(number)
            self.assertEqual(begin, end)
            self.assertGreater(length, 0)
            end += length
        self.assertEqual(end, size)

    def test_id_covers_the_size_and_hashes_as_the_specification_says(self) -> None:
        data = b"x" * MIN_PIECE_SIZE + b"y"
        hashes = hashlib.sha256(data[:MIN_PIECE_SIZE]).digest() + hashlib.sha256(b"y").digest()
        manifest = Manifest(MIN_PIECE_SIZE + 1, hashes)
        self.assertEqual(manifest.id, hashlib.sha256(b"p2p file\n262145\n" + hashes).hexdigest())
        self.assertNotEqual(manifest.id, Manifest(MIN_PIECE_SIZE + 2, hashes).id)
        example = Manifest(1, hashlib.sha256(b"a").digest()).id
        self.assertIn(f"    {example}\n", (ROOT / "docs" / "internals/protocol/files.md").read_text("utf-8"))
        self.assertTrue(manifest.is_piece(1, b"y"))
        self.assertFalse(manifest.is_piece(0, b"y"))

    @given(st.sets(st.integers(0, 99)))
    @example({0, 7, 8, 99})
    def test_bitfield_round_trips_and_ignores_bits_beyond_the_last_piece(self, pieces: set[int]) -> None:
        bits = sum(1 << number for number in pieces)
        self.assertEqual(bits_from_bytes(bits_to_bytes(bits, 100), 100), bits)
        self.assertEqual(bits_from_bytes(b"\xff" * 13, 100), (1 << 100) - 1)
