"""Answers requests about the dictionaries that all peers share: `/api/dictionaries/NAME/KEY`."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer
from twisted.web.server import Request
from zope.interface import implementer

from twisted_p2p.errors import NotCaughtUp
from twisted_p2p.nodes.dictionary.changes import Change
from twisted_p2p.nodes.dictionary.mapping import NodeDictionary
from twisted_p2p.nodes.events import encode_lines, escaped
from twisted_p2p.nodes.files.waiting import pause
from twisted_p2p.nodes.names import NobodyCalled
from twisted_p2p.nodes.node import Node
from twisted_p2p.web.answers import Answers, WrongRequest, begin_events, flag, read_body
from twisted_p2p.web.stream import PULSE

PATIENCE = 10.0
"""Seconds for which the first request for a dictionary waits for what other peers have."""
_STEP = 500
"""Keys that are written at once."""
_encode = msgspec.json.encode


def dictionary_routes(node: Node) -> dict[str, Answers]:
    """What answers the requests, by its address below `/api`."""
    routes = _Routes(node)
    methods = {"GET": routes.get, "PUT": routes.set, "DELETE": routes.delete}
    return {"dictionaries": Answers(methods, has_names=True)}


class _Routes:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._asked: set[str] = set()
        """Dictionaries that had their chance to be complete."""

    async def get(self, request: Request) -> Any:
        """All keys with their values, one value, or a stream of changes; without a name, the dictionaries."""
        name, key = _names_of(request)
        is_watch = flag(request, "watch")
        if is_watch and (key or not name):
            raise WrongRequest("Only a whole dictionary can be watched: GET /api/dictionaries/NAME?watch=1.")
        if flag(request, "deleted") and not is_watch:
            raise WrongRequest("The query parameter deleted needs watch=1.")
        if key and not name:
            raise WrongRequest("The name of the dictionary is empty: GET /api/dictionaries/NAME/KEY.")
        if not name:
            return [{"name": each, "keys": count} for each, count in self._node.dictionaries.counts().items()]
        there = await self._find(name)
        if is_watch:
            return await _watch(self._node, there.name, request)
        if key:
            _check_key(there, key)
            return {"value": there[key]}
        return await _write_all(self._node, there, request)

    async def set(self, request: Request) -> dict[str, str]:
        """Set a key. The answer has the id of the message, for `/api/receipts`."""
        name, key = _names_of(request)
        if not key:
            raise WrongRequest("Say which key: PUT /api/dictionaries/NAME/KEY.")
        value = read_body(request, object)
        return {"id": await (await self._find(name)).set(key, value)}

    async def delete(self, request: Request) -> dict[str, str]:
        """Delete a key."""
        name, key = _names_of(request)
        if not key:
            raise WrongRequest("Say which key: DELETE /api/dictionaries/NAME/KEY.")
        there = await self._find(name)
        _check_key(there, key)
        del there[key]
        return {"deleted": key}

    async def _find(self, name: str) -> NodeDictionary:
        opened = await self._node.dictionaries.open_slowly(name)
        there = self._node.dictionary(name)
        if opened.replica.name not in self._asked:
            with contextlib.suppress(NotCaughtUp):  # it also works while this peer is cut off
                await there.when_complete(PATIENCE)
            self._asked.add(opened.replica.name)
        return there


def _names_of(request: Request) -> tuple[str, str]:
    """The name of the dictionary and the key in an address; "" for what it does not have. Raises WrongRequest."""
    try:
        name, *key = [part.decode() for part in request.postpath or (b"",)]
    except UnicodeDecodeError:
        raise WrongRequest("The address is not written in UTF-8.") from None
    return name, "/".join(key)


def _check_key(there: NodeDictionary, key: str) -> None:
    if key not in there:
        raise NobodyCalled(f"The dictionary {there.name} has no key {key}.")


@implementer(IPushProducer)
class _Flow:
    """Writes to a client as fast as it reads."""

    def __init__(self, request: Request) -> None:
        self._request, self._waiting = request, list[Callable[[], object]]()
        self._is_paused = False
        request.registerProducer(self, True)

    def when_ready(self, function: Callable[[], object]) -> None:
        """Call a function once the client can take more."""
        if self._is_paused:
            self._waiting.append(function)
        else:
            function()

    def ready(self) -> Deferred[None]:
        """Fires once the client can take more."""
        ready: Deferred[None] = Deferred()
        self.when_ready(lambda: None if ready.called else ready.callback(None))
        return ready

    def pauseProducing(self) -> None:
        """Called when the client reads more slowly than we write."""
        self._is_paused = True

    def resumeProducing(self) -> None:
        """Called when the client can take more."""
        self._is_paused = False
        waiting, self._waiting = self._waiting, []
        for function in waiting:
            self.when_ready(function)

    def stopProducing(self) -> None:
        """Do nothing: the request is cancelled when its client goes away."""


async def _write_all(node: Node, there: NodeDictionary, request: Request) -> bytes:
    """Write all keys with their values as one JSON object, some at a time: there may be hundreds of megabytes."""
    request.setHeader(b"Content-Type", b"application/json")
    request.setHeader(b"Cache-Control", b"no-store")
    request.setHeader(b"X-Content-Type-Options", b"nosniff")
    flow, keys, entries, comma = _Flow(request), [*there], node.dictionaries.open(there.name).replica.entries, b""
    request.write(b"{")
    for begin in range(0, len(keys), _STEP):
        found = {key: entries.value(key) for key in keys[begin : begin + _STEP]}
        written = b",".join([b"%b:%b" % (_encode(key), value) for key, value in found.items() if value])
        if written:
            request.write(comma + escaped(written))
            comma = b","
        await flow.ready()
        await pause(node.shell.clock, 0)
    request.unregisterProducer()
    return b"}\n"


async def _watch(node: Node, name: str, request: Request) -> bytes:
    """Send all keys as server-sent events, and then each change, until the client goes away.

    A client that reconnects also gets the deleted keys, because it may have missed their deletion.
    """
    is_resumed = request.getHeader("last-event-id") is not None or flag(request, "deleted")
    begin_events(request)
    replica, clock, flow = node.dictionaries.open(name).replica, node.shell.clock, _Flow(request)

    def tell(change: Change) -> None:
        event = {"key": change.key, "peer": change.writer}
        event |= {} if change.is_deleted else {"value": change.value}
        request.write(b"data: " + encode_lines([event]) + b"\n")

    def later(function: Callable[[], Awaitable[None] | None]) -> None:
        clock.callLater(0, flow.when_ready, function)

    # The id makes a browser send Last-Event-ID when it reconnects. Without data, it is not an event.
    request.write(b"id: 0\n\n")
    changes = replica.listen(tell, later, own=True)
    for key in replica.entries.all_keys() if is_resumed else replica.entries.keys():
        changes.add(key)
    try:
        while not replica.is_ended():
            await pause(clock, PULSE)
            request.write(b":\n\n")
    finally:
        replica.forget(tell)
    return b""
