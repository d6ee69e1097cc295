"""Functions that both halves of `system` provide, on the system that runs the tests."""

import errno
import os
import signal
import socket
import threading
import time
from pathlib import Path
from unittest import skipUnless

from twisted.trial.unittest import SynchronousTestCase

from tests.systems import IS_WINDOWS, posix_only
from twisted_p2p.system import disk, machine


class UsageTests(SynchronousTestCase):
    """`machine.usage`."""

    def test_usage_reports_memory_and_descriptors(self) -> None:
        """The process metrics have a value on every system."""
        usage = machine.usage()
        self.assertEqual({*usage}, {"max_fds", "open_fds", "resident_memory"})
        self.assertGreater(usage["resident_memory"], 2**20)


class ClockTests(SynchronousTestCase):
    @skipUnless(IS_WINDOWS, "Other systems have no coarse monotonic clock.")
    def test_clock_resolves_the_round_trip_of_a_lan(self) -> None:
        self.assertLess(time.get_clock_info(machine.monotonic_time.__name__).resolution, 1e-4)


class QuotingTests(SynchronousTestCase):
    """`machine.quoted` on Windows."""

    skip = None if IS_WINDOWS else "Unix uses shlex.quote"

    def test_characters_that_are_special_to_cmd_or_powershell_are_quoted(self) -> None:
        self.patch(os, "environ", {})
        expected = {"C:\\a": "C:\\a", "a b": '"a b"', "R&D": '"R&D"', "(a)\\": '"(a)\\\\"', "$it's": "'$it''s'"}
        self.assertEqual({word: machine.quoted(word) for word in expected}, expected)
        self.patch(os, "environ", {"PROMPT": "$P$G"})
        self.assertEqual(machine.quoted("$a"), '"$a"')


class InterruptTests(SynchronousTestCase):
    """`machine.wait_readable` on Windows."""

    if not IS_WINDOWS:
        skip = "signals interrupt system calls on other systems"

    def test_ctrl_c_is_handled_while_waiting_for_a_socket(self) -> None:
        """`p2p follow` reacts to Ctrl-C without waiting for the next message."""
        ours, theirs = socket.socketpair()
        self.addCleanup(ours.close)
        self.addCleanup(theirs.close)
        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, lambda *_: theirs.send(b"C")))
        # The second timer only ends a wait that ignores the signal.
        for timer in (
            threading.Timer(0.1, signal.raise_signal, [signal.SIGINT]),
            threading.Timer(30, theirs.send, [b"-"]),
        ):
            timer.start()
            self.addCleanup(timer.cancel)
        machine.wait_readable(None, ours, -1)
        self.assertEqual(ours.recv(1), b"C")


@posix_only("Windows does not sync folders")
class SyncFolderTests(SynchronousTestCase):
    """`disk.sync_folder`, where fsync fails."""

    def sync_folder(self, code: int) -> int:
        """Sync a folder whose fsync fails with this errno. Return the errno that the caller gets, or 0."""

        def fail(file: int) -> None:
            raise OSError(code, os.strerror(code))

        self.patch(disk, "sync", fail)
        try:
            disk.sync_folder(Path.cwd())
        except OSError as error:
            return error.errno or -1
        return 0

    def test_file_system_without_directory_fsync_is_accepted(self) -> None:
        """A peer starts with its data directory on a shared folder."""
        self.assertEqual([self.sync_folder(code) for code in (errno.EINVAL, errno.ENOTSUP)], [0, 0])

    def test_io_error_is_raised(self) -> None:
        """A failing disk is not mistaken for such a file system."""
        self.assertEqual(self.sync_folder(errno.EIO), errno.EIO)
