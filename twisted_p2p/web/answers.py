"""HTTP resources that answer in JSON, and explain a mistake in one sentence."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from configparser import ConfigParser
from typing import Any, TypeVar

import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request

from twisted_p2p.errors import (
    AskError,
    LogError,
    MessageTooBig,
    NoAnswer,
    NotRunning,
    P2PError,
    PeerAway,
    PeerLost,
)
from twisted_p2p.net.boundedlog import RateLimitedLog
from twisted_p2p.nodes.events import escaped
from twisted_p2p.nodes.names import NobodyCalled

Answer = Callable[[Request], Any]
"""Makes the answer to a request: bytes, a value that is sent as JSON, or a coroutine that returns one of the two.

It may raise P2PError, ValueError and TypeError: their text is sent to the client."""


class TooLarge(P2PError, ValueError):
    __doc__ = "The request exceeds a limit."


class Overloaded(P2PError):
    __doc__ = "The peer has too much work queued."


_STATUS: tuple[tuple[type[Exception], int], ...] = (
    (NobodyCalled, 404),
    (MessageTooBig, 413),
    (TooLarge, 413),
    (Overloaded, 503),
    (NoAnswer, 504),
    (PeerAway, 503),
    (PeerLost, 502),
    (AskError, 502),
    (NotRunning, 503),
    (LogError, 503),
    (P2PError, 400),
    (ValueError, 400),
    (TypeError, 400),
)
_PASSING: dict[type[Exception], dict[str, bool]] = {
    NotRunning: {"ended": True},
    LogError: {"later": True},
    Overloaded: {"later": True},
}
"""What is added to the answer for errors that pass: the peer may be restarting or overloaded, or its disk may be full.
The client can send the request again later."""
_BOOLEANS = ConfigParser.BOOLEAN_STATES
_encode = msgspec.json.encode
T = TypeVar("T")


class WrongRequest(P2PError, ValueError):
    __doc__ = "The request can't be understood."


class Place(Resource):
    """A folder of addresses. For any address that is not in it, it answers 404 in JSON."""

    def getChild(self, path: bytes, request: Request) -> Resource:
        """Called for a name that is not in this folder."""
        return NOTHING

    def render(self, request: Request) -> bytes:
        """Answer a request for the folder itself."""
        return NOTHING.render(request)


class _Nothing(Resource):
    isLeaf = True

    def render(self, request: Request) -> bytes:
        """Answer 404."""
        path = request.path.decode("ascii", "replace")
        return _refuse(request, 404, f"There is nothing at {path}. docs/reference/http-api.md has all addresses.")


NOTHING = _Nothing()


class Answers(Resource):
    """One address of the API.

    Args:
        methods: the functions that answer, by the method of HTTP.
        has_names: whether all of them take names behind the address. Otherwise only DELETE does, as in
            `DELETE /api/bans/192.0.2.7`.

    Attributes:
        check: validates each request before it is answered. Raises WrongRequest.
    """

    isLeaf = True

    def __init__(self, methods: Mapping[str, Answer], has_names: bool = False) -> None:
        super().__init__()
        self._has_names = has_names
        self.check: Callable[[Request], None] = lambda request: None
        self._methods = {name.encode(): answer for name, answer in methods.items()}

    def render(self, request: Request) -> Any:
        """Answer at once, or when the coroutine is done. If the client goes away, the coroutine is cancelled."""
        if not (self._has_names or request.method == b"DELETE") and any(request.postpath or ()):
            return NOTHING.render(request)
        answer = self._methods.get(request.method)
        if answer is None:
            request.setHeader(b"Allow", b", ".join(self._methods))
            return _refuse(request, 405, f"This address knows {', '.join(map(bytes.decode, self._methods))} only.")
        try:
            self.check(request)
            result = answer(request)
        except Exception:  # noqa: BLE001  # told to whoever asks, and logged where it is ours
            return _explain(request, Failure())
        if result is NOT_DONE_YET:
            return result
        if isinstance(result, bytes):
            return result
        if not isinstance(result, Coroutine):
            return write_json(request, result)
        waiting: Deferred[Any] = Deferred.fromCoroutine(result)
        request.notifyFinish().addErrback(lambda _: waiting.cancel())
        waiting.addCallback(lambda value: value if isinstance(value, bytes) else write_json(request, value))
        waiting.addErrback(lambda failure: _explain(request, failure))
        waiting.addCallback(lambda body: _finish(request, body))
        waiting.addErrback(lambda failure: log_of(request).failure("An answer was not sent", failure))
        return NOT_DONE_YET


def log_of(request: Request) -> RateLimitedLog:
    """Return the log for lines that a request causes. All clients of a server share its rate limit."""
    site: Any = request.site
    log: RateLimitedLog = site.limited_log
    return log


def _finish(request: Request, body: bytes | None) -> None:
    if body is not None:
        request.write(body)
        request.finish()


def write_json(request: Request, value: object) -> bytes:
    """Set the headers of an answer in JSON, and return its body."""
    request.setHeader(b"Content-Type", b"application/json")
    request.setHeader(b"Cache-Control", b"no-store")
    request.setHeader(b"X-Content-Type-Options", b"nosniff")
    body = escaped(_encode(value)) + b"\n"
    request.setHeader(b"Content-Length", b"%d" % len(body))
    return body


_EVENTS = b"text/event-stream"


def begin_events(request: Request) -> None:
    """Set the headers of an answer that is a stream of server-sent events.

    nginx, and what is built on it, collects some kilobytes of an answer before it passes them on, unless
    X-Accel-Buffering says no.
    """
    request.setHeader(b"Content-Type", _EVENTS)
    request.setHeader(b"Cache-Control", b"no-store")
    request.setHeader(b"X-Content-Type-Options", b"nosniff")
    request.setHeader(b"X-Accel-Buffering", b"no")


def is_stream(request: Request) -> bool:
    """Whether the answer is a stream of server-sent events, which has no end of its own."""
    return request.responseHeaders.getRawHeaders(b"Content-Type") == [_EVENTS]


def _refuse(request: Request, status: int, text: str, **more: bool) -> bytes:
    request.setResponseCode(status)
    return write_json(request, {"error": text, **more})


def _explain(request: Request, failure: Failure) -> bytes | None:
    """The answer to a request that has failed; None if the client is gone."""
    if failure.check(CancelledError):
        return None
    for kind, status in _STATUS:
        if failure.check(kind):
            return _refuse(request, status, str(failure.value), **_PASSING.get(kind, {}))
    log_of(request).failure("A request could not be answered", failure)
    return _refuse(request, 500, "This is a fault of the peer; its log says more.")


def read_body(request: Request, kind: type[T]) -> T:
    """The body of a request, which has to be JSON of this type. Raises WrongRequest.

    A page of another site can make a browser send forms and text, but not JSON.
    """
    said = request.getHeader("content-type") or ""
    if said.partition(";")[0].strip().lower() != "application/json":
        raise WrongRequest("Send JSON, and say so: Content-Type: application/json.")
    assert request.content is not None
    try:
        return msgspec.json.decode(request.content.read(), type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise WrongRequest(f"The request is not as it has to be: {error}.") from None


def argument(request: Request, name: str) -> str | None:
    """The value of a parameter behind the `?` of an address; None if it is absent. Raises WrongRequest."""
    values = request.args.get(name.encode())
    if not values:
        return None
    if len({*values}) > 1:
        raise WrongRequest(f"The query parameter {name} is repeated with different values: give it once.")
    try:
        return str(values[0], "utf-8")
    except UnicodeDecodeError:
        raise WrongRequest(f"{name} is not written in UTF-8.") from None


def flag(request: Request, name: str) -> bool:
    """Read a boolean query parameter, such as `own=1` or `own=true`; False if it is absent. Raises WrongRequest."""
    value = argument(request, name)
    if value is None:
        return False
    if value.lower() not in _BOOLEANS:
        raise WrongRequest(f"The query parameter {name} is a boolean, but got {value[:20]!r}: use 1, true, 0 or false.")
    return _BOOLEANS[value.lower()]
