"""A `#DEFLATED` frame restores its lines exactly, and expands within bounds."""

import json
import runpy
import tracemalloc
import zlib
from base64 import b64decode, b64encode
from random import Random
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet
from twisted_p2p.core import wire
from twisted_p2p.core.wire import LONG_LINE_MAX, BadFrame, deflate, deflated, inflate, lane_of, may_overtake


def ask(size):
    """Return a request of exactly `size` bytes."""
    return b'{"title":"#ASK","n":1,"value":"'.ljust(size - 2, b".") + b'"}'


def frame_of(data):
    return b'{"title":"#DEFLATED","data":"%b"}' % b64encode(data)


def padded(lines, size):
    """Return a frame whose data has exactly `size` bytes."""
    data = zlib.compress(b"\n".join(lines), 1)
    assert len(data) <= size
    return frame_of(data.ljust(size, b"\0"))


class DeflateTests(SynchronousTestCase):
    def test_repetitive_text_is_padded_so_that_the_receiver_accepts_it(self):
        for lines in [ask(100_001)], [ask(300)] * 256, [ask(LONG_LINE_MAX)]:
            self.assertTrue(inflate(deflate(lines)) == lines)

    def test_padding_is_no_longer_than_the_receiver_requires(self):
        data = b64decode(json.loads(deflate([ask(160_000)]))["data"])
        self.assertApproximates(len(data), 10_000, 2)

    def test_line_above_the_limit_is_not_compressed(self):
        self.assertIsNone(deflate([ask(LONG_LINE_MAX + 1)]))

    def test_random_bytes_shrink_as_hex_but_not_as_base64(self):
        for size in 3_000, 50_000:
            noise = Random(1).randbytes(size)
            self.assertIsNone(deflate([Puppet(1).bundle(1, b64encode(noise).decode())]))
            self.assertIsNotNone(deflate([Puppet(1).bundle(1, noise.hex())]))

    def test_hex_shrinks_with_zlib_ng_whose_first_level_has_only_fixed_codes(self):
        def compress(text, level):
            stream = zlib.compressobj(level, strategy=zlib.Z_FIXED if level == 1 else zlib.Z_DEFAULT_STRATEGY)
            return stream.compress(text) + stream.flush()

        for marker in {"ZLIBNG_VERSION": "2.2.4"}, {"ZLIB_RUNTIME_VERSION": "1.3.1.zlib-ng"}:
            with mock.patch.multiple(zlib, create=True, compress=compress, **marker):
                module = runpy.run_path(deflated.__file__)
                self.assertIsNotNone(module["deflate"]([Random(1).randbytes(9_000).hex().encode()]))

    def test_long_random_text_is_only_sampled(self):
        sizes, compress = [], zlib.compress
        self.patch(zlib, "compress", lambda text, level: sizes.append(len(text)) or compress(text, level))
        deflate([b64encode(Random(1).randbytes(150_000))])
        self.assertLess(sum(sizes), 5_000)

    def test_frame_of_several_origins_has_their_lines_apart_and_then_their_places(self):
        a1, a2, b1 = Puppet(1).bundle(1, "." * 900), Puppet(1).bundle(2, "." * 900), Puppet(2).bundle(1, "." * 900)
        frame, reader = deflate([a1, b1, a2]), zlib.decompressobj()
        self.assertEqual(reader.decompress(b64decode(json.loads(frame)["data"])).split(b"\n"), [a1, a2, b1])
        self.assertEqual((reader.unused_data, inflate(frame)), (bytes([0, 2, 1]), [a1, b1, a2]))

    def test_longest_frame_of_several_origins_keeps_its_order(self):
        puppets = [Puppet(number) for number in range(3)]
        lines = [puppets[seq % 3].bundle(seq + 1, "." * 5_000) for seq in range(wire.MAX_DEFLATED_LINES)]
        self.assertTrue(inflate(deflate(lines)) == lines)

    def test_missing_places_count_as_zero_and_equal_ones_keep_the_order_of_the_text(self):
        lines = [Puppet(1).bundle(seq, "." * 300) for seq in (3, 2, 1)]
        data = zlib.compress(b"\n".join(lines))
        for padding, order in (b"", [0, 1, 2]), (b"\7", [1, 2, 0]), (b"\5\5\1\0\0", [2, 0, 1]):
            self.assertEqual(inflate(frame_of(data + padding)), [lines[index] for index in order])

    def test_each_origin_adds_the_same_bytes_whatever_the_other_origin_sends(self):
        """Otherwise the length would reveal whether one origin has guessed the other's text."""
        texts = [Random(seed).randbytes(3_000).hex() for seed in (1, 2)]

        def size(first, second):
            frame = deflate([Puppet(1).bundle(1, texts[first]), Puppet(2).bundle(1, texts[second])])
            return len(b64decode(json.loads(frame)["data"]))

        self.assertEqual(size(0, 0) + size(1, 1), size(0, 1) + size(1, 0))

    def test_random_text_of_one_origin_does_not_prevent_compressing_that_of_another(self):
        noise, dots = (
            Puppet(1).bundle(1, b64encode(Random(1).randbytes(9_000)).decode()),
            Puppet(2).bundle(1, "." * 9_000),
        )
        for lines in [noise, dots], [dots, noise]:
            self.assertEqual(inflate(deflate(lines)), lines)

    def test_frame_that_saves_less_than_a_tenth_is_not_used(self):
        noise = b64encode(Random(1).randbytes(4_500)).decode()
        self.assertIsNone(deflate([Puppet(1).bundle(1, noise + "." * 600)]))
        self.assertIsNotNone(deflate([Puppet(1).bundle(1, noise + "." * 1_500)]))

    def test_image_in_the_middle_does_not_prevent_compression(self):
        image = b64encode(Random(1).randbytes(20_000)).decode()
        self.assertIsNotNone(deflate([Puppet(1).bundle(1, image.center(90_000, "."))]))

    def test_frame_overtakes_only_where_all_of_its_lines_could(self):
        short, long = Puppet(1).bundle(1, "." * 2_000), Puppet(1).bundle(2, "." * 5_000)
        frame, other = deflate([short]), lane_of(Puppet(2).bundle(1))
        self.assertEqual(lane_of(frame), lane_of(short))
        lanes = other, lane_of(short), lane_of(wire.encode(wire.Prune(0)))
        self.assertEqual([may_overtake(frame, {lane}) for lane in lanes], [True, False, False])
        self.assertFalse(may_overtake(deflate([short, long]), {other}))


