"""Tests for the disk thread pool. Results are queued until the test, acting as the reactor, delivers them."""

import gc
import os
import queue
import threading
import weakref
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any

from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.files import disk_threads
from twisted_p2p.nodes.files.disk_threads import DiskThreadPool

TIMEOUT = 30
"""A generous timeout, in seconds, for operations that should finish immediately."""


class DiskThreadPoolTests(SynchronousTestCase):
    """Two files, one of which is on a disk that sleeps until the test wakes it."""

    def setUp(self) -> None:
        self.results: queue.SimpleQueue[tuple[Callable[[Any], object], Any]] = queue.SimpleQueue()
        self.disks = DiskThreadPool(Clock(), lambda call, result: self.results.put((call, result)))
        self.awake = threading.Event()
        self.addCleanup(self.awake.set)

    def turn(self) -> None:
        """Wait for the next result and deliver it."""
        call, result = self.results.get(timeout=TIMEOUT)
        call(result)

    def sleep(self) -> str:
        self.awake.wait(TIMEOUT)
        return "awake"

    def test_sleeping_disk_blocks_only_tasks_for_the_same_file_which_run_in_order(self) -> None:
        order = list[int]()
        sleeping = self.disks.submit("/usb/film", self.sleep)
        # The lambda has a default argument
        behind = [self.disks.submit("/usb/film", lambda number=number: order.append(number)) for number in range(3)]  # type: ignore[misc]
        other = self.disks.submit("/home/film", threading.get_ident)
        self.turn()
        self.assertNotEqual(self.successResultOf(other), threading.get_ident())
        self.assertNoResult(sleeping)
        self.awake.set()
        for _ in range(4):
            self.turn()
        self.assertEqual((self.successResultOf(sleeping), order), ("awake", [0, 1, 2]))
        for each in behind:
            self.successResultOf(each)

    def test_file_counts_as_stuck_until_its_disk_responds(self) -> None:
        self.patch(disk_threads, "STUCK_TIMEOUT", 0.0)
        began = threading.Event()
        sleeping = self.disks.submit("/usb/film", lambda: (began.set(), self.sleep()))
        began.wait(TIMEOUT)
        self.assertEqual([self.disks.is_stuck(file) for file in ("/usb/film", "/home/film")], [True, False])
        self.awake.set()
        self.turn()
        self.successResultOf(sleeping)
        self.assertFalse(self.disks.is_stuck("/usb/film"))

    def test_folder_with_several_stuck_entries_counts_as_stuck(self) -> None:
        """Otherwise one dead disk could use up all threads."""
        self.patch(disk_threads, "STUCK_TIMEOUT", 0.0)
        began = threading.Semaphore(0)

        def path(text: str) -> str:
            return text.replace("/", os.sep)

        def sleep() -> None:
            began.release()
            self.sleep()

        for number, file in enumerate(("film", "music/a/1", "music/b/1", "music/c/1", "music/d/1"), 1):
            self.assertFalse(self.disks.is_stuck(path("/mnt/nas/music/e/1")), number)
            self.disks.submit(path(f"/mnt/nas/{file}"), sleep)
            began.acquire(timeout=TIMEOUT)
        files = ("/mnt/nas/music/e/1", "/mnt/nas/music/a/2", "/mnt/nas/book", "/mnt/usb/film", "/home/film", "")
        self.assertEqual([self.disks.is_stuck(path(file)) for file in files], [True, True, False, False, False, False])
        self.awake.set()
        for _ in range(5):
            self.turn()
        self.assertFalse(self.disks.is_stuck(path(files[0])))

    def test_exception_reaches_the_caller_and_task_without_a_path_runs_synchronously(self) -> None:
        failing = self.disks.submit("/usb/film", Path("/none/none").read_bytes)
        self.turn()
        self.failureResultOf(failing, OSError)
        self.assertEqual(self.successResultOf(self.disks.submit("", threading.get_ident)), threading.get_ident())

    def test_cancelled_task_never_starts_or_stops_at_its_next_step(self) -> None:
        steps = list[str]()

        def read() -> Generator[None]:
            try:
                while True:
                    steps.append("step")
                    self.awake.wait(TIMEOUT)
                    yield
            finally:
                steps.append("closed")

        reading = self.disks.submit_steps("/usb/film", read())
        never = self.disks.submit("/usb/film", lambda: steps.append("never"))
        last = self.disks.submit("/usb/film", lambda: None)
        for each in (reading, never):
            each.cancel()
            self.failureResultOf(each, CancelledError)
        self.awake.set()
        for _ in range(2):
            self.turn()
        self.successResultOf(last)
        self.assertIn(steps, (["step", "closed"], []))

    def test_cancelled_task_behind_a_blocked_one_is_freed_immediately(self) -> None:
        """The disk may never wake up."""

        class Content:
            """An object that a task references."""

        def task(content: Content) -> Callable[[], Content]:
            return lambda: content

        sleeping, held = self.disks.submit("/usb/film", self.sleep), weakref.WeakSet[Content]()
        for _ in range(3):
            content = Content()
            held.add(content)
            waiting = self.disks.submit("/usb/film", task(content))
            waiting.cancel()
            self.failureResultOf(waiting, CancelledError)
        last = self.disks.submit("/usb/film", lambda: "last")
        del content, waiting
        gc.collect()
        self.assertEqual(len(held), 0)
        self.awake.set()
        self.turn()
        self.turn()
        self.assertEqual([self.successResultOf(each) for each in (sleeping, last)], ["awake", "last"])

    def test_bounded_wait_delivers_a_late_result_and_does_not_queue_a_second_task(self) -> None:
        used = list[Any]()
        self.disks.submit_and_wait("/home/film", lambda: 5, TIMEOUT, used.append)
        self.assertEqual(used, [5])
        self.turn()
        for patience in (0.0, TIMEOUT):
            self.disks.submit_and_wait("/usb/film", self.sleep, patience, used.append)
        self.assertEqual(used, [5])
        self.awake.set()
        self.turn()
        self.assertEqual(used, [5, "awake"])

    def test_task_runs_inline_when_no_thread_can_be_started(self) -> None:

        def start(thread: threading.Thread) -> None:
            raise RuntimeError("can't start new thread")

        self.patch(threading.Thread, "start", start)
        done = self.disks.submit("/usb/film", lambda: 5)
        self.turn()
        self.assertEqual(self.successResultOf(done), 5)

    def test_stopped_pool_runs_tasks_without_delivering_results_and_idle_threads_exit(self) -> None:
        self.patch(disk_threads, "THREAD_IDLE_TIMEOUT", 0.0)
        self.disks.stop()
        written = queue.SimpleQueue[threading.Thread]()
        self.disks.submit("/home/film", lambda: written.put(threading.current_thread()))
        written.get(timeout=TIMEOUT).join(TIMEOUT)
        self.assertTrue(self.results.empty())
        self.assertEqual((self.disks._threads, self.disks._waiting), (0, {}))
