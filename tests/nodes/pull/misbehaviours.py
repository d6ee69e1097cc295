"""The table of misbehaving peers, which is run against every job, with the faulty source first and last.

for behaviour, is_first in CASES:
    with self.subTest(behaviour=behaviour.name, is_first=is_first):
        ...  # create the faulty node before or after the healthy one
        behaviour.install(network, faulty, dialect)
"""

from collections.abc import Callable
from typing import Any

import attrs
import msgspec
from twisted.internet.defer import Deferred, maybeDeferred

from tests import withheld
from twisted_p2p import AskError, Node
from twisted_p2p.core.direct.request_server import BUSY
from twisted_p2p.testing import MemoryNetwork

Handler = Callable[[Any], Any]
"""Takes a request, and returns the reply or a Deferred of it. Raises AskError."""
SLOW = 20.0
"""Seconds that a very slow peer takes for each reply."""
DOWNTIME = 3.0
"""Seconds for which a restarting peer is down."""


@attrs.frozen
class Dialect:
    """The replies of one feature's protocol.

    Attributes:
        honest: the correct reply of a peer that has the data.
        nothing: a well-formed reply that wrongly shows no data.
        everything: a well-formed reply that claims far more data than exists.
        endless: a well-formed page that promises another one, and brings nothing new.
        is_page: whether a request asks for data, rather than for a summary.
    """

    topic: str
    honest: Handler
    nothing: Handler
    everything: Handler
    endless: Handler
    is_page: Callable[[Any], bool] = lambda request: True


@attrs.define
class FaultyPeer:
    """A node that misbehaves. `node` changes when it restarts; `requests` lists what it was asked."""

    network: MemoryNetwork
    node: Node
    dialect: Dialect
    behaviour: Misbehaviour
    requests: list[Any] = attrs.field(factory=list)
    first_page: list[Any] = attrs.field(factory=list)
    has_crashed: bool = False

    def listen(self) -> None:
        """Answer the dialect's topic on the current node."""

        def answer(direct: Any) -> Any:
            self.requests.append(direct.message)
            return self.behaviour.reply(self, direct.message)

        # The node's own encoder and guard would refuse the replies that are out of range.
        self.node.directs._encode = lambda value, topic: msgspec.json.encode(value)
        withheld.disable_guard(self.node.shell.core)
        self.node.directs.set_internal_handler(self.dialect.topic, answer)

    def honest(self, request: Any) -> Deferred[Any]:
        """Return the correct reply."""
        return maybeDeferred(self.dialect.honest, request)


@attrs.frozen
class Misbehaviour:
    """One row of the table."""

    name: str
    reply: Callable[[FaultyPeer, Any], Any]

    def install(self, network: MemoryNetwork, node: Node, dialect: Dialect) -> FaultyPeer:
        """Make a node misbehave."""
        peer = FaultyPeer(network, node, dialect, self)
        peer.listen()
        return peer


def _busy(peer: FaultyPeer, request: Any) -> Any:
    raise AskError(BUSY)


def _slow(peer: FaultyPeer, request: Any) -> Deferred[Any]:
    delay: Deferred[Any] = Deferred(lambda _: call.cancel())
    call = peer.network.world.callLater(SLOW, delay.callback, request)
    return delay.addCallback(peer.honest)


def _repeated(peer: FaultyPeer, request: Any) -> Deferred[Any]:
    if not peer.dialect.is_page(request):
        return peer.honest(request)
    peer.first_page = peer.first_page or [request]
    return peer.honest(peer.first_page[0])


def _replace_numbers(value: Any, replacement: msgspec.Raw) -> Any:
    if isinstance(value, dict):
        return {key: _replace_numbers(item, replacement) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_replace_numbers(item, replacement) for item in value]
    return replacement if type(value) is int else value


def _numbers(text: bytes) -> Callable[[FaultyPeer, Any], Any]:
    return lambda peer, request: peer.honest(request).addCallback(_replace_numbers, msgspec.Raw(text))


def _restarting(peer: FaultyPeer, request: Any) -> Deferred[Any]:
    """Serve one page, and crash at the next request."""
    if peer.has_crashed or not any(map(peer.dialect.is_page, peer.requests[:-1])):
        return peer.honest(request)

    def restart() -> None:
        peer.node = peer.network.restart(peer.node)
        peer.listen()

    peer.has_crashed = True
    peer.network.world.callLater(0, peer.network.kill, peer.node)
    peer.network.world.callLater(DOWNTIME, restart)
    return Deferred()


MISBEHAVIOURS = (
    Misbehaviour("silent", lambda peer, request: Deferred()),
    Misbehaviour("busy for ever", _busy),
    Misbehaviour("very slow", _slow),
    Misbehaviour("endless pages", lambda peer, request: peer.dialect.endless(request)),
    Misbehaviour("repeated page", _repeated),
    Misbehaviour("wrongly nothing", lambda peer, request: peer.dialect.nothing(request)),
    Misbehaviour("wrongly everything", lambda peer, request: peer.dialect.everything(request)),
    Misbehaviour("negative numbers", _numbers(b"-1")),
    Misbehaviour("numbers of 2**63 - 1", _numbers(b"%d" % (2**63 - 1))),
    Misbehaviour("numbers of 400 digits", _numbers(b"9" * 400)),
    Misbehaviour("deep nesting", lambda peer, request: msgspec.Raw(b"[" * 500 + b"]" * 500)),
    Misbehaviour("wrong type", lambda peer, request: 1.5),
    Misbehaviour("restart in the middle", _restarting),
)
CASES = [(behaviour, is_first) for behaviour in MISBEHAVIOURS for is_first in (True, False)]
"""Each misbehaviour, and whether the faulty source comes first."""
