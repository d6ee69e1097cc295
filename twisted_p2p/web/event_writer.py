"""Writes streamed HTTP responses: backpressure for any response, and server-sent events with keepalives."""

from collections.abc import Callable, Iterable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IPushProducer, IReactorTime
from twisted.web.server import Request
from zope.interface import implementer

from twisted_p2p.errors import NotRunning
from twisted_p2p.nodes.event_json import encode_lines
from twisted_p2p.web.api_base import describe_error, start_event_stream

KEEPALIVE_INTERVAL = 15.0
"""Seconds between keepalives. The peer can detect a vanished client only by writing to it."""


@implementer(IPushProducer)
class ResponseFlowControl:
    """Tracks a client's backpressure, once it is registered as the producer of a request.

    Attributes:
        on_resumed: called whenever the client accepts data again, before the functions of `when_ready`.
    """

    def __init__(self) -> None:
        self.is_paused = False
        self.on_resumed: Callable[[], object] = bool
        self._waiting: list[Callable[[], object]] = []

    def when_ready(self, function: Callable[[], object]) -> None:
        """Call `function` once the client can accept more data."""
        if self.is_paused:
            self._waiting.append(function)
        else:
            function()

    def ready(self) -> Deferred[None]:
        """Return a Deferred that fires once the client can accept more data."""
        ready: Deferred[None] = Deferred()
        self.when_ready(lambda: None if ready.called else ready.callback(None))
        return ready

    def pauseProducing(self) -> None:
        """Stop writing, because the transport's buffer is full."""
        self.is_paused = True

    def resumeProducing(self) -> None:
        """Resume writing, and run the waiting functions."""
        self.is_paused = False
        self.on_resumed()
        waiting, self._waiting = self._waiting, []
        for function in waiting:
            self.when_ready(function)

    def stopProducing(self) -> None:
        """Do nothing, because `Request.notifyFinish` reports the lost connection."""


class EventWriter(ResponseFlowControl):
    """Sends server-sent events to one client.

    The caller decides what to hold back while `is_paused`; the writer itself only skips keepalives.

    Attributes:
        is_closed: whether the stream has ended or the client has disconnected. Further writes are discarded.
    """

    def __init__(self, clock: IReactorTime, request: Request) -> None:
        super().__init__()
        self._clock, self._request = clock, request
        self._keepalive_call: IDelayedCall | None = None
        self.is_closed = False

    def send_error(self, error: BaseException | None, **fields: str) -> None:
        """Send an error as the last event, after the given fields, and finish the response."""
        ended = {"ended": True} if isinstance(error, NotRunning) else {}
        self.send({**fields, "error": describe_error(self._request, error), **ended})
        self.finish()

    def open(self, on_disconnect: Callable[[], object] = bool) -> None:
        """Set the response headers. `on_disconnect` is called if the client disconnects before `close`."""

        def on_request_ended(_: object) -> None:
            if not self.is_closed:
                self.close()
                on_disconnect()

        start_event_stream(self._request)
        self._request.registerProducer(self, True)
        self._request.notifyFinish().addBoth(on_request_ended)

    def start_keepalives(self, send: Callable[[], object] | None = None) -> None:
        """Call `send` every `KEEPALIVE_INTERVAL` seconds until the stream is closed. The default sends a comment."""

        def on_timer() -> None:
            if not self.is_paused:
                (send or self.send_comment)()
            self.start_keepalives(send)

        if not self.is_closed:
            self._keepalive_call = self._clock.callLater(KEEPALIVE_INTERVAL, on_timer)

    def send(self, event: dict[str, Any]) -> None:
        """Send one event without an id."""
        self.send_all([event])

    def send_all(self, events: Iterable[dict[str, Any]], event_id: str = "") -> None:
        """Send events as JSON in one write, each with the id if there is one."""
        head = f"id: {event_id}\n".encode() if event_id else b""
        self._write(b"".join(b"%bdata: %b\n\n" % (head, line) for line in encode_lines([*events]).splitlines()))

    def send_id(self, event_id: str) -> None:
        """Set the Last-Event-ID with which a browser reconnects. Without data, this is not an event."""
        self._write(f"id: {event_id}\n\n".encode())

    def send_comment(self) -> None:
        """Send an empty comment, which clients ignore."""
        self._write(b":\n\n")

    def _write(self, data: bytes) -> None:
        if not self.is_closed:
            self._request.write(data)

    def close(self) -> None:
        """Stop writing, and leave it to the caller to finish the response."""
        if self.is_closed:
            return
        self.is_closed = True
        if self._keepalive_call is not None and self._keepalive_call.active():
            self._keepalive_call.cancel()
        if getattr(self._request, "channel", None) is not None:  # Twisted clears it when the request ends
            self._request.unregisterProducer()

    def finish(self) -> None:
        """Close the stream and finish the response, unless the stream is already closed."""
        if not self.is_closed:
            self.close()
            self._request.finish()
