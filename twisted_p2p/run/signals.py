"""Signal handlers for a running peer."""

from __future__ import annotations

import signal
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any

from twisted.logger import Logger

from twisted_p2p.system import machine

_log = Logger(namespace="p2p")
_WAITING = ("SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM")
"""Signals that `hold_signals` or the parent process may have blocked during start-up."""
_ENDS = tuple(signal.Signals[name] for name in ("SIGINT", "SIGTERM", "SIGBREAK") if hasattr(signal, name))
"""Signals that stop the reactor. SIGBREAK (Ctrl-Break) exists only on Windows."""


class Signals:
    """Installs a peer's signal handlers, and restores the previous handlers afterwards.

    Without them, SIGHUP, SIGQUIT and SIGUSR1 would kill the process and other peers would report it as failed. A second
    Ctrl-C would print a traceback.

    Args:
        reload: Reloads the peer's files on SIGHUP, or None if there are none. It must be safe to call from a signal
            handler.
    """

    def __init__(self, reload: Callable[[], object] | None = None) -> None:
        self._reload = reload
        self._old: dict[signal.Signals, Any] = {}

    def install(self) -> None:
        """Install the handlers for SIGHUP, SIGQUIT and SIGUSR1."""
        if threading.current_thread() is not threading.main_thread():
            return
        machine.before_close(lambda: signal.raise_signal(signal.SIGTERM))
        if sys.platform == "win32":
            return
        # A peer started with nohup keeps running when its terminal closes.
        is_nohup = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
        stays = is_nohup or not machine.has_terminal()
        if self._reload is not None or not is_nohup:
            self._take(signal.SIGHUP, self._go_on if stays else self._hung_up)
        if signal.getsignal(signal.SIGQUIT) is signal.SIG_DFL:
            self._take(signal.SIGQUIT, self._leave)
        # Some log rotation tools send SIGUSR1. twistd installs its own handler if it writes a log file.
        if signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL:
            self._take(signal.SIGUSR1, self._go_on)

    def _take(self, number: signal.Signals, handler: Callable[[int, FrameType | None], None]) -> None:
        if signal.getsignal(number) in (signal.SIG_DFL, signal.SIG_IGN):
            self._old[number] = signal.signal(number, handler)

    def restore(self) -> None:
        """Restore the previous handlers."""
        while self._old:
            signal.signal(*self._old.popitem())

    def end_once(self) -> None:
        """Ignore every shutdown signal after the first, and unblock the signals held during start-up.

        Call this once the reactor is running. The reactor would print a traceback on a second Ctrl-C or SIGTERM.
        """
        if threading.current_thread() is not threading.main_thread():
            return
        ends = {number: signal.getsignal(number) for number in _ENDS}
        is_leaving = False

        def end(number: int, frame: FrameType | None) -> None:
            nonlocal is_leaving
            handler = ends[signal.Signals(number)]
            if not is_leaving and callable(handler):
                is_leaving = True
                handler(number, frame)

        for number, handler in ends.items():
            if callable(handler):
                signal.signal(number, end)
        machine.let_in(_WAITING)

    def _leave(self, number: int, frame: FrameType | None) -> None:
        # The reactor shuts the peer down gracefully on SIGTERM.
        signal.raise_signal(signal.SIGTERM)

    def _hung_up(self, number: int, frame: FrameType | None) -> None:
        # If the terminal still exists, this is a reload request and not a real hangup.
        if self._reload is not None and machine.has_terminal():
            self._reload()
        else:
            self._leave(number, frame)

    def _go_on(self, number: int, frame: FrameType | None) -> None:
        if self._reload is not None:
            self._reload()
        else:
            _log.info("{name}: nothing to reload; continuing.", name=signal.Signals(number).name)
