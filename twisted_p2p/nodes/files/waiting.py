"""Lets coroutines wait, by the clock of the reactor."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, TypeVar

from twisted.internet.defer import Deferred

T = TypeVar("T")


def pause(clock: Any, seconds: float) -> Deferred[None]:
    """Fires after so long; cancelled, it never does."""
    waiter: Deferred[None] = Deferred(lambda _: call.cancel())
    call = clock.callLater(seconds, waiter.callback, None)
    return waiter


class Bell:
    """Lets one coroutine wait until something has happened, but not for longer than it wants to."""

    def __init__(self, clock: Any) -> None:
        self._clock = clock
        self._waiter: Deferred[None] | None = None

    async def wait(self, seconds: float) -> None:
        """Wait until the bell rings, or for so long."""
        waiter = self._waiter = Deferred()
        late = self._clock.callLater(seconds, self.ring)
        try:
            await waiter
        finally:
            if late.active():
                late.cancel()

    def ring(self) -> None:
        """It has happened."""
        waiter, self._waiter = self._waiter, None
        if waiter is not None and not waiter.called:
            waiter.callback(None)


async def in_steps(clock: Any, steps: Generator[None, None, T]) -> T:
    """Do what takes long, and let all else have its turn after each step. What the steps return."""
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
