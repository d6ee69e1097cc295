"""Service calls with a streamed reply (`ask_any_stream`): each attempt opens a stream, and the first page ends them."""

from typing import Any

import attrs
import msgspec
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.python.failure import Failure

from twisted_p2p.core.actions import RequestOutcome
from twisted_p2p.core.wire import ServiceTerms
from twisted_p2p.errors import AskError, NoAnswer, P2PError, PeerAway, PeerLost
from twisted_p2p.nodes.direct_messaging import EncodedValue, value_of
from twisted_p2p.nodes.replies.client import CLOSE_TIMEOUT, WAIT_CANCELLED, ReplyStream, StreamClient
from twisted_p2p.nodes.replies.server import MAX_STREAMS_PER_PEER
from twisted_p2p.nodes.replies.wire import (
    NO_TOPIC_HANDLER,
    STREAM_TOPIC,
    CloseStream,
    OpenStream,
    PullStream,
    new_stream_id,
)
from twisted_p2p.nodes.services.client import ServiceClient, WorkerLease
from twisted_p2p.nodes.wire_errors import NO_HANDLER


@attrs.define(eq=False, repr=False)
class _StreamedCall:
    """The attempts of one call, and then its worker. It does not refer to the iterator, so that dropping that works.

    Attributes:
        opening: the request of the latest attempt.
        lease: set from the first page until the end of the stream.
    """

    client: StreamClient
    opening: OpenStream
    lease: WorkerLease | None = None

    def attempt(self, peer: str, terms: ServiceTerms) -> Deferred[RequestOutcome]:
        """Ask a worker for the first page."""
        opening = self.opening = msgspec.structs.replace(self.opening, id=new_stream_id())

        def on_end(outcome: RequestOutcome | Failure) -> RequestOutcome | Failure:
            if isinstance(outcome, Failure) or not (outcome.fault is None or outcome.is_unhandled):
                # The worker may have sent a page, and would keep the slot for the stream.
                closing = maybeDeferred(self._send, peer, CloseStream(opening.id), CLOSE_TIMEOUT)
                closing.addErrback(lambda failure: failure.trap(P2PError))
            if isinstance(outcome, RequestOutcome) and outcome.why == NO_TOPIC_HANDLER:
                return attrs.evolve(outcome, why=NO_HANDLER)
            return outcome

        return self._send(peer, opening, terms=terms).addBoth(on_end)

    def on_started(self, lease: WorkerLease) -> bytes:
        """Keep the worker that has responded, and return the first page."""
        self.lease = lease
        return lease.response

    def request(self, kind: type[PullStream | CloseStream], timeout: float | None) -> Deferred[bytes]:
        """Send a further request to the worker. Without one, there is nothing to close."""
        if self.lease is None:
            return succeed(b"null")
        peer = self.lease.peer
        asked = self.client.expulsion.run(lambda: self._send(peer, kind(self.opening.id), timeout))
        return asked.addCallback(value_of, peer, STREAM_TOPIC)

    def _send(
        self, peer: str, request: msgspec.Struct, timeout: float | None = None, terms: ServiceTerms | None = None
    ) -> Deferred[RequestOutcome]:
        """Like `StreamClient.request`, but the worker may be the local peer."""
        self.client.check_running()
        encoded = EncodedValue(msgspec.json.encode(request))
        return self.client.directs.request(peer, encoded, STREAM_TOPIC, timeout, terms)

    def end(self, has_failed: bool) -> None:
        """Free the worker for other calls."""
        lease, self.lease = self.lease, None
        if lease is not None:
            lease.end(has_failed)


class ServiceStream[ValueT = Any](ReplyStream[ValueT]):
    """The streamed reply of whichever worker takes the call. Raises as `ServiceClient.ask` does."""

    def __init__(
        self,
        client: StreamClient,
        services: ServiceClient,
        opening: OpenStream,
        timeout: float | None,
        retry: object,
        type: Any,
    ) -> None:
        self._pending = None  # for `__del__`, if an argument is invalid
        call = self._call = _StreamedCall(client, opening)
        started = client.expulsion.run(
            lambda: services.lease(call.attempt, opening.topic, timeout, retry, MAX_STREAMS_PER_PEER)
        )
        # Until the first page, the timeout is that of the service call.
        super().__init__(client, "", "", started.addCallback(call.on_started), None, type, opening.topic)
        self._item_timeout = timeout

    def _request(self, kind: type[PullStream | CloseStream], timeout: float | None = None) -> Deferred[bytes]:
        return self._call.request(kind, timeout)

    async def _receive(self, pending: Deferred[bytes]) -> None:
        await super()._receive(pending)
        self._timeout = self._item_timeout
        if self._pending is None:
            self._call.end(has_failed=False)

    def _explain(self, error: P2PError) -> P2PError:
        lease = self._call.lease  # Before the first page, the service call has explained the error.
        return error if lease is None else self._name_failed_handler(error, lease.peer)

    def _release(self) -> None:
        super()._release()
        is_remote = isinstance(self._error, AskError | NoAnswer | PeerAway | PeerLost)
        self._call.end(has_failed=is_remote and str(self._error) != WAIT_CANCELLED)
