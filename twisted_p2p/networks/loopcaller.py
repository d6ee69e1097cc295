"""Calls the callbacks of an asyncio program, in its loop."""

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
"""Callbacks that wait for the loop. After that the queue of the peer fills, which drops messages, and reports a gap."""
LOOK = 0.5
"""Seconds between looks whether a loop is closed: it tells nobody."""
PAUSE = 0.1
"""Seconds after which callbacks go on if their task was cancelled. If the loop was ending, it is closed by then."""


@attrs.define(eq=False, repr=False)
class _Call:
    """A callback, and what it is to be called with."""

    callback: Callback
    item: object


@attrs.define(eq=False, repr=False)
class _Question:
    """Something that another peer has said to this one only.

    Attributes:
        done: gets the answer, in the reactor's thread.
        task: runs the callback; None: it has not begun.
        is_wanted: whether the other peer still waits.
    """

    callback: Callback
    direct: Direct
    done: Deferred[Any]
    task: asyncio.Task[Any] | None = None
    is_wanted: bool = True


class LoopCaller:
    """Calls callbacks in the loop from which the program uses the peer.

    Callbacks for what happens are called one at a time, in order. If the loop ends, they go on in the next loop from
    which the program calls the peer, beginning with the callback that was cut off.
    """

    log = Logger()

    def __init__(self, reactor: Any, is_over: Callable[[], bool]) -> None:
        """Make a caller for one life of a peer.

        Args:
            is_over: whether the peer was stopped. Callbacks whose loop is closed then wait for no other loop.
        """
        self._reactor, self._is_over = reactor, is_over
        self._lock = threading.RLock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_told = False
        """Whether the log says that this loop is closed."""
        self._calls: deque[_Call] = deque()
        self._room = threading.Semaphore(AT_ONCE)
        self._calling: asyncio.Task[None] | None = None
        """Runs the calls, in `_loop`."""
        self._begun: dict[asyncio.Task[None], _Call] = {}
        """Calls that have not ended, also in loops that stand still."""
        self._cut: _Call | None = None
        """The last call whose task was cancelled in this loop."""
        self._questions: deque[_Question] = deque()
        """Questions that have not reached the loop."""
        self._open: set[_Question] = set()
        """All questions without an answer. Only the reactor's thread uses this set."""

    # --- the loop

    def move(self) -> None:
        """Go on in the loop that runs here, if the loop before is closed, or does not run.

        Raises:
            RuntimeError: no loop runs here.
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
            # The program may have come back to a loop in the middle of a callback.
            self._calling = next((task for task in self._begun if task.get_loop() is here), None)
        self._go_on()
        self._answer_all()

    def _in_loop(self, function: Callable[[], object]) -> bool:
        """Have a function called in the loop. Returns whether there is one that is not closed."""
        loop = self._loop
        if loop is None:
            return True  # `move` will do it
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

    # --- what happens

    def call(self, callback: Callback, item: object) -> None:
        """Have a callback called with something that has happened. Called in the thread of the peer's queue.

        This waits while the loop is far behind, or closed.
        """
        while not (self._is_gone() or self._room.acquire(timeout=LOOK)):
            pass
        if self._is_gone():
            return
        self._calls.append(_Call(callback, item))
        if len(self._calls) == 1:
            self._in_loop(self._go_on)

    def _is_gone(self) -> bool:
        """Whether there is no loop for the callbacks, and there never will be."""
        return self._is_over() and (self._loop is None or self._loop.is_closed())

    def after_all(self, function: Callable[[], object]) -> None:
        """Call a function once everything that `call` was given before has been handled."""
        self.call(Callback(lambda _: function()), None)

    @property
    def is_calling(self) -> bool:
        """Whether a callback for what happens asks."""
        return self._calling is not None and self._calling is _current_task()

    async def finish(self, timeout: float) -> None:
        """Wait until all callbacks have returned, unless one of them asks. After the time-out, drop the rest."""
        if self.is_calling or not (self._calls or self._begun):
            return
        finished: Future[None] = Future()
        finished.set_running_or_notify_cancel()
        self._calls.append(_Call(Callback(lambda _: finished.set_result(None)), None))
        self._in_loop(self._go_on)
        try:
            await asyncio.wait_for(asyncio.wrap_future(finished), timeout)
        except asyncio.TimeoutError:  # up to Python 3.10 it is no TimeoutError
            left = len(self._calls) - 1
            self._calls.clear()
            self.log.critical("{n} callbacks were not called, because one before them did not return.", n=left)

    def _go_on(self) -> None:
        """Call the callbacks, in the loop that runs here."""
        with self._lock:
            if self._calling is None and self._calls and self._loop is asyncio.get_running_loop():
                self._calling = self._loop.create_task(self._call_all())
                # A task that is cancelled before it begins runs nothing of its coroutine.
                self._calling.add_done_callback(self._pause)

    async def _call_all(self) -> None:
        task = asyncio.current_task()
        assert task is not None  # this is a coroutine of a task
        try:
            # The program may go on in another loop, and come back, while a callback waits in this one.
            while self._calls and self._calling is task:
                call = self._begun[task] = self._calls.popleft()
                cancellations = _cancellations(task)
                try:
                    await self._call(call, task)
                finally:
                    # A call that is to be made again has been taken out of `_begun`, and keeps its room.
                    if self._begun.pop(task, None) is not None:
                        self._room.release()
                if _cancellations(task) != cancellations:
                    return  # the callback has returned all the same
                await asyncio.sleep(0)
        finally:
            self._pause(task)

    def _pause(self, task: asyncio.Task[None]) -> None:
        """The task that made the calls is over. If calls are left, go on after a pause."""
        if self._calling is task:
            self._calling = None
            loop = task.get_loop()
            if self._calls and not loop.is_closed():
                loop.call_later(PAUSE, self._go_on)

    async def _call(self, call: _Call, task: asyncio.Task[None]) -> None:
        """Call one callback, and wait until it has returned."""
        cancellations = _cancellations(task)
        try:
            if not call.callback.is_removed:
                result: Any = call.callback.function(call.item)
                if inspect.isawaitable(result):
                    await result
        except asyncio.CancelledError:
            if call is not self._cut and (_cancellations(task) is None or _cancellations(task) != cancellations):
                # Somebody has cancelled all tasks, most probably since the loop ends.
                self._cut = call
                del self._begun[task]
                self._calls.appendleft(call)
                raise
            call.callback.log.failure("A callback of the application was cancelled")
        except (KeyboardInterrupt, SystemExit, GeneratorExit):
            raise  # the first two end the loop, as in every callback of asyncio; the last one comes after its end
        except BaseException:  # noqa: BLE001  # extensions and test libraries raise exceptions that are no Exception
            call.callback.log.failure("A callback of the application failed")

    # --- what single peers ask

    def answer(self, callback: Callback, direct: Direct) -> Deferred[Any]:
        """Have a callback answer another peer, in a task of its own. Called in the reactor's thread.

        If the Deferred is cancelled, so is the task.

        Raises:
            AskError: the loop is closed.
        """
        question = _Question(callback, direct, Deferred(lambda _: self._withdraw(question)))
        self._questions.append(question)
        if not self._in_loop(self._answer_all):
            with contextlib.suppress(ValueError):  # the program calls the peer in another loop just now
                self._questions.remove(question)
                raise AskError("Its program has ended.")
        if not self._open:
            self._reactor.callLater(LOOK, self._look)
        self._open.add(question)
        return question.done

    def _answer_all(self) -> None:
        """Begin to answer, in the loop that runs here."""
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
        except BaseException:  # noqa: BLE001  # it is logged, or told to the peer that asks
            result = Failure()
        self._reactor.callFromThread(self._settle, question, result)

    # --- the same, in the reactor's thread

    def _settle(self, question: _Question, result: Any) -> None:
        self._open.discard(question)
        if not question.done.called:
            question.done.callback(result)

    def _withdraw(self, question: _Question) -> None:
        """The other peer does not wait any more."""
        self._open.discard(question)
        question.is_wanted = False
        if question.task is not None:
            with contextlib.suppress(RuntimeError):  # the loop is closed, and the task with it
                question.task.get_loop().call_soon_threadsafe(question.task.cancel)

    def _look(self) -> None:
        """Give up questions whose loop was closed while their callbacks ran: these will never return."""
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
    """Forget a task whose loop was closed before the task had ended, or begun.

    Its callback is called again, or its question was answered by an error. Without this function asyncio would complain
    that the task is lost.
    """
    task._log_destroy_pending = False  # type: ignore[attr-defined]  # asyncio has no public name for it
    coroutine = task.get_coro()
    if inspect.iscoroutine(coroutine) and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
        coroutine.close()


def _cancellations(task: asyncio.Task[None]) -> int | None:
    """How often a task was cancelled. None: Python 3.10 does not tell."""
    count: Callable[[], int] | None = getattr(task, "cancelling", None)
    return None if count is None else count()


def _current_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:  # no loop runs here
        return None
