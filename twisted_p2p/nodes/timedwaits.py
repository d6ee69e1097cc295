"""Sleeping and waiting for coroutines, based on the reactor's clock."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, TypeVar

from twisted.internet.defer import Deferred

T = TypeVar("T")


def pause(clock: Any, seconds: float) -> Deferred[None]:
    """Return a cancellable Deferred that fires after `seconds`."""
    waiter: Deferred[None] = Deferred(lambda _: call.cancel())
    call = clock.callLater(seconds, waiter.callback, None)
    return waiter


class WakeupEvent:
    """An event on which one coroutine can wait with a timeout."""

    def __init__(self, clock: Any) -> None:
        self._clock = clock
        self._waiter: Deferred[None] | None = None

    async def wait(self, seconds: float) -> None:
        """Wait until `notify` is called, or for at most `seconds`."""
        waiter = self._waiter = Deferred()
        timer = self._clock.callLater(seconds, self.notify)
        try:
            await waiter
        finally:
            if timer.active():
                timer.cancel()

    def notify(self) -> None:
        """Wake the waiting coroutine, if there is one."""
        waiter, self._waiter = self._waiter, None
        if waiter is not None and not waiter.called:
            waiter.callback(None)


async def run_in_steps(clock: Any, steps: Generator[None, None, T]) -> T:
    """Run a generator, yielding to the reactor after each step, and return its result."""
    try:
        while True:
            try:
                next(steps)
            except StopIteration as end:
                result: T = end.value
                return result
            await pause(clock, 0)
    finally:
        steps.close()
