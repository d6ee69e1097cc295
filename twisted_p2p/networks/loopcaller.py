"""Runs the callbacks of an asyncio program in its event loop."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_p2p.errors import AskError
from twisted_p2p.nodes.callbacks import Callback
from twisted_p2p.nodes.direct import Direct
from twisted_p2p.nodes.wireerrors import NO_HANDLER

AT_ONCE = 1_000
"""Maximum callbacks queued for the loop. Beyond that the peer's backlog fills, drops messages, and reports a gap."""
LOOK = 0.5
"""Seconds between checks for a closed event loop, of which asyncio gives no notification."""
PAUSE = 0.1
"""Seconds before callbacks resume after their task was cancelled. A loop that was shutting down is closed by then."""


@attrs.define(eq=False, repr=False)
class _Call:
    """A callback and the event to call it with."""

    callback: Callback
    item: object


@attrs.define(eq=False, repr=False)
class _Question:
    """A direct message or request that is being handled in the event loop.

    Attributes:
        done: fires with the response, in the reactor thread.
        task: runs the handler; None until it has been started.
        is_wanted: whether the sender is still waiting.
    """

    callback: Callback
    direct: Direct
    done: Deferred[Any]
    task: asyncio.Task[Any] | None = None
    is_wanted: bool = True


class LoopCaller:
    """Runs callbacks in the event loop from which the program uses the peer.

    Event callbacks run one at a time, in order. If the loop ends, they resume in the next loop from which the program
    uses the peer, starting with the callback that was interrupted.
    """

    log = Logger()

    def __init__(self, reactor: Any, is_over: Callable[[], bool]) -> None:
        """Create a caller for one run of a peer.

        Args:
            is_over: returns whether the peer was stopped. Callbacks whose loop is closed then stop waiting for a new
                loop.
        """
        self._reactor, self._is_over = reactor, is_over
        self._lock = threading.RLock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_told = False
        """Whether the warning that the current loop is closed has been logged."""
        self._calls: deque[_Call] = deque()
        self._room = threading.Semaphore(AT_ONCE)
        self._calling: asyncio.Task[None] | None = None
        """The task that runs the queued callbacks in `_loop`."""
        self._begun: dict[asyncio.Task[None], _Call] = {}
        """Callbacks that have started but not finished, including those in loops that are not running."""
        self._cut: _Call | None = None
        """The last callback whose task was cancelled in this loop."""
        self._questions: deque[_Question] = deque()
        """Requests that have not reached the loop yet."""
        self._open: set[_Question] = set()
        """All requests that have no response yet. Only the reactor thread uses this set."""

    # --- the event loop

    def move(self) -> None:
        """Switch to the current event loop, if the previous loop is closed or not running.

        Raises:
            RuntimeError: no event loop is running in this thread.
        """
        here = asyncio.get_running_loop()
        if self._loop is here:
            return
        with self._lock:
            if self._loop is not None and self._loop.is_running():
                return
            self._loop, self._cut, self._is_told = here, None, False
            for task, call in [*self._begun.items()]:
                if task.get_loop().is_closed():
                    del self._begun[task]
                    self._calls.appendleft(call)
                    _drop(task)
            if self._calling is not None and self._calling.get_loop().is_closed():
                _drop(self._calling)
            # The program may have returned to a loop in which a callback is still suspended.
            self._calling = next((task for task in self._begun if task.get_loop() is here), None)
        self._go_on()
        self._answer_all()

    def _in_loop(self, function: Callable[[], object]) -> bool:
        """Schedule `function` in the event loop. Return False if the loop is closed."""
        loop = self._loop
        if loop is None:
            return True  # `adopt_current_loop` will run it
        try:
            loop.call_soon_threadsafe(function)
        except RuntimeError:
            if not (self._is_told or self._is_over()):
                self._is_told = True
                self.log.warn(
                    "The asyncio loop of this peer is closed, but the peer is still running. Its callbacks wait until"
                    " you call the peer in another loop. Call `await peer.stop()` before a loop ends, or use"
                    " `async with`."
                )
            return False
        return True

    # --- event callbacks

    def call(self, callback: Callback, item: object) -> None:
        """Queue a callback for an event. Called in the backlog thread.

        Blocks while the queue is full, which happens if the loop is far behind or closed.
        """
        while not (self._is_gone() or self._room.acquire(timeout=LOOK)):
            pass
        if self._is_gone():
            return
        self._calls.append(_Call(callback, item))
        if len(self._calls) == 1:
            self._in_loop(self._go_on)

    def _is_gone(self) -> bool:
        """Return whether there is no event loop for the callbacks, and never will be."""
        return self._is_over() and (self._loop is None or self._loop.is_closed())

    def after_all(self, function: Callable[[], object]) -> None:
        """Call `function` once all callbacks queued by `call` so far have finished."""
        self.call(Callback(lambda _: function()), None)

    @property
    def is_calling(self) -> bool:
        """Whether the caller is an event callback."""
        return self._calling is not None and self._calling is _current_task()

    async def finish(self, timeout: float) -> None:
        """Wait for all queued callbacks, unless the caller is itself a callback. Drop the rest after `timeout`."""
        if self.is_calling or not (self._calls or self._begun):
            return
        finished: Future[None] = Future()
        finished.set_running_or_notify_cancel()
        self._calls.append(_Call(Callback(lambda _: finished.set_result(None)), None))
        self._in_loop(self._go_on)
        try:
            await asyncio.wait_for(asyncio.wrap_future(finished), timeout)
        except asyncio.TimeoutError:  # distinct from the built-in TimeoutError up to Python 3.10
            left = len(self._calls) - 1
            self._calls.clear()
            self.log.critical(
                "{n} callbacks were not called, because an earlier callback did not return in time.", n=left
            )

    def _go_on(self) -> None:
        """Start the task that runs the queued callbacks, if the current loop is the callbacks' loop."""
        with self._lock:
            if self._calling is None and self._calls and self._loop is asyncio.get_running_loop():
                self._calling = self._loop.create_task(self._call_all())
                # A task that is cancelled before it starts never enters its coroutine, so `finally` is not enough.
                self._calling.add_done_callback(self._pause)

    async def _call_all(self) -> None:
        task = asyncio.current_task()
        assert task is not None  # this coroutine always runs in a task
        try:
            # While a callback is suspended here, the program may switch to another loop and back.
            while self._calls and self._calling is task:
                call = self._begun[task] = self._calls.popleft()
                cancellations = _cancellations(task)
                try:
                    await self._call(call, task)
                finally:
                    # A callback that will be retried has already left `_running`, and keeps its queue slot.
                    if self._begun.pop(task, None) is not None:
                        self._room.release()
                if _cancellations(task) != cancellations:
                    return  # the task was cancelled, but the callback suppressed the cancellation
                await asyncio.sleep(0)
        finally:
            self._pause(task)

    def _pause(self, task: asyncio.Task[None]) -> None:
        """Handle the end of the callback task. If callbacks remain, resume after a delay."""
        if self._calling is task:
            self._calling = None
            loop = task.get_loop()
            if self._calls and not loop.is_closed():
                loop.call_later(PAUSE, self._go_on)

    async def _call(self, call: _Call, task: asyncio.Task[None]) -> None:
        """Run one callback to completion."""
        cancellations = _cancellations(task)
        try:
            if not call.callback.is_removed:
                result: Any = call.callback.function(call.item)
                if inspect.isawaitable(result):
                    await result
        except asyncio.CancelledError:
            if call is not self._cut and (_cancellations(task) is None or _cancellations(task) != cancellations):
                # The task itself was cancelled, most likely because the loop is shutting down. Retry the callback
                # later.
                self._cut = call
                del self._begun[task]
                self._calls.appendleft(call)
                raise
            call.callback.log.failure("An application callback was cancelled")
        except (KeyboardInterrupt, SystemExit, GeneratorExit):
            raise  # as usual in asyncio, the first two stop the loop; GeneratorExit follows its end
        except BaseException:  # noqa: BLE001  # extensions and test libraries raise other BaseExceptions
            call.callback.log.failure("An application callback failed")

    # --- direct messages and requests

    def answer(self, callback: Callback, direct: Direct) -> Deferred[Any]:
        """Run the handler of a direct message or request in a new task. Called in the reactor thread.

        Cancelling the Deferred cancels the task.

        Raises:
            AskError: the event loop is closed.
        """
        question = _Question(callback, direct, Deferred(lambda _: self._withdraw(question)))
        self._questions.append(question)
        if not self._in_loop(self._answer_all):
            with contextlib.suppress(ValueError):  # the program has just taken the request to another loop
                self._questions.remove(question)
                raise AskError("The peer's application has stopped: its event loop is closed.")
        if not self._open:
            self._reactor.callLater(LOOK, self._look)
        self._open.add(question)
        return question.done

    def _answer_all(self) -> None:
        """Start a task for each queued request, if the current loop is the callbacks' loop."""
        loop = asyncio.get_running_loop()
        while self._loop is loop:
            try:
                question = self._questions.popleft()
            except IndexError:
                return
            question.task = loop.create_task(self._answer(question))
            question.task.add_done_callback(functools.partial(self._answered, question))

    async def _answer(self, question: _Question) -> Any:
        if not question.is_wanted:
            return None
        if question.callback.is_removed:
            raise AskError(NO_HANDLER)
        answer = question.callback.function(question.direct)
        return await answer if inspect.isawaitable(answer) else answer

    def _answered(self, question: _Question, task: asyncio.Task[Any]) -> None:
        result: Any
        try:
            result = task.result()
        except BaseException:  # noqa: BLE001  # logged later, or sent to the requesting peer
            result = Failure()
        self._reactor.callFromThread(self._settle, question, result)

    # --- direct messages and requests, in the reactor thread

    def _settle(self, question: _Question, result: Any) -> None:
        self._open.discard(question)
        if not question.done.called:
            question.done.callback(result)

    def _withdraw(self, question: _Question) -> None:
        """Cancel a request for which the sender is no longer waiting."""
        self._open.discard(question)
        question.is_wanted = False
        if question.task is not None:
            with contextlib.suppress(RuntimeError):  # the loop is closed, so the task will never run again
                question.task.get_loop().call_soon_threadsafe(question.task.cancel)

    def _look(self) -> None:
        """Fail the requests whose event loop has been closed, because their handlers will never return."""
        for question in [*self._open]:
            loop = self._loop if question.task is None else question.task.get_loop()
            if loop is not None and loop.is_closed():
                if question.task is not None:
                    _drop(question.task)
                question.is_wanted = False
                self._settle(question, Failure(RuntimeError("The asyncio loop was closed while the callback ran.")))
        if self._open:
            self._reactor.callLater(LOOK, self._look)


def _drop(task: asyncio.Task[Any]) -> None:
    """Discard an unfinished task of a closed loop, without asyncio's warning about a destroyed pending task.

    The warning would be wrong: the callback is retried, or the request has received an error response.
    """
    task._log_destroy_pending = False  # type: ignore[attr-defined]  # asyncio has no public equivalent
    coroutine = task.get_coro()
    if inspect.iscoroutine(coroutine) and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
        coroutine.close()


def _cancellations(task: asyncio.Task[None]) -> int | None:
    """Return how many times a task was cancelled, or None on Python 3.10, which does not count this."""
    count: Callable[[], int] | None = getattr(task, "cancelling", None)
    return None if count is None else count()


def _current_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:  # no event loop is running in this thread
        return None
