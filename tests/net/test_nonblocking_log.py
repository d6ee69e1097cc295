"""The queue between a reactor and a log output that may block."""

import functools
import threading

from twisted.trial.unittest import SynchronousTestCase

from tests.fakenode import THREAD_TIMEOUT
from twisted_p2p.net.logs.nonblocking_log import MAX_QUEUED, MAX_QUEUED_CHARACTERS, LogQueue


class LogQueueTests(SynchronousTestCase):
    """The output is blocked until `resume`."""

    def setUp(self) -> None:
        self.written: list[object] = []
        self.queue = LogQueue(self.written.append)
        self.unblock, blocked = threading.Event(), threading.Event()
        self.addCleanup(self.resume)

        def block() -> None:
            blocked.set()
            self.unblock.wait(THREAD_TIMEOUT)

        self.queue.put(block, 0)
        self.assertTrue(blocked.wait(THREAD_TIMEOUT))

    def put(self, record: object, characters: int = 1) -> None:
        self.queue.put(functools.partial(self.written.append, record), characters)

    def resume(self) -> None:
        self.unblock.set()
        self.queue.flush(THREAD_TIMEOUT)

    def test_overflow_drops_new_records_and_reports_their_number(self) -> None:
        """The queued records are written in order, and the queue works again afterwards."""
        for number in range(MAX_QUEUED + 2):
            self.put(number)
        self.assertEqual(self.written, [])
        self.resume()
        self.put("later")
        self.queue.flush(THREAD_TIMEOUT)
        notice = "2 log records were dropped because the output was blocked."
        self.assertEqual(self.written, [*range(MAX_QUEUED), notice, "later"])

    def test_large_records_are_limited_by_size(self) -> None:
        """Long tracebacks cannot fill the memory."""
        self.put("large", MAX_QUEUED_CHARACTERS)
        self.put("dropped")
        self.resume()
        self.assertEqual(self.written, ["large", "1 log records were dropped because the output was blocked."])

    def test_failed_write_does_not_stop_later_ones(self) -> None:
        """A broken log handler loses only its own record."""
        self.queue.put(lambda: 1 / 0, 1)
        self.put("next")
        self.resume()
        self.assertEqual(self.written, ["next"])

    def test_flush_waits_only_once_for_a_blocked_output(self) -> None:
        """Each log line at shutdown does not add another timeout."""
        self.put("pending")
        self.queue.flush(0)
        self.queue.flush(2 * THREAD_TIMEOUT)
        self.assertEqual(self.written, [])

    def test_flush_waits_again_once_the_output_has_recovered(self) -> None:
        thread = self.queue._thread
        self.queue.flush(0)
        self.unblock.set()
        thread.join(THREAD_TIMEOUT)
        is_awaited, join = threading.Event(), threading.Thread.join
        self.addCleanup(is_awaited.set)
        self.patch(threading.Thread, "join", lambda thread, timeout: (is_awaited.set(), join(thread, timeout)))
        self.queue.put(lambda: is_awaited.wait(THREAD_TIMEOUT), 0)
        self.put("last")
        self.queue.flush(THREAD_TIMEOUT)
        self.assertEqual(self.written, ["last"])
