"""The simulator's clocks: the interface of virtual time, and each peer's monotonic clock, which may drift."""

from collections.abc import Callable
from typing import Any, Protocol

import attrs
from twisted.internet.error import AlreadyCalled, AlreadyCancelled

_ROUNDING = 1e-6
"""The maximum rounding error of a drifting clock, in seconds.

A float that holds a Unix timestamp is no more precise than this.
"""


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


class SteadyClock:
    """A monotonic clock that matches the world's time until it is made to drift."""

    def __init__(self, world: VirtualClock) -> None:
        self._world = world
        self._gained, self._drift, self._drifts_since = 0.0, 0.0, world.now

    def drift(self, rate: float) -> None:
        """Gain `rate` seconds per second from now on."""
        self._gained = self.seconds() - self._world.now
        self._drift, self._drifts_since = rate, self._world.now

    def seconds(self) -> float:
        """Return the clock's current reading."""
        return self._world.now + self._gained + self._drift * (self._world.now - self._drifts_since)

    def when(self, reads: float) -> float:
        """Return the world's time at which the clock shows `reads`.

        The result may be slightly late, to allow for floating-point rounding.
        """
        if not (self._drift or self._gained):
            return reads
        ahead = reads - self._gained - self._drifts_since
        return self._drifts_since + (ahead / (1 + self._drift) + _ROUNDING if self._drift else ahead)
