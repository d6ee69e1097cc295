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
from twisted_p2p.web.endpoints import log_of, start_event_stream
from twisted_p2p.web.monitor.overview import JsonObject

KEEPALIVE_INTERVAL = 15.0
"""Seconds between keepalives."""


@attrs.define(eq=False, repr=False)
class TaskEventStream:
    """The event stream for one task, such as a download."""

    clock: Any
    request: Request
    _keepalive_call: IDelayedCall | None = None
    _is_finished: bool = False

    def follow(self, task: Deferred[Any], last: Callable[[Any], JsonObject]) -> None:
        """Start the response, and finish it when the task does. If the client disconnects, the task is cancelled.

        Args:
            last: Converts the task's result into the final event. If the task fails, the final event has `error`.
        """
        start_event_stream(self.request)
        self._send_keepalive()
        self.request.notifyFinish().addErrback(lambda _: self._end(task.cancel))
        task.addCallbacks(lambda result: self._send_final(last(result)), self._on_failure)

    def _send_keepalive(self) -> None:
        self.request.write(b":\n\n")
        self._keepalive_call = self.clock.callLater(KEEPALIVE_INTERVAL, self._send_keepalive)

    def send(self, event: JsonObject) -> None:
        """Send an event."""
        if not self._is_finished:
            self.request.write(b"data: " + encode_lines([event]) + b"\n")

    def _send_final(self, event: JsonObject) -> None:
        self.send(event)
        self._end(self.request.finish)

    def _on_failure(self, failure: Failure) -> None:
        if failure.check(P2PError):
            self._send_final({"error": str(failure.value)})
        elif not failure.check(CancelledError):
            log_of(self.request).failure("Unhandled error in a task for an HTTP client", failure)
            self._send_final({"error": "Internal error. See the peer's log for details."})

    def _end(self, last: Callable[[], object]) -> None:
        """Stop the keepalives and call `last`, unless the response has already ended."""
        if self._is_finished:
            return
        self._is_finished = True
        if self._keepalive_call is not None and self._keepalive_call.active():
            self._keepalive_call.cancel()
        last()
