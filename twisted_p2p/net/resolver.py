"""Resolves host names in dedicated daemon threads, because `getaddrinfo` cannot be interrupted."""

import socket
import threading
from collections import deque
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_p2p.system.threads import new_thread
lazy from twisted_p2p.net.reactor_interface import IPeerReactor

MAX_CONCURRENT_LOOKUPS = 8
"""The maximum number of concurrent lookups. Further lookups are queued."""
LOOKUP_TIMEOUT = 30.0
"""Seconds after which no DNS response can be expected: glibc queries three servers twice, for 5 s each."""


def addresses_of(name: str) -> list[str]:
    """Return all addresses of a host name, using the system resolver (hosts file, DNS and so on).

    Raises:
        OSError, UnicodeError
    """
    found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(_format_address(address) for _, _, _, _, address in found))


def _format_address(address: tuple[Any, ...]) -> str:
    """Format a socket address. A link-local address needs its zone, which some Python versions return separately."""
    host, scope = str(address[0]), address[3] if len(address) > 3 else 0
    return f"{host}%{scope}" if scope and "%" not in host else host


class Resolver:
    """Resolves host names for one peer.

    Args:
        look_up: Like `addresses_of`. It is called in a thread.
        start: Calls a function in a new thread.
    """

    def __init__(
        self,
        reactor: IPeerReactor,
        look_up: Callable[[str], list[str]] = addresses_of,
        start: Callable[[Callable[[], None]], object] | None = None,
    ) -> None:
        self._reactor, self._look_up, self._start = reactor, look_up, start or _start_thread
        self._waiters: dict[str, list[Deferred[list[str]]]] = {}
        """The Deferreds that wait for each running or queued lookup. Dials to the same name share one lookup."""
        self._lock = threading.Lock()
        self._queue: deque[str] = deque()
        self._threads = 0
        self._stopped = False

    def addresses(self, name: str) -> Deferred[list[str]]:
        """Return a Deferred that fires with all addresses of a host name; there is at least one.

        Raises:
            OSError, UnicodeError: Through the Deferred, as for `addresses_of`, or if no thread can be started.
            TimeoutError: Through the Deferred, if the lookup times out.
        """
        is_new = name not in self._waiters
        waiting = self._waiters.setdefault(name, [])
        found: Deferred[list[str]] = Deferred(waiting.remove)
        waiting.append(found)
        found.addTimeout(LOOKUP_TIMEOUT, self._reactor)
        if is_new:
            self._enqueue(name)
        return found

    def stop(self) -> None:
        """Discard the queued lookups. Running lookups finish in the background, and their results are dropped."""
        with self._lock:
            self._stopped = True
            self._queue.clear()

    def _enqueue(self, name: str) -> None:
        with self._lock:
            self._queue.append(name)
            needs_thread = self._threads < MAX_CONCURRENT_LOOKUPS
            self._threads += needs_thread
        if not needs_thread:
            return
        try:
            self._start(self._work)
        except RuntimeError, MemoryError:
            self._on_thread_refused()

    def _on_thread_refused(self) -> None:
        """Handle a failure to start a thread. If no thread is running, fail the queued lookups, which would hang."""
        with self._lock:
            self._threads -= 1
            names = [] if self._threads else [*self._queue]
            if names:
                self._queue.clear()
        for name in names:
            self._on_result(
                name, Failure(socket.gaierror(socket.EAI_MEMORY, "Cannot start a thread for the DNS lookup."))
            )

    def _work(self) -> None:
        while (name := self._next()) is not None:
            try:
                result: list[str] | Failure = self._look_up(name)
            except Exception:  # noqa: BLE001  # without a result the name would never be looked up again
                result = Failure()
            # After `stop`, the reactor may be gone and its descriptors may have been reused.
            with self._lock:
                if not self._stopped:
                    self._reactor.callFromThread(self._on_result, name, result)

    def _next(self) -> str | None:
        with self._lock:
            if self._queue:
                return self._queue.popleft()
            self._threads -= 1
            return None

    def _on_result(self, name: str, result: list[str] | Failure) -> None:
        """Fire all Deferreds that wait for a name. A callback may cancel another waiter, which then leaves the list."""
        for waiter in self._waiters.pop(name):
            waiter.callback(list(result) if isinstance(result, list) else result)


def _start_thread(run: Callable[[], None]) -> None:
    new_thread(run, name="p2p names").start()
