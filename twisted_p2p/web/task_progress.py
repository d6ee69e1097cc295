"""Streams the progress of one task to an HTTP client as server-sent events."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from twisted_p2p.errors import P2PError
from twisted_p2p.web.api_base import describe_internal_error, log_of
from twisted_p2p.web.event_writer import EventWriter
from twisted_p2p.web.monitor.overview import JsonObject


class TaskEventStream(EventWriter):
    """The event stream for one task, such as a download."""

    def follow(self, task: Deferred[Any], last: Callable[[Any], JsonObject]) -> None:
        """Start the response, and finish it when the task does. If the client disconnects, the task is cancelled.

        Args:
            last: Converts the task's result into the final event. If the task fails, the final event has `error`.
        """
        self.open(on_disconnect=task.cancel)
        self.send_comment()
        self.start_keepalives()
        task.addCallbacks(lambda result: self._send_final(last(result)), self._on_failure)

    def _send_final(self, event: JsonObject) -> None:
        self.send(event)
        self.finish()

    def _on_failure(self, failure: Failure) -> None:
        if failure.check(P2PError):
            self.send_error(failure.value)
        elif not failure.check(CancelledError):
            log_of(self._request).failure("Unhandled error in a task for an HTTP client", failure)
            self._send_final({"error": describe_internal_error()})
