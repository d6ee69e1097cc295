"""Calls the callbacks of a plain program, in threads."""

from __future__ import annotations

import threading
from collections import Counter, deque
from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_p2p.errors import AskError, NotRunning
from twisted_p2p.nodes.callbacks import Callback
from twisted_p2p.nodes.direct import Direct
from twisted_p2p.nodes.wireerrors import NO_HANDLER

THREADS = 64
"""Callbacks of `on_direct` that run at the same time."""
FOR_EACH = 8
"""Those that run for the same peer, so that no peer can take all threads."""
AGAIN = 0.5
"""Seconds until a thread that the system has refused is tried again."""

Key = tuple[str, str]
"""The peer that asks, and the topic."""


@attrs.define(eq=False, repr=False)
class _Job:
    """Something that another peer has said, and the Deferred that gets the answer."""

    callback: Callback
    direct: Direct
    done: Deferred[Any]
    is_wanted: bool = True


class ThreadCaller:
    """Makes threads as they are needed, and lets them end when there is nothing to do.

    What one peer says about one topic is answered in order, one at a time. Everything else is answered meanwhile.
    """

    def __init__(self, reactor: Any, is_over: Callable[[], bool]) -> None:
        """Make a caller for one life of a peer.

        Args:
            is_over: whether the peer was stopped. It is then no fault if a callback still wants something of it.
        """
        self._reactor, self._is_over = reactor, is_over
        self._jobs: dict[Key, deque[_Job]] = {}
        """Jobs that wait, behind the one that runs."""
        self._ready: deque[Key] = deque()
        """Keys of which no job runs."""
        self._running: Counter[str] = Counter()
        """How many jobs run for each peer."""
        self._lock = threading.Lock()
        self._threads = 0

    # --- what happens

    def call(self, callback: Callback, item: object) -> None:
        """Call a callback with something that has happened, in this thread. Whatever it raises stops nothing."""
        try:
            callback.function(item)
        except BaseException as error:  # noqa: BLE001  # extensions and test libraries raise what is no Exception
            if not (self._is_over() and isinstance(error, NotRunning | SystemExit)):
                callback.log.failure("A callback of the application failed")

    def after_all(self, function: Callable[[], object]) -> None:
        """Call a function once everything that `call` was given before has been handled."""
        function()

    is_calling = False
    """Whether a callback asks: `NodeThread` knows its own thread."""

    # --- what single peers ask

    def answer(self, callback: Callback, direct: Direct) -> Deferred[Any]:
        """Have a callback answer another peer. Called in the reactor's thread.

        If the Deferred is cancelled before the callback begins, the callback is not called.
        """
        job = _Job(callback, direct, Deferred(lambda _: self._drop(job)))
        key = direct.origin, direct.topic
        with self._lock:
            if key in self._jobs:
                self._jobs[key].append(job)
                return job.done
            self._jobs[key] = deque([job])
            self._ready.append(key)
        self._add_thread()
        return job.done

    def _drop(self, job: _Job) -> None:
        job.is_wanted = False

    def _add_thread(self) -> None:
        with self._lock:
            if self._threads == THREADS or not self._ready:
                return
            self._threads += 1
        try:
            threading.Thread(target=self._run, name="p2p answers", daemon=True).start()
        except RuntimeError:
            with self._lock:
                self._threads -= 1
            self._reactor.callLater(AGAIN, self._add_thread)

    def _run(self) -> None:
        while (key := self._next()) is not None:
            job = self._jobs[key][0]
            if job.is_wanted:
                self._answer(job)
            with self._lock:
                self._running[key[0]] -= 1
                if not self._running[key[0]]:
                    del self._running[key[0]]
                self._jobs[key].popleft()
                if self._jobs[key]:
                    self._ready.append(key)
                else:
                    del self._jobs[key]

    def _next(self) -> Key | None:
        """The key of the next job to run. None: there is none, and the thread ends."""
        with self._lock:
            for key in self._ready:
                if self._running[key[0]] < FOR_EACH:
                    self._ready.remove(key)
                    self._running[key[0]] += 1
                    return key
            self._threads -= 1
            return None

    def _answer(self, job: _Job) -> None:
        result: Any
        try:
            if job.callback.is_removed:
                raise AskError(NO_HANDLER)
            result = job.callback.function(job.direct)
        except BaseException:  # noqa: BLE001  # it is logged, or told to the peer that asks
            result = Failure()
        self._reactor.callFromThread(_settle, job.done, result)


def _settle(done: Deferred[Any], result: Any) -> None:
    if not done.called:
        done.callback(result)
