"""New entries are synced in the background, and at once for a caller that waits."""

import errno
import os
import queue
import threading

from twisted.trial.unittest import SynchronousTestCase

from tests.store.log.entries import A, B, filled
from tests.store.log.test_required_sync import PowerFailureCase
from twisted_p2p.store.log.group_commit import GroupCommit
from twisted_p2p.system import disk

TIMEOUT, NEVER = 60.0, 3600.0


class SchedulingTests(SynchronousTestCase):
    """Each sync reports its start, and then waits for the test to supply its outcome."""

    def setUp(self):
        self.started, self.outcomes, self.results = queue.Queue(), queue.Queue(), queue.Queue()
        self.commits = GroupCommit(self.sync, NEVER)
        self.addCleanup(self.commits.wait)

    def sync(self):
        self.started.put(threading.current_thread())
        if number := self.outcomes.get(timeout=TIMEOUT):
            raise OSError(number, os.strerror(number))

    def finish_sync(self, error=0):
        thread = self.started.get(timeout=TIMEOUT)
        self.outcomes.put(error)
        return thread

    def result(self):
        error = self.results.get(timeout=TIMEOUT)
        return error and error.errno

    def test_first_write_is_synced_at_once_and_later_ones_share_one_sync(self):
        self.commits.request()
        self.assertIsNot(self.finish_sync(), threading.current_thread())
        for _ in range(100):
            self.commits.request()
        self.outcomes.put(0)
        self.commits.wait()
        self.assertEqual(self.started.qsize(), 1)

    def test_later_write_is_synced_after_the_interval_and_the_idle_thread_ends(self):
        commits = GroupCommit(self.sync, 0.001)
        self.addCleanup(commits.wait)
        commits.request()
        self.started.get(timeout=TIMEOUT)
        commits.request()
        self.outcomes.put(0)
        thread = self.finish_sync()
        thread.join(TIMEOUT)
        self.assertEqual((thread.is_alive(), self.started.qsize()), (False, 0))

    def test_caller_waits_for_a_sync_that_began_after_its_write(self):
        self.commits.request()
        self.started.get(timeout=TIMEOUT)
        self.commits.request()
        self.commits.hurry(self.results.put)
        self.outcomes.put(0)
        self.started.get(timeout=TIMEOUT)
        self.assertTrue(self.results.empty())
        self.outcomes.put(0)
        self.assertIsNone(self.result())

    def test_caller_causes_no_sync_if_all_writes_are_synced(self):
        self.commits.request()
        self.commits.hurry(self.results.put)
        self.finish_sync()
        self.result()
        self.commits.hurry(self.results.put)
        self.assertEqual((self.results.get_nowait(), self.started.qsize()), (None, 0))

    def test_failed_sync_is_reported_and_repeated_for_the_next_caller(self):
        self.commits.request()
        self.started.get(timeout=TIMEOUT)
        self.commits.hurry(self.results.put)
        self.outcomes.put(errno.EIO)
        self.finish_sync(errno.EIO)
        self.assertEqual(self.result(), errno.EIO)
        self.commits.hurry(self.results.put)
        self.finish_sync()
        self.assertIsNone(self.result())

    def test_lack_of_descriptors_releases_the_spare_one_and_never_counts_as_a_sync(self):
        self.commits.request()
        self.commits.hurry(self.results.put)
        self.finish_sync()
        self.result()
        for second in (errno.EMFILE, 0):
            self.assertIsNotNone(self.commits._spare_descriptor)
            self.commits.request()
            self.commits.hurry(self.results.put)
            self.finish_sync(errno.EMFILE)
            self.started.get(timeout=TIMEOUT)
            self.assertIsNone(self.commits._spare_descriptor)
            self.outcomes.put(second)
            self.assertEqual(self.result(), second or None)
        self.commits.wait()
        self.assertIsNone(self.commits._spare_descriptor)

    def test_closing_ends_although_the_sync_keeps_failing(self):
        self.commits.request()
        thread = self.finish_sync(errno.EIO)
        self.commits.wait()
        self.assertFalse(thread.is_alive())

    def test_without_a_thread_only_a_caller_that_waits_syncs(self):
        def refuse(thread):
            raise RuntimeError("can't start new thread")

        self.patch(threading.Thread, "start", refuse)
        self.commits.request()
        self.assertTrue(self.started.empty())
        self.outcomes.put(0)
        self.commits.hurry(self.results.put)
        self.assertEqual((self.results.get_nowait(), self.started.qsize()), (None, 1))


class LogTests(PowerFailureCase):
    def sync(self, log):
        results = queue.Queue()
        log.when_synced(results.put)
        return results.get(timeout=TIMEOUT)

    def count_syncs(self):
        calls, sync = [], disk.sync
        self.patch(disk, "sync", lambda file: (calls.append(file), sync(file)))
        return calls

    def test_confirmed_entries_survive_a_power_failure(self):
        log = self.start(has_group_commit=True)
        self.assertIsNone(self.sync(log))
        self.assertIsNone(self.sync(filled(log, A, 4, 5)))
        self.assertEqual(self.after_power_failure()[0], [1, 2, 3, 4, 5])

    def test_entries_are_synced_without_a_caller(self):
        self.start(has_group_commit=True)._group_commit.wait()
        self.assertEqual(self.after_power_failure()[0], [1, 2, 3])

    def test_entry_that_is_committed_through_the_index_survives(self):
        log = filled(self.start(has_group_commit=True), B, 1, 1)
        self.sync(log)
        log.forget(B)
        self.sync(filled(log, A, 4, 4))
        self.assertEqual(self.after_power_failure()[0], [1, 2, 3, 4])

    def test_entry_costs_one_fsync_and_a_turn_without_entries_none(self):
        log = self.start(has_group_commit=True)
        self.sync(log)
        calls = self.count_syncs()
        log.keep("seen", 1)
        log.commit()
        self.assertEqual((self.sync(log), len(calls)), (None, 0))
        self.assertEqual((self.sync(filled(log, A, 4, 4)), len(calls)), (None, 1))

    def test_off_makes_no_fsync(self):
        log = self.start("OFF", has_group_commit=True)
        calls = self.count_syncs()
        self.assertEqual((self.sync(filled(log, A, 4, 4)), calls), (None, []))

    def test_nothing_is_confirmed_after_a_failed_fsync_until_the_log_is_reopened(self):
        def fail(file):
            raise OSError(errno.EIO, "Input/output error")

        log = self.start(has_group_commit=True)
        self.sync(log)
        patch = self.patch(disk, "sync", fail)
        self.assertEqual(self.sync(filled(log, A, 4, 4)).errno, errno.EIO)
        patch.restore()
        self.assertEqual(self.sync(log).errno, errno.EIO)
        self.fails(log.commit, "Check its disk")
        log.load()
        self.assertIsNone(self.sync(log))
        self.assertEqual(self.after_power_failure()[0], [1, 2, 3, 4])
