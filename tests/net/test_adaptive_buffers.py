"""Tests that fast connections get large reads and slices, and that slow ones queue little in the kernel."""

import socket
import sys
from types import SimpleNamespace
from unittest import skipUnless

from twisted.internet.abstract import FileDescriptor
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactor
from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only
from twisted_p2p.net import adaptive_buffers
from twisted_p2p.net.adaptive_buffers import (
    LONG_LINE_BYTES,
    MIN_BUFFER_SIZE,
    MIN_SLICE_SIZE,
    AdaptiveBuffer,
    slice_size_for,
)
from twisted_p2p.net.tls import MAX_BUFFER_SIZE


class Socket:
    """Holds `unsent` bytes, and is writable as on Linux."""

    def __init__(self) -> None:
        self.unsent, self.limit = 0, 0

    def setsockopt(self, level: int, option: int, value: int) -> None:
        assert (level, option) == (socket.IPPROTO_TCP, getattr(socket, "TCP_NOTSENT_LOWAT", 25))
        self.limit = value

    def is_writable(self) -> bool:
        return 2 * self.unsent < (self.limit or 2**17)


class BufferCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(adaptive_buffers, "is_writable", Socket.is_writable)
        self.clock, self.socket, self.below = Clock(), Socket(), FileDescriptor(MemoryReactor())
        self.below.socket, self.below.connected, self.below.bufferSize = self.socket, 1, MIN_BUFFER_SIZE
        self.below.writeSomeData = len
        self.factors: list[int] = []
        self.buffer = AdaptiveBuffer.for_transport(
            SimpleNamespace(transport=self.below), self.clock, self.factors.append
        )
        producer = SimpleNamespace(pauseProducing=self.buffer.on_full, resumeProducing=self.buffer.on_drained)
        self.below.registerProducer(producer, True)

    def send(self, rate: float, seconds: float = 2.0, lag: float = 0.0) -> float:
        """Keep a path of `rate` bytes per second busy, and return the throughput. The reactor is `lag` seconds late."""
        end, sent = self.clock.seconds() + seconds, 0
        while self.clock.seconds() < end:
            size = self.buffer.slice_size
            self.socket.unsent, sent = self.socket.unsent + size, sent + size
            self.buffer.completes_slice(size)
            self.buffer.check_room()
            if self.below.producerPaused:
                wait = (self.socket.unsent - (self.socket.limit or 2**17) / 2 + 1) / rate + lag
                self.clock.advance(wait)
                self.socket.unsent = max(0, self.socket.unsent - wait * rate)
                self.below.doWrite()
        return sent / seconds