class InflateTests(SynchronousTestCase):
    def test_each_limit_is_exact(self):
        for name, allowed, refused in (
            ("expansion", ([ask(16_000)], 1_000), ([ask(16_001)], 1_000)),
            ("shrinkage", ([ask(431)], 300), ([ask(430)], 300)),
            ("cost of a line", ([ask(200)] * 10, 640), ([ask(200)] * 10, 639)),
            ("lines", ([ask(200)] * 256, 20_000), ([ask(200)] * 257, 20_000)),
            ("length", ([ask(LONG_LINE_MAX)], 10**6), ([ask(LONG_LINE_MAX + 1)], 10**6)),
        ):
            self.assertTrue(inflate(padded(*allowed)) == allowed[0], name)
            self.assertRaises(BadFrame, inflate, padded(*refused))

    def test_carriage_return_is_ignored(self):
        self.assertEqual(inflate(padded([ask(900)], 99) + b"\r"), [ask(900)])

    def test_malformed_frames_and_other_content_are_rejected(self):
        good = zlib.compress(Puppet(1).bundle(1, "." * 900))
        inflate(frame_of(good))
        for frame in (
            wire.DEFLATED_PREFIX,
            frame_of(b""),
            frame_of(b"not zlib"),
            frame_of(good[:-1]),
            frame_of(good)[:-1] + b"]",
            frame_of(good)[:-2] + b' "}',
            padded([ask(900), wire.encode(wire.Ping(1))], 200),
            padded([ask(900), b""], 200),
            padded([padded([ask(9_000)], 900)], 400),
        ):
            self.assertRaises(BadFrame, inflate, frame)

    def test_bomb_is_not_expanded_beyond_the_limit(self):
        bomb = frame_of(zlib.compress(ask(5_000_000)))
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        self.assertRaises(BadFrame, inflate, bomb)
        self.assertLess(tracemalloc.get_traced_memory()[1], 1_000_000)
