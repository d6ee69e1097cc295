"""Writes to standard output, which may be closed, or a full disk, or a pipe that nobody reads any more."""

from __future__ import annotations

import os
import select
import socket
import sys
from typing import Any, TextIO

from twisted_p2p.system import machine


class Unread(Exception):
    """The output is a pipe, and the program at its other end has closed it."""


class Unwritable(Exception):
    """The output can't be written. The text says why."""


def fill_streams() -> None:
    """Open /dev/null in place of standard streams that are closed. `sys.stdin` stays None if it was closed.

    Otherwise the next file or connection would get the descriptor of a standard stream, and all that is printed.
    """
    descriptor = os.open(os.devnull, os.O_RDWR)
    while descriptor <= 2:
        descriptor = os.open(os.devnull, os.O_RDWR)
    os.close(descriptor)
    if sys.stdout is None:
        sys.stdout = open(os.devnull, "w", encoding="utf-8")  # noqa: SIM115  # for as long as the process lasts
    if sys.stderr is None:
        sys.stderr = open(os.devnull, "w", encoding="utf-8")  # noqa: SIM115


def abandon(stream: TextIO) -> None:
    """Send the rest of the output to /dev/null. Otherwise Python prints an error at the end of the process."""
    try:
        number = stream.fileno()
    except (OSError, ValueError):
        return
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, number)
    os.close(nowhere)


def write(stream: TextIO, text: str = "") -> None:
    """Write a text without a delay. Raises Unread, Unwritable."""
    try:
        stream.write(text)
        stream.flush()
    except OSError as error:
        abandon(stream)
        if machine.is_unread(error):
            raise Unread() from None
        raise Unwritable(f"The output can't be written: {error.strerror}.") from None


def wait(seconds: float | None, output: TextIO, source: socket.socket | None = None) -> None:
    """Wait until data arrives on the socket `source`, but at most this long.

    Raises:
        Unread: at once when the output is closed. So `p2p follow | grep -m1 done` ends with the message that is found,
            and not with the next one.
    """
    try:
        number = output.fileno()
    except (OSError, ValueError):
        number = -1
    if machine.wait_readable(seconds, source, number):
        raise Unread()


class WatchedSocket(socket.socket):
    """A socket whose `recv_into` raises Unread if the output of the program is closed while it waits."""

    output: TextIO | None = None

    def recv_into(self, *arguments: Any, **named: Any) -> int:
        """Wait for data, and read it. Raises Unread."""
        if self.output is not None:
            wait(self.gettimeout(), self.output, self)
        elif sys.platform == "win32":
            # Ctrl-C does not interrupt a blocking read on Windows.
            machine.wait_readable(self.gettimeout(), self, -1)
            if not select.select([self], [], [], 0)[0]:
                raise TimeoutError("timed out")
        return super().recv_into(*arguments, **named)
