"""Request trunks: the last resort for two peers that can ask each other, but cannot open a connection.

That happens behind a load balancer, where two clients share no relay that both can dial. The trunk's bytes then travel
as requests, which take any path through the overlay. One request at a time in each direction keeps them in order.
"""

from collections.abc import Callable
from itertools import count
from typing import Literal

import msgspec
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from twisted_p2p.core import queries
from twisted_p2p.core.actions import HandOver
from twisted_p2p.core.direct.piece_links import MAX_BUSY_TRUNKS_PER_PEER, MAX_INBOUND_TRUNKS, MAX_TRUNKS_PER_PEER
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.core.token_buckets import TokenBuckets
from twisted_p2p.core.trunks.pool import TrunkPool
from twisted_p2p.core.trunks.trunk import SILENCE_TIMEOUT, Reset, Trunk
from twisted_p2p.core.wire import TRUNK_TOPIC
from twisted_p2p.errors import AskError
from twisted_p2p.nodes.direct_messaging import Direct, DirectMessaging
from twisted_p2p.nodes.wire_errors import NOT_ADMITTED

SEGMENT_BYTES = 2**17
"""The most bytes in one request. A trunk is congested while more are waiting."""
OPEN_TIMEOUT = 5.0
"""The seconds to wait for a new trunk. A path that is found later serves the next attempt."""
OPEN_BURST, OPEN_INTERVAL = 20, 1.0
"""The rate limit on the trunks that one peer opens. Each may leave requests of ours waiting for that peer."""
_REFUSED = "The trunk is closed."


class _Segment(msgspec.Struct, omit_defaults=True):
    """A request for trunk `n` of its opener. `is_opener` tells whether that is the sender."""

    kind: Literal["open", "data", "close"]
    n: int
    is_opener: bool = msgspec.field(name="opener")
    data: bytes = b""


class _RequestWire:
    """The wire of a request trunk."""

    trunk: Trunk

    def __init__(self, owner: RequestTrunks, peer: str, number: int, is_ours: bool) -> None:
        self._owner, self.key = owner, (peer, number, is_ours)
        self._buffer = bytearray()
        self._is_sending = False

    def write(self, data: bytes) -> None:
        self._buffer += data
        if len(self._buffer) > SEGMENT_BYTES:
            self.trunk.on_congested()
        if not self._is_sending:
            self._is_sending = True
            self.trunk.owner.clock.callLater(0, self._send_next)

    def _send_next(self, _: object = None) -> None:
        data = bytes(self._buffer[:SEGMENT_BYTES])
        del self._buffer[:SEGMENT_BYTES]
        self._is_sending = bool(data)
        if data:
            self._owner.send(*self.key, "data", data).addCallbacks(self._send_next, self._on_failure)
        if self.trunk.is_congested and len(self._buffer) <= SEGMENT_BYTES:
            self.trunk.on_drained()

    def _on_failure(self, failure: Failure) -> None:
        # A peer that excludes us sends no further segment, so its refusal takes the place of CLOSE.
        if failure.check(AskError) and str(failure.value) == NOT_ADMITTED:
            self.trunk.give_up_tunnels(Reset.REVOKED)
        self.trunk.close()

    def abort(self) -> None:
        self._buffer.clear()
        if self._owner.wires.pop(self.key, None) is not None:
            self._owner.send(*self.key, "close").addErrback(lambda _: None)


class RequestTrunks:
    """Opens and accepts the request trunks of one node.

    Args:
        dial_back: Dials an ordinary trunk to a peer that has failed to dial us, which may work in this direction.

    Attributes:
        wires: The open wires, oldest first, by peer, number, and whether we have opened them.
    """

    def __init__(
        self, shell: IPeerShell, directs: DirectMessaging, pool: TrunkPool, dial_back: Callable[[str], object]
    ) -> None:
        self._shell, self._directs, self._pool, self._dial_back = shell, directs, pool, dial_back
        self.wires: dict[tuple[str, int, bool], _RequestWire] = {}
        self._open_limit = TokenBuckets(OPEN_BURST, OPEN_INTERVAL)
        # The incarnation keeps the numbers apart from those of an earlier run, whose trunks the peer may still have.
        self._numbers = count(queries.directory_of(shell.core).own.incarnation)
        directs.set_internal_handler(TRUNK_TOPIC, self._on_segment)

    def open(self, peer: str) -> None:
        """Open a trunk, and report the outcome to the pool."""
        number = next(self._numbers)
        opening = self.send(peer, number, True, "open")
        opening.addCallbacks(lambda _: self._attach(peer, number, True), lambda _: self._pool.fail_waiting(peer))

    def send(
        self, peer: str, number: int, is_ours: bool, kind: Literal["open", "data", "close"], data: bytes = b""
    ) -> Deferred[object]:
        """Send a segment. This fails once the peer is banned or expelled, which would close an ordinary trunk."""

        def ask() -> Deferred[object]:
            if not queries.may_use_request_trunk(self._shell.core, peer):
                raise AskError(_REFUSED)
            segment = msgspec.to_builtins(_Segment(kind, number, is_ours, data))
            timeout = OPEN_TIMEOUT if kind == "open" else max(SILENCE_TIMEOUT, self._pool.fade_timeout(peer))
            return self._directs.ask(peer, segment, TRUNK_TOPIC, answer=True, timeout=timeout)

        return maybeDeferred(ask)

    def stop(self) -> None:
        """Close all request trunks."""
        for wire in [*self.wires.values()]:
            wire.trunk.close()

    def _attach(self, peer: str, number: int, is_ours: bool) -> None:
        wire = _RequestWire(self, peer, number, is_ours)
        self.wires[wire.key] = wire
        wire.trunk = self._pool.attach(HandOver(0, peer, False, is_ours, is_trunk=True, is_relayed=True), wire)
        self._pool.start(wire.trunk)

    def _on_segment(self, request: Direct) -> None:
        try:
            segment = msgspec.convert(request.message, _Segment)
        except msgspec.ValidationError as error:
            raise AskError(f"Invalid trunk segment: {error}") from None
        key = request.origin, segment.n, not segment.is_opener
        if segment.kind == "open" and segment.is_opener and key not in self.wires:
            self._accept(request.origin, segment.n)
        elif key not in self.wires:
            raise AskError(_REFUSED)
        elif segment.kind == "data":
            self.wires[key].trunk.on_data(segment.data)
        else:
            self.wires.pop(key).trunk.close()

    def _accept(self, peer: str, number: int) -> None:
        now = self._pool.clock.seconds()
        self._open_limit.expire(now)
        if not self._open_limit.try_take(peer, now):
            raise AskError(_REFUSED)
        inbound = [wire.trunk for wire in self.wires.values() if not wire.trunk.is_ours]
        same_peer = [trunk for trunk in inbound if trunk.peer == peer and not trunk.tunnel_count]
        if sum(trunk.peer == peer for trunk in inbound) - len(same_peer) >= MAX_BUSY_TRUNKS_PER_PEER:
            raise AskError(_REFUSED)
        if len(same_peer) >= MAX_TRUNKS_PER_PEER:
            same_peer[0].close()
        elif len(inbound) >= MAX_INBOUND_TRUNKS:
            raise AskError(_REFUSED)
        self._attach(peer, number, False)
        if queries.may_dial(self._shell.core, peer):
            self._dial_back(peer)
