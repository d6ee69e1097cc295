"""A progress bar for terminals."""

import contextlib
import os
import time
from collections.abc import Callable, Iterator
from typing import TextIO

from twisted_p2p.cli.output_errors import OutputClosed, OutputError, write
from twisted_p2p.nodes.user_text import span_text

WIDTH = 24
SPEED_WARMUP = 3.0
"""Seconds of measurement before the speed and the remaining time are shown."""


class ProgressBar:
    """A one-line progress bar. It writes nothing unless the output is a terminal."""

    def __init__(self, out: TextIO, clock: Callable[[], float] = time.monotonic) -> None:
        self._out, self._clock = out, clock
        self.is_shown, self._width, self._text = out.isatty(), 0, ""
        self._baseline: tuple[float, int] | None = None

    def show(self, done: int, size: int, of: str, speed_text: Callable[[float], str] | None = None) -> None:
        """Update the bar.

        Args:
            of: The text after "25% of".
            speed_text: Formats the speed. If None, the speed is not shown.
        """
        if not self.is_shown:
            return
        now = self._clock()
        if self._baseline is None or done < self._baseline[1]:
            # Measure the speed from here, because the initial progress may come from an earlier run.
            self._baseline = now, done
        part = done / size if size else 1.0
        text = f"[{('#' * round(WIDTH * part)).ljust(WIDTH, '.')}] {part:.0%} of {of}"
        elapsed, progress = now - self._baseline[0], done - self._baseline[1]
        if elapsed >= SPEED_WARMUP and progress:
            speed = progress / elapsed
            text += "" if speed_text is None else f", {speed_text(speed)}/s"
            text += f", {span_text((size - done) / speed)} left"
        self._text = text[: self._max_width()]
        self._draw()

    def show_text(self, text: str) -> None:
        """Show `text` instead of the bar until `show` is called."""
        if self.is_shown:
            self._text, self._baseline = text[: self._max_width()], None
            self._draw()

    def _draw(self) -> None:
        self._write(f"\r{self._text.ljust(self._width)}")
        self._width = len(self._text)

    def _write(self, text: str) -> None:
        # A command may outlive its terminal.
        with contextlib.suppress(OutputClosed, OutputError):
            write(self._out, text)

    def _max_width(self) -> int | None:
        """Return the usable width of the terminal. A line that wraps could not be erased."""
        try:
            # Some terminals report 0 when their width is unknown.
            return (os.get_terminal_size(self._out.fileno()).columns or 80) - 1
        except OSError, ValueError:
            return None

    @contextlib.contextmanager
    def suspended(self) -> Iterator[None]:
        """Hide the bar for the duration of the context, so that other lines can be written above it."""
        was_drawn = bool(self._width)
        self._clear()
        yield
        if was_drawn:
            self._draw()

    def end(self) -> None:
        """Erase the bar."""
        self._clear()
        self._text = ""

    def _clear(self) -> None:
        if self._width:
            # After Ctrl-C the line is two characters longer, because the terminal echoes ^C.
            width = min(self._width + 2, self._max_width() or self._width + 2)
            self._write(f"\r{' ' * width}\r")
            self._width = 0
