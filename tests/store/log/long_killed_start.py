"""A kill while the log is being opened leaves a log that counts as neither a copy nor incomplete."""

import os
import shutil
import sqlite3
import sys
from itertools import count
from pathlib import Path

from twisted.logger import formatEvent, globalLogPublisher
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.store.log.entries import A, filled, seqs
from twisted_p2p.core.config import LAN
from twisted_p2p.core.interfaces import COPIED_KEY
from twisted_p2p.store.log.sqlite_log import SqliteLog

KILLED = 9
FILE_CALLS = os.open, os.unlink, os.replace, os.write


def log_in(folder):
    return SqliteLog(folder / "messages.sqlite", LAN, marker=folder / "marker", boot_id=lambda: "boot")


def is_killed_while_opening(folder, step):
    """Open the log in a child process, which dies after its `step`th SQL statement or file operation."""
    steps = count(1)

    def watch(_frame, event, function):
        is_step = isinstance(getattr(function, "__self__", None), sqlite3.Connection) or function in FILE_CALLS
        if event == "c_return" and is_step and next(steps) == step:
            os._exit(KILLED)

    child = os.fork()
    if child == 0:
        try:
            sys.setprofile(watch)
            log_in(folder).load()
            os._exit(0)
        finally:
            os._exit(1)
    return {0: False, KILLED: True}[os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])]


class KilledStartTests(SynchronousTestCase):
    def setUp(self):
        if not hasattr(os, "fork"):
            raise SkipTest("needs fork")

    def new_folder(self, bundles):
        folder = Path(self.mktemp()).absolute()
        folder.mkdir()
        if bundles:
            log = log_in(folder)
            log.load()
            filled(log, A, 1, bundles).close()
        return folder

    def reopen(self, folder):
        """Return whether the log counts as whole and as a copy, its jumps since its creation, and its bundles."""
        log = log_in(folder)
        try:
            saved = log.load()
            return saved.is_whole, COPIED_KEY in saved.values, len(log.jumps) - 1, seqs(log, A, 1)
        finally:
            log.close()

    def killed_twice(self, prepare):
        """For each step of opening a log, yield the step and a folder whose last two starts were killed there."""
        for step in count(1):
            folder = prepare()
            if not is_killed_while_opening(folder, step):
                break
            is_killed_while_opening(folder, step)
            yield step, folder
        self.assertGreater(step, 10)

    def test_used_log_continues_its_stream_and_its_cursors(self):
        used = self.new_folder(3)
        for step, folder in self.killed_twice(lambda: used):
            self.assertEqual(self.reopen(folder), (True, False, 0, [1, 2, 3]), f"killed after step {step}")

    def test_new_log_is_not_taken_for_the_replacement_of_a_lost_one(self):
        events = []
        globalLogPublisher.addObserver(events.append)
        self.addCleanup(globalLogPublisher.removeObserver, events.append)
        for step, folder in self.killed_twice(lambda: self.new_folder(0)):
            self.reopen(folder)
            self.assertNotIn("is missing", " ".join(map(formatEvent, events)), f"killed after step {step}")

    def test_backup_of_a_killed_start_is_still_recognised(self):
        folder = self.new_folder(3)
        for step in count(1):
            if not is_killed_while_opening(folder, step):
                break
            backup = shutil.copytree(folder, Path(self.mktemp()).absolute())
            self.assertEqual(self.reopen(backup), (True, True, 1, [1, 2, 3]), f"killed after step {step}")
            self.reopen(folder)
