"""The tests of `test_link.py` that take too long for the unit suite."""

import tracemalloc

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.net.link import LineSplitter


class LineSplitterTests(SynchronousTestCase):
    """`LineSplitter`, with any fragmentation of its input."""

    def test_line_in_tiny_reads_has_little_memory_overhead(self) -> None:
        splitter, size = LineSplitter(1 << 20), 1 << 18
        tracemalloc.start()
        try:
            for number in range(size // 4):
                splitter.feed(b"%4d" % (number % 10_000))
            kept = tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()
        self.assertEqual(splitter.buffered, size)
        self.assertLess(kept, 2 * size)
