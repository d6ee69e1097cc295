"""Base resources for the JSON API, with error mapping and request parsing."""

import re
from collections.abc import Callable, Coroutine, Mapping
from configparser import ConfigParser
from typing import Annotated, Any
from urllib.parse import unquote

import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request

from twisted_p2p.core.wire import TOPIC_MAX
from twisted_p2p.errors import (
    AskError,
    CannotPost,
    JoinError,
    LogError,
    MembershipError,
    MessageTooBig,
    NoAnswer,
    NoHandler,
    NotAMember,
    NotRunning,
    NotStarted,
    P2PError,
    PeerAway,
    PeerLost,
    UnknownMember,
)
from twisted_p2p.net.logs.log_limits import RateLimitedLog
from twisted_p2p.nodes.event_json import escaped
from twisted_p2p.nodes.peer_names import PeerLookupError
from twisted_p2p.system.installation import with_replacement

JSON, OCTET_STREAM, EVENT_STREAM = "application/json", "application/octet-stream", "text/event-stream"

TopicField = Annotated[str, msgspec.Meta(extra_json_schema={"maxLength": TOPIC_MAX})]
"""A topic in a request. The node validates it, and the limit here is only for the OpenAPI description."""

RequestHandler = Callable[[Request], Any]
"""A request handler. Returns bytes, a value to send as JSON, or a coroutine that returns either.

It may raise P2PError, ValueError or TypeError, whose message is sent to the client.
"""


class RequestLimitExceeded(P2PError, ValueError):
    __doc__ = "The request exceeds a limit."


class Overloaded(P2PError):
    __doc__ = "The peer has too much work queued."


class TopicTaken(P2PError):
    __doc__ = "The peer's program handles the topic itself."


class UnknownGroup(P2PError):
    __doc__ = "The peer is not in this group."


_STATUS_BY_ERROR: tuple[tuple[type[Exception], int], ...] = (
    (UnknownGroup, 404),
    (JoinError, 409),
    (PeerLookupError, 404),
    (UnknownMember, 404),
    (MembershipError, 409),
    (NotAMember, 409),
    (TopicTaken, 409),
    (CannotPost, 422),
    (MessageTooBig, 413),
    (RequestLimitExceeded, 413),
    (Overloaded, 503),
    (NotStarted, 504),
    (NoAnswer, 504),
    (PeerAway, 503),
    (PeerLost, 502),
    (NoHandler, 502),
    (AskError, 502),
    (NotRunning, 503),
    (LogError, 503),
    (P2PError, 400),
    (ValueError, 400),
    (TypeError, 400),
)
_ERROR_FIELDS: dict[type[Exception], dict[str, bool]] = {
    NotRunning: {"ended": True},
    LogError: {"later": True},
    Overloaded: {"later": True},
    NoHandler: {"no_handler": True},
    NotStarted: {"later": True},
    UnknownGroup: {"no_group": True},
}
"""Extra response fields for transient errors (restart, overload, full disk), after which the client may retry."""
_GROUP_PATH = re.compile(rb"/api/groups/([^/]+)/api/")
_BOOLEANS = ConfigParser.BOOLEAN_STATES
_encode = msgspec.json.encode


class BadRequest(P2PError, ValueError):
    __doc__ = "The request is invalid."


class ApiParentResource(Resource):
    """A parent resource that responds to unknown paths with a 404 in JSON."""

    def getChild(self, path: bytes, request: Request) -> Resource:
        """Return the 404 resource for an unknown child."""
        return NOT_FOUND

    def render(self, request: Request) -> bytes:
        """Respond with 404, because the parent has no content of its own."""
        return NOT_FOUND.render(request)


class _NotFoundResource(Resource):
    isLeaf = True

    def render(self, request: Request) -> bytes:
        """Respond with 404."""
        path = request.path.decode("ascii", "replace")
        return _render_error(
            request,
            404,
            f"Not found: {path}. Some routes exist only on the control socket; docs/reference/http-api.md lists all "
            "routes.",
        )


NOT_FOUND = _NotFoundResource()


class ApiEndpoint(Resource):
    """One API endpoint.

    Args:
        methods: The handlers, by HTTP method.
        has_names: Whether every method accepts further path segments. Otherwise only DELETE does, as in `DELETE
            /api/bans/192.0.2.7`.
    """

    isLeaf = True

    def __init__(self, methods: Mapping[str, RequestHandler], has_names: bool = False) -> None:
        super().__init__()
        self._has_names = has_names
        self._methods = {name.encode(): answer for name, answer in methods.items()}

    def render(self, request: Request) -> Any:
        """Run the handler and respond when it finishes. A coroutine is cancelled if the client disconnects."""
        if not (self._has_names or request.method == b"DELETE") and any(request.postpath or ()):
            return NOT_FOUND.render(request)
        answer = self._methods.get(request.method)
        if answer is None:
            request.setHeader(b"Allow", b", ".join(self._methods))
            return _render_error(
                request, 405, f"Method not allowed. This route supports {', '.join(map(bytes.decode, self._methods))}."
            )
        try:
            result = answer(request)
        except Exception:  # noqa: BLE001  # sent to the client, and logged if unexpected
            return _render_failure(request, Failure())
        if result is NOT_DONE_YET:
            return result
        if isinstance(result, bytes):
            return result
        if not isinstance(result, Coroutine):
            return write_json(request, result)
        waiting: Deferred[Any] = Deferred.fromCoroutine(result)
        request.notifyFinish().addErrback(lambda _: waiting.cancel())
        waiting.addCallback(lambda value: value if isinstance(value, bytes) else write_json(request, value))
        waiting.addErrback(lambda failure: _render_failure(request, failure))
        waiting.addCallback(lambda body: _finish(request, body))
        waiting.addErrback(lambda failure: log_of(request).failure("Failed to send an HTTP response", failure))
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
    """Set the headers of a JSON response and return its body."""
    request.setHeader(b"Content-Type", b"application/json")
    request.setHeader(b"Cache-Control", b"no-store")
    request.setHeader(b"X-Content-Type-Options", b"nosniff")
    body = escaped(_encode(value)) + b"\n"
    request.setHeader(b"Content-Length", b"%d" % len(body))
    return body


