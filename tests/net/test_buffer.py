"""Tests that fast, busy connections get larger buffers, while slow ones keep the default."""

from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.net.buffer import LATE, LITTLE, LONG, SOON, Buffer
from twisted_p2p.net.tlswrites import MUCH


class AdaptiveBufferTests(SynchronousTestCase):
    """The buffer size follows the connection's traffic."""

    def setUp(self) -> None:
        self.clock, self.below = Clock(), SimpleNamespace(bufferSize=LITTLE)
        self.buffer = Buffer.of(SimpleNamespace(transport=self.below), self.clock)

    def fill(self, seconds: float) -> None:
        """Fill the buffer, and drain it after `seconds`."""
        self.buffer.filled()
        self.clock.advance(seconds)
        self.buffer.emptied()

    def test_transport_without_tls_is_resized_directly(self) -> None:
        plain = SimpleNamespace(bufferSize=LITTLE)
        buffer = Buffer.of(plain, self.clock)
        buffer.read(LITTLE, 1)
        self.assertEqual((plain.bufferSize, self.below.bufferSize), (2 * LITTLE, LITTLE))

    def test_fast_drain_doubles_the_buffer_up_to_the_maximum(self) -> None:
        self.fill(SOON)
        self.assertEqual(self.below.bufferSize, 2 * LITTLE)
        for _ in range(9):
            self.fill(0)
        self.assertEqual(self.below.bufferSize, MUCH)

    def test_slow_drain_shrinks_the_buffer_down_to_the_minimum(self) -> None:
        """Pings must not wait long behind buffered data."""
        self.fill(0)
        self.fill(0)
        self.fill((SOON + LATE) / 2)
        self.assertEqual(self.below.bufferSize, 4 * LITTLE)
        for _ in range(9):
            self.fill(LATE + 0.1)
        self.assertEqual(self.below.bufferSize, LITTLE)

    def test_full_reads_of_long_lines_grow_the_buffer(self) -> None:
        self.buffer.read(LITTLE // 2, 1)
        self.assertEqual(self.below.bufferSize, LITTLE)
        for _ in range(9):
            self.buffer.read(self.buffer.size, 1)
        self.assertEqual(self.below.bufferSize, MUCH)

    def test_full_read_of_short_lines_resets_the_buffer(self) -> None:
        """Many short lines take long to process."""
        self.buffer.read(LITTLE, LITTLE // LONG)
        self.assertEqual(self.below.bufferSize, 2 * LITTLE)
        self.buffer.read(2 * LITTLE, 2 * LITTLE // LONG + 1)
        self.assertEqual(self.below.bufferSize, LITTLE)

    def test_fast_reads_do_not_grow_a_buffer_that_drains_slowly(self) -> None:
        self.fill(LATE)
        self.buffer.read(LITTLE, 1)
        self.assertEqual(self.below.bufferSize, LITTLE)

    def test_drain_without_a_full_buffer_changes_nothing(self) -> None:
        self.buffer.emptied()
        self.assertEqual(self.below.bufferSize, LITTLE)
