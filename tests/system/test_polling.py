"""Tests for the fallback that replaces a missing `select.poll`."""

import os

from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only
from twisted_p2p.system.polling import POLLHUP, POLLIN, POLLOUT, SelectPoll


@posix_only("Windows can wait only for sockets")
class SelectPollTests(SynchronousTestCase):
    """`SelectPoll` reports the same events as `select.poll`."""

    def setUp(self) -> None:
        self.reading, self.writing = os.pipe()
        self.poll = SelectPoll()

    def test_pipe_is_reported_readable_only_when_it_has_data(self) -> None:
        self.addCleanup(os.close, self.writing)
        self.addCleanup(os.close, self.reading)
        self.poll.register(self.reading, POLLIN)
        self.assertEqual(self.poll.poll(0), [])
        os.write(self.writing, b"x")
        self.assertEqual(self.poll.poll(), [(self.reading, POLLIN)])

    def test_pipe_with_free_space_is_reported_writable(self) -> None:
        self.addCleanup(os.close, self.writing)
        self.addCleanup(os.close, self.reading)
        self.poll.register(self.writing, POLLOUT)
        self.assertEqual(self.poll.poll(), [(self.writing, POLLOUT)])

    def test_closed_other_end_is_reported_for_both_ends_of_a_pipe(self) -> None:
        self.poll.register(self.writing, POLLHUP)
        self.assertEqual(self.poll.poll(0), [])
        os.close(self.reading)
        self.assertEqual(self.poll.poll(), [(self.writing, POLLHUP)])
        os.close(self.writing)
        reading, writing = os.pipe()
        self.addCleanup(os.close, reading)
        os.close(writing)
        waiting = SelectPoll()
        waiting.register(reading, POLLHUP)
        self.assertEqual(waiting.poll(), [(reading, POLLHUP)])

    def test_file_or_device_is_never_reported_as_closed(self) -> None:
        """Output to a file or to /dev/null, which `select` always calls readable, does not end `p2p follow`."""
        self.addCleanup(os.close, self.writing)
        self.addCleanup(os.close, self.reading)
        with open(self.mktemp(), "wb") as file, open(os.devnull, "wb") as device:
            self.poll.register(file.fileno(), POLLHUP)
            self.poll.register(device.fileno(), POLLHUP)
            self.assertEqual(self.poll.poll(0), [])
