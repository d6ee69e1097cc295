"""A pseudo-terminal with an emulated screen, for tests of the console."""

import contextlib
import os
import select
import shlex
import subprocess
import termios
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil
import pyte

from tests.live.processes import python_environment, wait_until


def rendered(output: str) -> str:
    """Return the text that a wide terminal shows after this output."""
    screen = pyte.Screen(300, 100)
    pyte.Stream(screen).feed(output.replace("\n", "\r\n"))
    return "\n".join(row.rstrip() for row in screen.display)


class Terminal:
    """An interactive `sh` in a pseudo-terminal. Its output is read only while the test waits or types.

    Unlike bash, dash does not repair the terminal's mode after a job, so it cannot hide a fault.
    """

    def __init__(self, folder: Path) -> None:
        self._master, self._device = os.openpty()
        os.set_blocking(self._master, False)
        self.screen = pyte.Screen(80, 24)
        self._stream = pyte.ByteStream(self.screen)
        self.output = bytearray()
        self.normal_mode = self.mode
        environment = python_environment(folder) | {"TERM": "xterm", "PS1": "$ ", "ENV": "", "LC_ALL": "C.UTF-8"}
        streams: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), self._device)
        self._shell = subprocess.Popen(["setsid", "--ctty", "sh", "-i"], cwd=folder, env=environment, **streams)

    @property
    def mode(self) -> list[Any]:
        return termios.tcgetattr(self._device)

    @property
    def rows(self) -> list[str]:
        """The rows of the screen that are not empty."""
        return [row.rstrip() for row in self.screen.display if row.strip()]

    def run(self, command: list[str], line: str = "{}") -> psutil.Process:
        """Type a shell line with the command in place of the braces, and return the command's process."""
        self.type(line.format(shlex.join(command)) + "\r")
        return wait_until(psutil.Process(self._shell.pid).children, "the command's start")[0]

    def type(self, keys: str | bytes) -> None:
        data = keys.encode() if isinstance(keys, str) else keys
        while data:
            readable, writable, _ = select.select([self._master], [self._master], [], 60)
            assert readable or writable, "The program has stopped reading the terminal."
            if writable:
                with contextlib.suppress(BlockingIOError):
                    data = data[os.write(self._master, data) :]
            if data:
                self._read()

    def wait(self, condition: Callable[[], object], what: str) -> None:
        try:
            wait_until(lambda: self._read() or condition() or None, what)
        except BaseException:
            print("\n".join(self.rows))
            raise

    def wait_text(self, text: str) -> None:
        self.wait(lambda: text in "".join(self.screen.display), repr(text))

    def wait_last_rows(self, *rows: str) -> None:
        self.wait(lambda: self.rows[-len(rows) :] == [*rows], f"the last rows {rows}")

    def _read(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while data := os.read(self._master, 1 << 16):
                self.output += data
                self._stream.feed(data)

    def hang_up(self) -> None:
        """Close the terminal, as closing its window does."""
        os.close(self._master)
        self._master = os.open(os.devnull, os.O_RDWR)

    def destroy(self) -> None:
        with contextlib.suppress(psutil.NoSuchProcess):
            for process in psutil.Process(self._shell.pid).children(recursive=True):
                process.kill()
        self._shell.kill()
        self._shell.wait()
        os.close(self._master)
        os.close(self._device)