_EVENTS = EVENT_STREAM.encode()


def start_event_stream(request: Request) -> None:
    """Set the headers of a server-sent event stream.

    X-Accel-Buffering stops nginx and its derivatives from buffering several kilobytes before forwarding them.
    """
    request.setHeader(b"Content-Type", _EVENTS)
    request.setHeader(b"Cache-Control", b"no-store")
    request.setHeader(b"X-Content-Type-Options", b"nosniff")
    request.setHeader(b"X-Accel-Buffering", b"no")


def is_head(request: Request) -> bool:
    """Return whether the handler of GET is serving HEAD. A coroutine must then return, instead of streaming events."""
    return getattr(request, "is_head", False)


def is_stream(request: Request) -> bool:
    """Return whether the response is an open-ended stream of server-sent events."""
    return request.responseHeaders.getRawHeaders(b"Content-Type") == [_EVENTS]


def describe_error(request: Request, error: BaseException | None) -> str:
    """Return the text of an error for a client. The end of a group's node does not mean that the peer has stopped."""
    group = _GROUP_PATH.match(request.path)
    if group is None or not isinstance(error, NotRunning):
        return str(error)
    return f"This peer has left the group {unquote(group[1])}, or has stopped."


def describe_internal_error() -> str:
    """Return the text for a client whose request has failed with an unexpected exception."""
    return with_replacement("Internal error. See the peer's log for details.")


def _render_error(request: Request, status: int, text: str, **more: bool) -> bytes:
    request.setResponseCode(status)
    return write_json(request, {"error": text, **more})


def _render_failure(request: Request, failure: Failure) -> bytes | None:
    """Return the error response for a failed request, or None if the client has disconnected."""
    if failure.check(CancelledError):
        return None
    for kind, status in _STATUS_BY_ERROR:
        if failure.check(kind):
            return _render_error(request, status, describe_error(request, failure.value), **_ERROR_FIELDS.get(kind, {}))
    log_of(request).failure("Unhandled error in an HTTP request", failure)
    return _render_error(request, 500, describe_internal_error())


def media_type(request: Request) -> str:
    """Return the type of a request's body, in lower case and without parameters."""
    return (request.getHeader("content-type") or "").partition(";")[0].strip().lower()


def fields_beside_bytes(body: type[msgspec.Struct]) -> list[msgspec.structs.FieldInfo]:
    """Return the fields of a JSON body that become query parameters if the body is raw bytes."""
    return [each for each in msgspec.structs.fields(body) if each.name not in ("value", "values", "binary", "error")]


def path_remainder(request: Request) -> str:
    """Return the part of the path after the endpoint's name, with undecodable bytes replaced."""
    return b"/".join(request.postpath or ()).decode(errors="replace")


def read_body[T](request: Request, kind: type[T]) -> T:
    """Decode the JSON body of a request as the given type. Raises BadRequest.

    Requiring JSON prevents CSRF: another site can make a browser send forms and plain text, but not JSON.
    """
    if media_type(request) != JSON:
        raise BadRequest("The body must be JSON, with the header Content-Type: application/json.")
    assert request.content is not None
    try:
        return msgspec.json.decode(request.content.read(), type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest(f"Invalid request body: {error}.") from None


def read_binary(value: object) -> bytes:
    """Decode a value that a request marks with `"binary": true`. Raises BadRequest."""
    try:
        return msgspec.convert(value, bytes)
    except msgspec.ValidationError:
        raise BadRequest('With "binary": true, each value must be a string in standard base64, with padding.') from None


def query_parameter(request: Request, name: str) -> str | None:
    """Return the value of a query parameter, or None if it is absent. Raises BadRequest."""
    values = query_values(request, name)
    if len({*values}) > 1:
        raise BadRequest(f"The query parameter {name} is repeated with different values: give it once.")
    return values[0] if values else None


def query_values(request: Request, name: str) -> list[str]:
    """Return all values of a query parameter that may be repeated. Raises BadRequest."""
    try:
        return [str(value, "utf-8") for value in request.args.get(name.encode(), ())]
    except UnicodeDecodeError:
        raise BadRequest(f"The query parameter {name} is not valid UTF-8.") from None


def query_flag(request: Request, name: str) -> bool:
    """Read a boolean query parameter, such as `own=1` or `own=true`; False if it is absent. Raises BadRequest."""
    value = query_parameter(request, name)
    if value is None:
        return False
    if value.lower() not in _BOOLEANS:
        raise BadRequest(f"The query parameter {name} is a boolean, but got {value[:20]!r}: use 1, true, 0 or false.")
    return _BOOLEANS[value.lower()]
