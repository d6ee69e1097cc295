"""Writes to standard streams and handles closed descriptors, full disks and broken pipes."""

import io
import os
import select
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from typing import Any, TextIO

from twisted_p2p.system import machine


class OutputClosed(Exception):
    """The output is a pipe whose reader has closed it."""


class OutputError(Exception):
    """Writing the output failed. The message gives the cause."""


def open_missing_streams() -> None:
    """Open /dev/null in place of any closed standard stream. `sys.stdin` stays None if it was closed.

    Otherwise the next file or socket would reuse a standard descriptor and receive everything that is printed.
    """
    descriptor = os.open(os.devnull, os.O_RDWR)
    while descriptor <= 2:
        descriptor = os.open(os.devnull, os.O_RDWR)
    os.close(descriptor)
    if sys.stdout is None:
        sys.stdout = open(os.devnull, "w", encoding="utf-8")  # noqa: SIM115  # open until exit
    if sys.stderr is None:
        sys.stderr = open(os.devnull, "w", encoding="utf-8")  # noqa: SIM115


def redirect_to_devnull(stream: TextIO) -> None:
    """Redirect a stream to /dev/null, so that Python does not print an error when it flushes the stream at exit."""
    try:
        number = stream.fileno()
    except OSError, ValueError:
        return
    devnull = os.open(os.devnull, os.O_WRONLY)
    os.dup2(devnull, number)
    os.close(devnull)


def write(stream: TextIO, text: str = "") -> None:
    """Write `text` and flush. Raises OutputClosed, OutputError."""
    try:
        stream.write(text)
        stream.flush()
    except OSError as error:
        redirect_to_devnull(stream)
        if machine.is_broken_pipe(error):
            raise OutputClosed() from None
        raise OutputError(f"Cannot write the output: {error.strerror}.") from None


@contextmanager
def collected() -> Iterator[None]:
    """Collect what the block prints, and `write` it at the end."""
    printed = io.StringIO()
    try:
        with redirect_stdout(printed):
            yield
    finally:
        write(sys.stdout, printed.getvalue())


def wait(seconds: float | None, output: TextIO, source: socket.socket | None = None) -> None:
    """Wait up to `seconds` for data on the socket `source`.

    Raises:
        OutputClosed: As soon as the reader closes `output`. This makes `p2p follow | grep -m1 done` exit at the
            matching message instead of the next one.
    """
    try:
        number = output.fileno()
    except OSError, ValueError:
        number = -1
    if machine.wait_readable(seconds, source, number):
        raise OutputClosed()


class WatchedSocket(socket.socket):
    """A socket whose `recv_into` raises OutputClosed if the program's output is closed while it waits."""

    output: TextIO | None = None

    def recv_into(self, *arguments: Any, **named: Any) -> int:
        """Wait for data and read it. Raises OutputClosed."""
        if self.output is not None:
            wait(self.gettimeout(), self.output, self)
        elif sys.platform == "win32":
            # Ctrl-C does not interrupt a blocking read on Windows.
            machine.wait_readable(self.gettimeout(), self, -1)
            if not select.select([self], [], [], 0)[0]:
                raise TimeoutError("timed out")
        return super().recv_into(*arguments, **named)
