"""The timeouts of many calls, with one reactor timer for all calls whose timeouts are equally long."""

from collections import OrderedDict
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime


@attrs.define(eq=False, repr=False)
class SharedTimeouts:
    """Cancels Deferreds at their deadlines. `Deferred.addTimeout` would take a tenth of a service call's CPU time."""

    _clock: IReactorTime
    _deadlines: dict[float, OrderedDict[Deferred[Any], float]] = attrs.field(factory=dict)
    """By the length of their timeout, the open calls in the order in which they began, and thus expire."""
    _timers: dict[float, IDelayedCall] = attrs.field(factory=dict)

    def add(self, call: Deferred[Any], seconds: float) -> None:
        """Cancel a Deferred after `seconds`, unless it is discarded by then."""
        deadline = self._clock.seconds() + seconds
        if seconds not in self._deadlines:
            self._deadlines[seconds] = OrderedDict()
            self._timers[seconds] = self._clock.callLater(seconds, self._expire, seconds, deadline)
        self._deadlines[seconds][call] = deadline

    def discard(self, call: Deferred[Any], seconds: float) -> bool:
        """End the timeout of a Deferred. Return False if it has expired."""
        deadlines = self._deadlines.get(seconds)
        if deadlines is None or deadlines.pop(call, None) is None:
            return False
        if not deadlines:
            del self._deadlines[seconds]
            self._timers.pop(seconds).cancel()
        return True

    def _expire(self, seconds: float, due: float) -> None:
        # Rounding can make the timer fire just before `due`.
        deadlines, now, expired = self._deadlines[seconds], self._clock.seconds(), list[Deferred[Any]]()
        while deadlines and (deadline := next(iter(deadlines.values()))) <= max(now, due):
            expired.append(deadlines.popitem(last=False)[0])
        if deadlines:
            self._timers[seconds] = self._clock.callLater(deadline - now, self._expire, seconds, deadline)
        else:
            del self._deadlines[seconds], self._timers[seconds]
        for call in expired:  # last, because their errbacks may add, discard and end calls
            if not call.called:
                call.cancel()