class ReadSizeTests(BufferCase):
    def test_transport_without_tls_is_resized_directly(self) -> None:
        plain = SimpleNamespace(bufferSize=MIN_BUFFER_SIZE)
        AdaptiveBuffer.for_transport(plain, self.clock, self.factors.append).on_read(MIN_BUFFER_SIZE, 1)
        self.assertEqual((plain.bufferSize, self.below.bufferSize), (2 * MIN_BUFFER_SIZE, MIN_BUFFER_SIZE))

    def test_full_reads_of_long_lines_grow_the_reads_but_not_the_writes(self) -> None:
        self.buffer.on_read(MIN_BUFFER_SIZE // 2, 1)
        self.assertEqual(self.below.bufferSize, MIN_BUFFER_SIZE)
        for _ in range(9):
            self.buffer.on_read(self.buffer.size, 1)
        self.assertEqual((self.below.bufferSize, self.buffer.slice_size), (MAX_BUFFER_SIZE, MIN_BUFFER_SIZE))

    def test_full_read_of_short_lines_resets_the_buffer(self) -> None:
        """Many short lines take long to process."""
        self.buffer.on_read(MIN_BUFFER_SIZE, MIN_BUFFER_SIZE // LONG_LINE_BYTES)
        self.assertEqual(self.below.bufferSize, 2 * MIN_BUFFER_SIZE)
        self.buffer.on_read(2 * MIN_BUFFER_SIZE, 2 * MIN_BUFFER_SIZE // LONG_LINE_BYTES + 1)
        self.assertEqual(self.below.bufferSize, MIN_BUFFER_SIZE)


class SliceSizeTests(BufferCase):
    def test_slice_size_by_megabits_per_second(self) -> None:
        sizes = [slice_size_for(mbits * 125_000) // 1024 for mbits in (0, 1, 8, 20, 50, 100, 1_000)]
        self.assertEqual(sizes, [8, 8, 8, 16, 64, 256, 512])

    def test_slices_follow_a_path_that_changes_its_rate(self) -> None:
        for rate, size in ((1e6, MIN_SLICE_SIZE), (3e7, MAX_BUFFER_SIZE), (1e6, MIN_SLICE_SIZE)):
            self.send(rate, 4)
            self.assertEqual(self.buffer.slice_size, size)

    def test_core_writes_more_per_turn_to_a_fast_link(self) -> None:
        self.send(3e7)
        for _ in range(2):
            self.buffer.on_write(MIN_BUFFER_SIZE, 1)
        self.assertEqual((self.factors, self.below.bufferSize), ([8], MAX_BUFFER_SIZE))
        self.assertGreater(self.below.SEND_LIMIT, MAX_BUFFER_SIZE)

    def test_one_quick_slice_does_not_grow_the_slices(self) -> None:
        self.buffer.completes_slice(MIN_BUFFER_SIZE)
        self.buffer.check_room()
        self.assertEqual(self.buffer.slice_size, MIN_BUFFER_SIZE)

    def test_idle_time_does_not_shrink_the_slices(self) -> None:
        for _ in range(20):
            self.clock.advance(10)
            self.buffer.completes_slice(MIN_BUFFER_SIZE)
            self.buffer.check_room()
        self.assertEqual((self.buffer.slice_size, self.below.producerPaused), (MIN_BUFFER_SIZE, False))

    def test_backlog_of_short_lines_keeps_the_slices_small(self) -> None:
        """The remote end takes long to process them."""
        self.buffer.on_write(MIN_BUFFER_SIZE, 200)
        self.send(3e7, 0.5)
        self.assertEqual(self.buffer.slice_size, MIN_BUFFER_SIZE)

    @posix_only("Windows lacks TCP_NOTSENT_LOWAT")
    def test_slow_path_queues_two_slices_in_the_kernel(self) -> None:
        self.send(1e6)
        self.assertEqual(self.socket.limit, 2 * MIN_SLICE_SIZE)
        self.assertLess(self.socket.unsent, MIN_SLICE_SIZE)

    @posix_only("Windows lacks TCP_NOTSENT_LOWAT")
    def test_busy_reactor_does_not_starve_a_path_that_has_become_fast(self) -> None:
        self.send(1e5)
        self.send(12.5e6, lag=0.02)
        self.assertGreater(self.send(12.5e6, lag=0.02), 0.9 * 12.5e6)

    @skipUnless(sys.platform == "linux", "only builds of Python for Linux are known to lack the constant")
    def test_kernel_queue_is_limited_on_a_python_that_does_not_define_the_option(self) -> None:
        self.patch(adaptive_buffers, "socket", SimpleNamespace(IPPROTO_TCP=socket.IPPROTO_TCP))
        self.send(1e6)
        self.assertEqual(self.socket.limit, 2 * MIN_SLICE_SIZE)

    def test_link_in_a_tunnel_uses_the_slices_of_the_socket(self) -> None:
        self.send(3e7)
        inner = AdaptiveBuffer(SimpleNamespace(carrier=self.buffer), self.clock, self.factors.append)
        inner.on_write(MIN_BUFFER_SIZE, 1)
        self.assertEqual(self.factors, [8])
