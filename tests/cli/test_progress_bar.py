"""Tests for the progress bar."""

import errno
import io
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.cli.progress_bar import ProgressBar
from twisted_p2p.nodes.user_text import size_text


class Terminal(io.StringIO):
    """A text buffer that claims to be a terminal."""

    def isatty(self) -> bool:
        return True


class ProgressBarTests(SynchronousTestCase):
    """Tests for `ProgressBar`."""

    def test_terminal_that_has_gone_does_not_end_the_command(self) -> None:
        out = mock.Mock(Terminal(), **{"write.side_effect": OSError(errno.EIO, ""), "fileno.side_effect": OSError})
        bar = ProgressBar(out)
        bar.show(1, 2, "2 bytes")
        bar.end()
        self.assertEqual(out.write.call_count, 2)

    def test_bar_shows_percentage_and_later_speed_and_remaining_time(self) -> None:
        out, now = Terminal(), 0.0
        bar = ProgressBar(out, lambda: now)
        bar.show(0, 100_000_000, "100 MB from 1 peer", size_text)
        now = 5.0
        bar.show(25_000_000, 100_000_000, "100 MB from 3 peers", size_text)
        first, second = out.getvalue().split("\r")[1:]
        self.assertEqual(first.rstrip(), "[........................] 0% of 100 MB from 1 peer")
        self.assertEqual(second, "[######..................] 25% of 100 MB from 3 peers, 5 MB/s, 15 s left")
        bar.end()
        self.assertTrue(out.getvalue().endswith(" \r"))

    def test_bar_writes_nothing_if_the_output_is_not_a_terminal(self) -> None:
        bar = ProgressBar(io.StringIO())
        bar.show(1, 2, "all")
        bar.end()
        self.assertEqual(bar._out.getvalue(), "")  # type: ignore[attr-defined]  # it is a StringIO
