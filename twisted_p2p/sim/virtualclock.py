"""The interface of the simulation's virtual clock, and its delayed calls."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

import attrs
from twisted.internet.error import AlreadyCalled, AlreadyCancelled


@attrs.define(eq=False)
class SimDelayedCall:
    """A delayed call, like Twisted's `IDelayedCall`."""

    when: float
    function: Callable[[], object] | None

    def cancel(self) -> None:
        """Cancel the call."""
        if self.function is None:
            raise AlreadyCalled()
        if self.function is cancelled_marker:
            raise AlreadyCancelled()
        self.function = cancelled_marker

    def active(self) -> bool:
        """Return whether the call is still pending."""
        return self.function is not None and self.function is not cancelled_marker


def cancelled_marker() -> None:
    """Mark a cancelled call (a sentinel that is never called)."""


class VirtualClock(Protocol):
    """The time of a simulation, as `World` provides it."""

    now: float

    def seconds(self) -> float:
        """Return the current time."""

    def at(self, when: float, function: Callable[[], object]) -> SimDelayedCall:
        """Call `function` at time `when`."""

    def callLater(self, delay: float, function: Callable[..., object], *args: Any, **kwargs: Any) -> SimDelayedCall:
        """Call `function` after `delay` seconds."""
