"""Signal handlers for a running peer."""

import signal
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any

from twisted.logger import Logger

from twisted_p2p.system import machine

_log = Logger(namespace="p2p")
_HELD_SIGNALS = ("SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM")
"""Signals that `hold_signals` or the parent process may have blocked during start-up."""
_SHUTDOWN_SIGNALS = tuple(signal.Signals[name] for name in ("SIGINT", "SIGTERM", "SIGBREAK") if hasattr(signal, name))
"""Signals that stop the reactor. SIGBREAK (Ctrl-Break) exists only on Windows."""


class SignalHandlers:
    """Installs a peer's signal handlers, and restores the previous handlers afterwards.

    Without them, SIGHUP, SIGQUIT and SIGUSR1 would kill the process and other peers would report it as failed. A second
    Ctrl-C would print a traceback.

    Args:
        reload: Reloads the peer's files on SIGHUP, or None if there are none. It must be safe to call from a signal
            handler.
    """

    def __init__(self, reload: Callable[[], object] | None = None) -> None:
        self._reload = reload
        self.is_leaving = False
        """Whether the shutdown has begun, so that further signals must not stop the reactor again."""
        self._old: dict[signal.Signals, Any] = {}

    def install(self) -> None:
        """Install the handlers for SIGHUP, SIGQUIT and SIGUSR1."""
        if threading.current_thread() is not threading.main_thread():
            return
        machine.on_console_close(lambda: signal.raise_signal(signal.SIGTERM))
        if sys.platform == "win32":
            return
        # A peer started with nohup keeps running when its terminal closes.
        is_nohup = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
        stays = is_nohup or not machine.has_terminal()
        if self._reload is not None or not is_nohup:
            self._install_if_unhandled(signal.SIGHUP, self._on_reload_signal if stays else self._on_hangup)
        if signal.getsignal(signal.SIGQUIT) is signal.SIG_DFL:
            self._install_if_unhandled(signal.SIGQUIT, self._on_quit)
        # Some log rotation tools send SIGUSR1. twistd installs its own handler if it writes a log file.
        if signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL:
            self._install_if_unhandled(signal.SIGUSR1, self._on_reload_signal)

    def _install_if_unhandled(self, number: signal.Signals, handler: Callable[[int, FrameType | None], None]) -> None:
        if signal.getsignal(number) in (signal.SIG_DFL, signal.SIG_IGN):
            self._old[number] = signal.signal(number, handler)

    def restore(self) -> None:
        """Restore the previous handlers."""
        while self._old:
            signal.signal(*self._old.popitem())

    def install_shutdown_guard(self) -> None:
        """Ignore every shutdown signal after the first, and unblock the signals held during start-up.

        Call this once the reactor is running. The reactor would print a traceback on a second Ctrl-C or SIGTERM.
        A stopping node adds its own handler, with which a second signal ends its wait for unsent messages.
        """
        if threading.current_thread() is not threading.main_thread():
            return
        handlers = {number: signal.getsignal(number) for number in _SHUTDOWN_SIGNALS}

        def end(number: int, frame: FrameType | None) -> None:
            handler = handlers[signal.Signals(number)]
            if not self.is_leaving and callable(handler):
                self.is_leaving = True
                handler(number, frame)

        for number, handler in handlers.items():
            if callable(handler):
                signal.signal(number, end)
        machine.unblock_signals(_HELD_SIGNALS)

    def _on_quit(self, number: int, frame: FrameType | None) -> None:
        # The reactor shuts the peer down gracefully on SIGTERM. A closing terminal can send several SIGHUPs, which must
        # not end the wait for unsent messages.
        if not self.is_leaving:
            signal.raise_signal(signal.SIGTERM)

    def _on_hangup(self, number: int, frame: FrameType | None) -> None:
        # If the terminal still exists, this is a reload request and not a real hangup.
        if self._reload is not None and machine.has_terminal():
            self._reload()
        else:
            self._on_quit(number, frame)

    def _on_reload_signal(self, number: int, frame: FrameType | None) -> None:
        if self._reload is not None:
            self._reload()
        else:
            _log.info("{name}: nothing to reload; continuing.", name=signal.Signals(number).name)
