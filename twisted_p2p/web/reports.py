"""Streams the progress of one task to an HTTP client as server-sent events."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure
from twisted.web.server import Request

from twisted_p2p.errors import P2PError
from twisted_p2p.nodes.events import encode_lines
from twisted_p2p.web.answers import begin_events, log_of
from twisted_p2p.web.monitor.overview import Facts

PULSE = 15.0
"""Seconds between keepalives."""


@attrs.define(eq=False, repr=False)
class Reports:
    """The event stream for one task, such as a download."""

    clock: Any
    request: Request
    _pulse: IDelayedCall | None = None
    _is_over: bool = False

    def follow(self, task: Deferred[Any], last: Callable[[Any], Facts]) -> None:
        """Start the response, and finish it when the task does. If the client disconnects, the task is cancelled.

        Args:
            last: Converts the task's result into the final event. If the task fails, the final event has `error`.
        """
        begin_events(self.request)
        self._beat()
        self.request.notifyFinish().addErrback(lambda _: self._end(task.cancel))
        task.addCallbacks(lambda result: self._last(last(result)), self._failed)

    def _beat(self) -> None:
        self.request.write(b":\n\n")
        self._pulse = self.clock.callLater(PULSE, self._beat)

    def tell(self, event: Facts) -> None:
        """Send an event."""
        if not self._is_over:
            self.request.write(b"data: " + encode_lines([event]) + b"\n")

    def _last(self, event: Facts) -> None:
        self.tell(event)
        self._end(self.request.finish)

    def _failed(self, failure: Failure) -> None:
        if failure.check(P2PError):
            self._last({"error": str(failure.value)})
        elif not failure.check(CancelledError):
            log_of(self.request).failure("Unhandled error in a task for an HTTP client", failure)
            self._last({"error": "Internal error. See the peer's log for details."})

    def _end(self, last: Callable[[], object]) -> None:
        """Stop the keepalives and call `last`, unless the response has already ended."""
        if self._is_over:
            return
        self._is_over = True
        if self._pulse is not None and self._pulse.active():
            self._pulse.cancel()
        last()
