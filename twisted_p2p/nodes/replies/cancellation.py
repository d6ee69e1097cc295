"""The signal that tells the handler of a streamed reply that its stream is closed."""

import threading
import time
from collections.abc import Callable

from twisted.python.failure import Failure

CLEANUP_TIMEOUT = 30.0
"""Seconds for which a thread that knows of the closing can make blocking calls undisturbed, as in a `finally` block."""


class StreamClosed(BaseException):
    """Raised by a blocking call of `Network` inside the handler of a streamed reply, once that stream is closed.

    Like `asyncio.CancelledError`, it is not an `Exception`, so a loop that retries after errors ends too. There is no
    need to catch it.
    """

    def __init__(self, text: str = "The streamed reply is closed.") -> None:
        super().__init__(text)  # unpickling passes the text


class CloseSignal:
    """Tells a handler that its streamed reply has ended, for any reason. All methods are thread-safe."""

    def __init__(self) -> None:
        self._event, self._lock = threading.Event(), threading.Lock()
        self._callbacks: list[Callable[[], object]] = []
        self._noticed: dict[int, float] = {}
        """For each thread that knows of the closing, since when."""

    def is_set(self) -> bool:
        """Return whether the stream is closed."""
        return self.wait(0)

    def wait(self, timeout: float | None = None) -> bool:
        """Block until the stream is closed, for at most `timeout` seconds, and return whether it is closed."""
        if not (self._event.is_set() or (timeout != 0 and self._event.wait(timeout))):
            return False
        self._noticed.setdefault(threading.get_ident(), time.monotonic())
        return True

    def add_callback(self, function: Callable[[], object]) -> None:
        """Call `function` when the stream is closed, or at once if it is closed already.

        The function runs in the network's thread, so it must not block. Use it to wake a handler that is waiting for
        something else, such as a queue.
        """
        with self._lock:
            if not self._event.is_set():
                self._callbacks.append(function)
                return
        function()


def set_signal(signal: CloseSignal, on_failure: Callable[[Failure], object]) -> None:
    """Set a signal, and run its callbacks. `on_failure` receives their exceptions."""
    with signal._lock:
        signal._event.set()
        callbacks, signal._callbacks = signal._callbacks, []
    for function in callbacks:
        try:
            function()
        except BaseException:  # noqa: BLE001  # the stream must close in any case
            on_failure(Failure())


def raise_if_closed(signal: CloseSignal, clock: Callable[[], float] = time.monotonic) -> None:
    """Raise StreamClosed if the stream is closed, unless this thread knows that and is still cleaning up."""
    if signal._event.is_set():
        thread, now = threading.get_ident(), clock()
        if thread not in signal._noticed or now - signal._noticed[thread] > CLEANUP_TIMEOUT:
            signal._noticed[thread] = now
            raise StreamClosed
