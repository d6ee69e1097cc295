"""Tests for the limits of decompression, and for what counts bytes on the wire."""

import os
import tracemalloc
from unittest import skipUnless

from twisted.trial.unittest import SynchronousTestCase

from tests.fuzz.compressed import read_chunks
from twisted_p2p.core.files import compression
from twisted_p2p.core.files.compression import CHUNK_SIZE, FAST_RATE, LineGauge, compress, decompress, with_length
from twisted_p2p.core.files.pipeline import RECORD_BYTES, Pipeline


@skipUnless(compression.HAS_ZSTD, "Zstandard is not installed")
class ChunkTests(SynchronousTestCase):
    def test_response_may_mix_plain_and_compressed_chunks(self):
        parts = os.urandom(CHUNK_SIZE), b"a" * 900
        self.assertEqual([compress(each) == each for each in parts], [True, False])
        stream = b"".join(with_length(compress(each)) for each in parts)
        self.assertEqual(read_chunks(stream, CHUNK_SIZE + 900, 999), b"".join(parts))

    def test_length_prefix_has_four_bytes_in_network_order(self):
        self.assertEqual(with_length(b"ab"), b"\0\0\0\2ab")

    def test_anything_but_one_frame_of_the_announced_size_is_rejected(self):
        frame = compress(bytes(900))
        for chunk in b"", b"junk", frame[:-1], frame * 2, compress(bytes(899)), compress(bytes(901)), bytes(901):
            self.assertIsNone(read_chunks(with_length(chunk), 900, 7))

    def test_bomb_is_rejected_before_it_is_expanded(self):
        zstd = compression.zstd
        bomb = zstd.compress(bytes(2**24), options={zstd.CompressionParameter.window_log: 18})
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        self.assertRaises(ValueError, decompress, bomb, CHUNK_SIZE)
        self.assertLess(tracemalloc.get_traced_memory()[1], 4 * CHUNK_SIZE)

    def test_frame_that_needs_a_large_window_is_rejected(self):
        writer = compression.zstd.ZstdCompressor()
        self.assertRaises(ValueError, decompress, writer.compress(bytes(900)) + writer.flush(), 900)


class WireRateTests(SynchronousTestCase):
    def test_line_is_fast_only_while_it_sustains_the_rate(self):
        gauge = LineGauge()
        for count, rate, is_fast in (8, 9, False), (10, 2, True), (10, 0.5, False):
            for _ in range(count):
                gauge.on_chunk(CHUNK_SIZE, CHUNK_SIZE / (rate * FAST_RATE))
            self.assertEqual(gauge.is_fast, is_fast)

    def test_chunks_that_arrive_in_one_record_do_not_make_a_line_fast(self):
        gauge = LineGauge()
        for _ in range(1_000):
            gauge.on_chunk(RECORD_BYTES, 0)
        self.assertFalse(gauge.is_fast)

    def test_pipeline_measures_the_compressed_bytes_whatever_it_has_expected(self):
        pipeline = Pipeline(ratio=0.25)
        pipeline.on_bytes(pipeline.add("a", 0, 400_000, 0, ratio=1 / 3), 400_000, 1)
        self.assertEqual((pipeline.rate, pipeline.is_idle), (100_000, True))
