"""A list of Deferreds that wait for the same event."""

from __future__ import annotations

import attrs
from twisted.internet.defer import Deferred, fail

from twisted_p2p.errors import NotRunning


@attrs.define(eq=False, repr=False)
class Waiters:
    """The calls that wait for one event. Each can be cancelled at any time, even while the list is being woken."""

    _waiting: list[Deferred[None]] = attrs.field(factory=list, init=False)
    _is_closed: bool = attrs.field(default=False, init=False)

    def wait(self) -> Deferred[None]:
        """Return a Deferred that fires when the event happens, or fails with NotRunning after `close`."""
        if self._is_closed:
            return fail(NotRunning())
        waiter: Deferred[None] = Deferred(self._waiting.remove)
        self._waiting.append(waiter)
        return waiter

    def wake(self) -> None:
        """Fire all waiting Deferreds. A wait that starts during this call waits for the next `wake`."""
        waiting, self._waiting = self._waiting, []
        while waiting:
            waiting.pop(0).callback(None)

    def close(self) -> None:
        """Fail all current and future waits with NotRunning, because the node has stopped."""
        self._is_closed = True
        while self._waiting:
            self._waiting.pop(0).errback(NotRunning())
