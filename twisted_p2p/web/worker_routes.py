"""Handles the routes with which an HTTP client answers requests, or lists the peers that do."""

import contextlib
import re
from typing import Annotated, Any

import msgspec
from msgspec import UNSET, Meta, UnsetType
from twisted.web.server import NOT_DONE_YET, Request

from twisted_p2p.errors import AskError, MessageTooBig, NotRunning
from twisted_p2p.nodes.argument_checks import read_topic, read_topic_filter
from twisted_p2p.nodes.callbacks import check_handler_topic
from twisted_p2p.nodes.direct_messaging import HANDLERS_TOPIC, Direct
from twisted_p2p.nodes.event_json import events_of
from twisted_p2p.nodes.members import check_not_expelled
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.peer_names import PeerLookupError
from twisted_p2p.nodes.services.lookup import HandlerList
from twisted_p2p.nodes.user_text import normalise_name
from twisted_p2p.nodes.wire_errors import is_protocol_error
from twisted_p2p.web.api_base import (
    BadRequest,
    RequestLimitExceeded,
    TopicField,
    TopicTaken,
    path_remainder,
    read_binary,
)
from twisted_p2p.web.event_writer import EventWriter
from twisted_p2p.web.monitor.overview import JsonObject, NodeOverview
from twisted_p2p.web.workers import HttpWorker

_LOOKUP_TIMEOUT = 2.0
_REQUEST_ID = re.compile(rb'(?:"id"\s*:\s*"|[?&]id=)([0-9a-f]{32})')


class WorkerRequestBody(msgspec.Struct, forbid_unknown_fields=True):
    """The body of `POST /api/workers`.

    Attributes:
        topics: The topics whose requests the client answers. "" selects requests without a topic.
        concurrency: The most requests that the client has to answer at once.
        timeout: The seconds within which it answers each request.
    """

    topics: Annotated[list[TopicField], Meta(min_length=1, max_length=100)]
    concurrency: Annotated[int, Meta(ge=1, le=1_000)] = 16
    timeout: Annotated[float, Meta(gt=0, le=86_400)] = 60.0


class AnswerRequestBody(msgspec.Struct, forbid_unknown_fields=True):
    """The body of `POST /api/answers`.

    Attributes:
        id: The `id` of the `request` event.
        value: The response; null if it is absent.
        binary: Whether `value` is bytes, in base64.
        error: Instead of `value`: the message of the `AskError` that the caller gets.
    """

    id: str
    value: Any = UNSET
    binary: bool = False
    error: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET


async def list_services(overview: NodeOverview) -> list[JsonObject]:
    """Return the topics that this peer and the other peers handle, each with its workers. Raises P2PError."""
    node, workers = overview.node, dict[str | None, set[str]]()

    def on_reply(peer: str, reply: bytes) -> None:
        with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            handlers = msgspec.json.decode(reply, type=HandlerList)
            for topic in [*handlers.topics, *([] if handlers.default is None else [None])]:
                workers.setdefault(topic, set()).add(peer)

    await internals_of(node).inquiries.poll(b'{"topics":[]}', HANDLERS_TOPIC, _LOOKUP_TIMEOUT, on_reply)
    for topic in node.directs.list_handlers():
        workers.setdefault(topic, set()).add(node.peer)
    topics = sorted(workers, key=lambda topic: (topic is None, topic))
    return [{"topic": topic, "workers": sorted(workers[topic])} for topic in topics]


def serve_requests(overview: NodeOverview, body: WorkerRequestBody, request: Request) -> Any:
    """Stream requests to a client until it disconnects. Raises P2PError, ValueError.

    This is a POST request because it changes what the peer does: another site can make a browser send a GET request.
    """
    node, pool = overview.node, overview.workers
    if internals_of(node).is_stopping:
        raise NotRunning
    check_not_expelled(node.shell.core)
    topics = frozenset(normalise_name(read_topic(topic)) for topic in body.topics)
    read_topic_filter(topics)  # warns of a topic that looks like a pattern
    handled = node.directs.handlers.list_handlers()
    for topic in sorted(topics):
        check_handler_topic(topic)
        if topic in handled or None in handled:
            which = "this topic" if topic in handled else "all topics"
            raise TopicTaken(
                f"No request on the topic {topic!r} would reach this client, because the peer's program has an "
                f"on_direct handler for {which}. Use another peer, or limit that handler to other topics."
            )

    def describe(direct: Direct) -> JsonObject:
        (event,), nick = events_of(overview.date(), direct), overview.nick(direct.origin)
        return event | {"topic": direct.topic} | ({"nick": nick} if nick else {})

    transport: Any = request.transport
    writer = EventWriter(node.shell.clock, request)
    worker = HttpWorker(topics, body.concurrency, body.timeout, writer, describe, transport.abortConnection)
    writer.open(on_disconnect=lambda: pool.remove(worker))
    writer.send({"event": "ready", "id": worker.id, "topics": sorted(topics)})
    writer.start_keepalives()
    pool.add(worker)
    return NOT_DONE_YET


def drain_worker(overview: NodeOverview, request: Request) -> JsonObject:
    """Stop sending requests to the worker whose id is in the path. Raises PeerLookupError."""
    worker_id = path_remainder(request)
    open_requests = overview.workers.drain(worker_id)
    if open_requests is None:
        raise PeerLookupError(f"No worker has the id {worker_id[:64]!r}. Use the id of an open stream's ready event.")
    return {"open": open_requests}


def reject_answer(overview: NodeOverview, request: Request, error: Exception) -> None:
    """Fail the request whose answer was rejected, because a simple worker does not send a second answer.

    The body may be invalid or incomplete, so this searches it for the id instead of decoding it.
    """
    assert request.content is not None
    request.content.seek(0)
    cause = "is too large" if isinstance(error, MessageTooBig | RequestLimitExceeded) else "cannot be sent"
    found = (match[1].decode() for match in _REQUEST_ID.finditer(request.uri + request.content.read()))
    if request_id := next(filter(overview.workers.is_assigned, found), None):
        overview.workers.settle(request_id, AskError(f"The HTTP worker handled the request, but its response {cause}."))


def answer_request(overview: NodeOverview, body: AnswerRequestBody) -> JsonObject:
    """Pass a worker's response or error to the caller. Raises P2PError, ValueError."""
    pool = overview.workers
    if not pool.is_assigned(body.id):
        raise PeerLookupError(
            f"No open request has the id {body.id[:64]!r}. It was already answered, it has timed out, or its worker's "
            "stream has closed."
        )
    if not isinstance(body.error, UnsetType):
        if body.value is not UNSET or body.binary:
            raise BadRequest("Give either value or error.")
        # A worker may pass on the error of its own request. The caller must not conclude that this one did not run.
        text = f"The HTTP worker failed: {body.error}" if is_protocol_error(body.error) else body.error
        return {"sent": pool.settle(body.id, AskError(text))}
    value = None if body.value is UNSET else body.value
    if body.binary:
        value = read_binary(value)
    overview.node.prepare(value, validates=False)
    return {"sent": pool.settle(body.id, value)}
