"""A list of Deferreds that wait for the same event."""

from __future__ import annotations

from twisted.internet.defer import Deferred, fail

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.errors import NotRunning


@attrs.define(eq=False, repr=False)
class Waiters:
    """The calls that wait for one event. Each can be cancelled at any time, even while the list is being woken."""

    waiting: list[Deferred[None]] = attrs.field(factory=list, init=False)
    _is_closed: bool = attrs.field(default=False, init=False)

    def wait(self) -> Deferred[None]:
        """Return a Deferred that fires when the event happens, or fails with NotRunning after `close`."""
        if self._is_closed:
            return fail(NotRunning())
        waiter: Deferred[None] = Deferred(self.waiting.remove)
        self.waiting.append(waiter)
        return waiter

    def wake(self) -> None:
        """Fire all waiting Deferreds. A wait that starts during this call waits for the next `wake`."""
        waiting, self.waiting = self.waiting, []
        while waiting:
            waiting.pop(0).callback(None)

    def close(self) -> None:
        """Fail all current and future waits with NotRunning, because the node has stopped."""
        self._is_closed = True
        while self.waiting:
            self.waiting.pop(0).errback(NotRunning())
