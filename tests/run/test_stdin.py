"""Tests for reading standard input in a thread."""

import os
import queue
import sys
from collections.abc import Callable
from unittest import skipIf

from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only
from twisted_p2p.run.console.stdin import StdinReader

THREAD_TIMEOUT = 20.0  # seconds to wait for a thread, so that a hang fails the test


class QueueingReactor:
    """A fake reactor that queues `callFromThread` calls until the test runs them."""

    def __init__(self) -> None:
        self.calls: queue.Queue[Callable[[], None]] = queue.Queue()

    def callFromThread(self, call: Callable[[], None]) -> None:
        self.calls.put(call)

    def run_one(self) -> None:
        self.calls.get(timeout=THREAD_TIMEOUT)()


class StdinReaderTests(SynchronousTestCase):
    """Tests for `StdinReader` with pipes, files and terminals."""

    def setUp(self) -> None:
        self.reactor = QueueingReactor()
        self.chunks: list[bytes] = []

    def stdin(self, fd: int) -> StdinReader:
        stdin = StdinReader(self.reactor, fd)  # type: ignore[arg-type]  # only callFromThread is used
        stdin.start(self.chunks.append)
        self.addCleanup(stdin.stop)
        return stdin

    def pipe(self) -> tuple[int, int]:
        reading, writing = os.pipe()
        self.addCleanup(os.close, reading)
        return reading, writing

    def test_pipe_is_read_one_chunk_per_request_until_eof(self) -> None:
        reading, writing = self.pipe()
        stdin = self.stdin(reading)
        os.write(writing, b"one\n")
        stdin.request_chunk()
        self.reactor.run_one()
        os.write(writing, b"two\n")
        os.close(writing)
        stdin.request_chunk()
        self.reactor.run_one()
        stdin.request_chunk()
        self.reactor.run_one()
        self.assertEqual(self.chunks, [b"one\n", b"two\n", b""])

    def test_regular_file_is_read_in_chunks(self) -> None:
        path = self.mktemp()
        with open(path, "wb") as file:
            file.write(b"x" * 20_000)
        with open(path, "rb") as file:
            stdin = self.stdin(file.fileno())
            while b"" not in self.chunks:
                stdin.request_chunk()
                self.reactor.run_one()
        self.assertEqual(len(b"".join(self.chunks)), 20_000)
        self.assertLess(max(map(len, self.chunks)), 20_000)

    def test_dev_null_gives_immediate_eof(self) -> None:
        with open(os.devnull, "rb") as file:
            self.stdin(file.fileno()).request_chunk()
            self.reactor.run_one()
        self.assertEqual(self.chunks, [b""])

    def test_unreadable_descriptor_gives_eof(self) -> None:
        fd = os.open(self.mktemp(), os.O_WRONLY | os.O_CREAT)
        self.addCleanup(os.close, fd)
        self.stdin(fd).request_chunk()
        self.reactor.run_one()
        self.assertEqual(self.chunks, [b""])

    @posix_only("a descriptor is never non-blocking on Windows")
    def test_blocking_and_non_blocking_descriptors_work_and_keep_their_mode(self) -> None:
        reading, writing = self.pipe()
        self.addCleanup(os.close, writing)
        for is_blocking in (True, False):
            os.set_blocking(reading, is_blocking)
            stdin = self.stdin(reading)
            stdin.request_chunk()
            os.write(writing, b"text\n")
            self.reactor.run_one()
            stdin.stop()
            self.assertEqual(os.get_blocking(reading), is_blocking)
        self.assertEqual(self.chunks, [b"text\n"] * 2)

    @posix_only("Windows has no pseudo-terminals")
    def test_terminal_is_read_after_ctrl_d_until_hangup(self) -> None:
        """The terminal need not be the controlling terminal."""
        person, terminal = os.openpty()
        self.addCleanup(os.close, terminal)
        stdin = self.stdin(terminal)
        for typed in (b"one\n", b"\x04", b"two\n"):
            os.write(person, typed)
            stdin.request_chunk()
            self.reactor.run_one()
        self.assertEqual(self.chunks, [b"one\n", b"\n", b"two\n"])
        os.close(person)
        stdin.request_chunk()
        self.reactor.run_one()
        self.assertEqual(self.chunks[3:], [b""])

    @skipIf(sys.platform != "linux", "only a Linux terminal cuts a long line and still accepts its newline")
    def test_line_max_matches_terminal_truncation(self) -> None:
        person, terminal = os.openpty()
        self.addCleanup(os.close, person)
        self.addCleanup(os.close, terminal)
        stdin = self.stdin(terminal)
        assert stdin.line_max is not None
        for length in (stdin.line_max, stdin.line_max + 1, stdin.line_max + 2):
            for start in range(0, length, 1000):
                os.write(person, b"x" * min(1000, length - start))
                os.read(person, 4096)
            os.write(person, b"\n")
            stdin.request_chunk()
            self.reactor.run_one()
        self.assertEqual([len(chunk) - 1 - stdin.line_max for chunk in self.chunks], [0, 1, 1])

    @posix_only("Windows has no pseudo-terminals")
    def test_line_max_of_a_terminal_is_at_least_the_posix_minimum(self) -> None:
        person, terminal = os.openpty()
        self.addCleanup(os.close, person)
        self.addCleanup(os.close, terminal)
        self.assertGreaterEqual(self.stdin(terminal).line_max, 255 - 1)  # _POSIX_MAX_CANON, without the newline

    def test_line_max_is_none_for_a_pipe(self) -> None:
        reading, writing = self.pipe()
        self.addCleanup(os.close, writing)
        self.assertIsNone(self.stdin(reading).line_max)

    def test_stop_returns_while_idle_or_waiting_for_input(self) -> None:
        reading, writing = self.pipe()
        self.addCleanup(os.close, writing)
        self.assertEqual(self.stdin(reading).stop(), [])
        stdin = self.stdin(reading)
        stdin.request_chunk()
        self.assertEqual(stdin.stop(), [])
        self.assertEqual(stdin.stop(), [])

    def test_stop_returns_undelivered_input_exactly_once(self) -> None:
        reading, writing = self.pipe()
        self.addCleanup(os.close, writing)
        stdin = self.stdin(reading)
        os.write(writing, b"last words\n")
        stdin.request_chunk()
        self.assertEqual(stdin.stop(), [b"last words\n"])
        self.reactor.run_one()
        self.assertEqual(self.chunks, [])
