"""Reports on one task to the client that has asked for it, by server-sent events."""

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
"""Seconds between signs of life to the client, which it also gets while there is nothing to report."""


@attrs.define(eq=False, repr=False)
class Reports:
    """The events about one task, such as a fetch."""

    clock: Any
    request: Request
    _pulse: IDelayedCall | None = None
    _is_over: bool = False

    def follow(self, task: Deferred[Any], last: Callable[[Any], Facts]) -> None:
        """Begin the answer, and end it with the task. If the client goes away, the task is cancelled.

        Args:
            last: makes the last event of the result. If the task fails, the last event has the `error`.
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
            log_of(self.request).failure("A task for a client has failed", failure)
            self._last({"error": "That has failed; the peer's log says why."})

    def _end(self, last: Callable[[], object]) -> None:
        """End the answer, by calling `last`, if it has not ended yet."""
        if self._is_over:
            return
        self._is_over = True
        if self._pulse is not None and self._pulse.active():
            self._pulse.cancel()
        last()
