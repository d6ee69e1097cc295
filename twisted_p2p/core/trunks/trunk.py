"""A trunk multiplexes channels over one connection. Each channel carries one link of one group.

The format is specified in docs/internals/protocol/groups.md. As in HTTP/2 and yamux, each channel has a flow control
window, so a receiver can pause one channel while it keeps reading the connection.
"""

from __future__ import annotations

import enum
import re
import struct
from collections.abc import Callable
from math import inf
from typing import Any, Protocol

from twisted_p2p.core.config import Config
from twisted_p2p.core.token_buckets import TokenBuckets
from twisted_p2p.core.trunks.naming import MAX_NAME_LENGTH

HEADER = struct.Struct(">BII")
"""The type of a frame, its channel, and a value whose meaning depends on the type."""
WINDOW = 2**20
"""The unacknowledged bytes at which a channel is congested. Its last write may exceed the window."""
MAX_CHANNELS = 1_000
CONTROL_BURST, CONTROL_INTERVAL = 4_000, 0.005
"""The rate limit on frames other than DATA and CREDIT: the burst size, and the seconds between further frames."""
KEEPALIVE_INTERVAL, SILENCE_TIMEOUT, CONGESTION_TIMEOUT = 4.0, 20.0, 120.0
"""The silence timeout applies with this shortest keepalive interval, and grows by as much as the interval does."""
MAX_KEEPALIVE_INTERVAL = 100
"""A relay may close a circuit that has been idle for 120 seconds."""
IDLE_TIMEOUT, RELAYED_IDLE_TIMEOUT = 60.0, 5.0
"""Seconds after which a trunk without channels is closed. A relayed trunk occupies one of its relay's circuits."""
MAX_LATE_BYTES = 32 * 2**20
"""The limit on the lines that an older dialler sends while it waits for our `#PIECES`. They may be responses."""
LATE_TEXT = re.compile(rb"[^\x00-\x06]+")
"""Such lines, or any part of them. JSON contains none of the bytes with which a frame begins."""


def keepalive_interval(config: Config) -> float:
    """Return the seconds between keepalives that a peer proposes for its trunks."""
    return max(KEEPALIVE_INTERVAL, int(min(2 * config.ping_interval, MAX_KEEPALIVE_INTERVAL)))


class FrameType(enum.IntEnum):
    """The first byte of a frame."""

    PING = 0  # proposes a keepalive interval of `value` seconds
    OPEN = 1  # followed by the group's name, of `value` bytes
    ACCEPT = 2
    DENY = 3  # the sender is not in the group
    DATA = 4  # followed by `value` bytes
    CREDIT = 5  # acknowledges `value` bytes
    CLOSE = 6


class OpenFailure(enum.Enum):
    """Why a channel could not be opened. The value completes a sentence about the remote peer."""

    NO_TRUNK = "cannot be reached, either directly or through a relay"
    CLOSED = "closed the connection, or has too many links"
    TIMEOUT = "did not respond in time"
    DENIED = "is not in the group"


class Clock(Protocol):
    """The part of Twisted's `IReactorTime` that trunks use."""

    def seconds(self) -> float:
        """Return the monotonic time."""

    def callLater(self, delay: float, function: Callable[..., object], /, *args: Any) -> Any:
        """Call `function` after `delay` seconds, and return a cancellable handle."""


class Wire(Protocol):
    """The connection below a trunk."""

    def write(self, data: bytes) -> None:
        """Send bytes."""

    def abort(self) -> None:
        """Close the connection at once."""


class ChannelHandler(Protocol):
    """Receives the events of a channel."""

    def on_data(self, data: bytes) -> None:
        """Handle received bytes."""

    def on_congested(self) -> None:
        """Stop writing. This may be called from within `Channel.write`."""

    def on_drained(self) -> None:
        """Resume writing."""

    def on_connection_lost(self) -> None:
        """Clean up after either end has closed the channel."""


OpenCallback = Callable[["Channel | OpenFailure"], object]
"""Receives the result of opening a channel, and must either set the channel's handler or close it."""


class TrunkOwner(Protocol):
    """The members of `TrunkPool` that a trunk uses."""

    clock: Clock
    keepalive: float
    """The keepalive interval that this peer proposes, in seconds."""
    fade_timeout: Callable[[str], float]
    """Returns the seconds by which a fade may delay a peer's keepalive."""

    def acceptor_of(self, group: str) -> Callable[[Channel], object] | None:
        """Return the function that takes a group's inbound channels, or None if this peer is not in the group."""

    def reserve(self, size: int) -> bool:
        """Account for bytes that paused channels hold or, if negative, release. Return whether they fit."""

    def on_ready(self, trunk: Trunk) -> None:
        """Start using a trunk."""

    def on_lost(self, trunk: Trunk) -> None:
        """Forget a closed trunk."""


class Channel:
    """An ordered byte stream inside a trunk."""

    def __init__(self, trunk: Trunk, number: int) -> None:
        self.trunk, self.number = trunk, number
        self.handler: ChannelHandler | None = None
        self.is_closed = self.is_congested = self._is_paused = False
        self.unacknowledged = self._consumed = 0
        self._held = bytearray()

    def write(self, data: bytes) -> None:
        """Send bytes. Only a channel that writes becomes congested, so a quiet one never waits for its turn."""
        if data and not self.is_closed:
            self.unacknowledged += len(data)
            self.trunk.send(FrameType.DATA, self.number, len(data), data)
            if (self.trunk.is_congested or self.unacknowledged >= WINDOW) and not self.is_congested and self.handler:
                self.is_congested = True
                self.handler.on_congested()

    def resume_writing(self) -> None:
        """End the congestion, if both the window and the trunk have room."""
        if self.is_congested and self.handler and self.unacknowledged < WINDOW and not self.trunk.is_congested:
            self.is_congested = False
            self.handler.on_drained()

    def set_paused(self, is_paused: bool) -> None:
        """Pause or resume reading. A paused channel grants no credit, and holds the data that is still in transit."""
        self._is_paused = is_paused
        if not is_paused:
            self.receive(self._take_held())

    def _take_held(self) -> bytes:
        held, self._held = bytes(self._held), bytearray()
        self.trunk.owner.reserve(-len(held))
        return held

    def receive(self, data: bytes) -> None:
        """Pass received bytes to the handler, or hold them."""
        if self.is_closed or self.handler is None or not data:
            return
        if self._is_paused:
            self._held += data
            if not self.trunk.owner.reserve(len(data)):
                self.close()
            return
        self._consumed += len(data)
        if self._consumed >= WINDOW // 4:
            consumed, self._consumed = self._consumed, 0
            self.trunk.send(FrameType.CREDIT, self.number, consumed)
        self.handler.on_data(data)

    def close(self) -> None:
        """Close the channel, after the data that was written."""
        if not self.is_closed:
            self.trunk.send(FrameType.CLOSE, self.number)
            self.end()

    def end(self) -> None:
        """Release the channel, and notify the handler once the current call has returned."""
        if not self.is_closed:
            self.is_closed = True
            del self.trunk.channels[self.number]
            self._take_held()
            handler, self.handler = self.handler, None
            if handler is not None:
                self.trunk.owner.clock.callLater(0, handler.on_connection_lost)


class Trunk:
    """One end of a trunk to the authenticated `peer`. The shell reports the connection's events to the `on_` methods.

    Attributes:
        is_ready: Whether both ends have left the main network's framing. The dialler is last, so it sends first.
    """

    def __init__(self, owner: TrunkOwner, wire: Wire, peer: str, is_ours: bool, is_relayed: bool = False) -> None:
        self.owner, self.wire, self.peer, self.is_ours, self.is_relayed = owner, wire, peer, is_ours, is_relayed
        self.channels: dict[int, Channel] = {}
        self.is_ready = self.is_congested = self.is_closed = False
        self._opening: dict[int, tuple[OpenCallback, float]] = {}
        self._next_number = 1 if is_ours else 2
        self._partial = b""
        """The start of an incomplete header, or of an incomplete OPEN frame."""
        self._receiving = self._remaining = 0
        """The channel of the current DATA frame, and the number of its bytes that are still to come."""
        self._late_bytes = 0
        self._response_due = inf
        """When data is due because of an OPEN. With rare keepalives, that reveals a dead trunk sooner."""
        self._keepalive = KEEPALIVE_INTERVAL
        """The shorter of the intervals that the two ends have proposed."""
        self._control_limit = TokenBuckets(CONTROL_BURST, CONTROL_INTERVAL)
        self.opened_at = self.heard_at = self._sent_at = self._used_at = self._congested_at = owner.clock.seconds()

    def send(self, kind: FrameType, number: int = 0, value: int = 0, payload: bytes = b"") -> None:
        """Write a frame."""
        if not self.is_closed:
            self._sent_at = self.owner.clock.seconds()
            self.wire.write(HEADER.pack(kind, number, value) + payload)

    def ping(self) -> None:
        """Send a keepalive."""
        self.send(FrameType.PING, 0, int(self.owner.keepalive) if self.owner.keepalive > KEEPALIVE_INTERVAL else 0)

    @property
    def is_responsive(self) -> bool:
        """Whether the remote end's keepalive is not overdue."""
        return self.owner.clock.seconds() - self.heard_at < self._keepalive + KEEPALIVE_INTERVAL

    def open(self, group: str, callback: OpenCallback) -> None:
        """Open a channel to the remote peer's member of `group`."""
        number, self._next_number = self._next_number, self._next_number + 2
        self._opening[number] = callback, self.owner.clock.seconds() + SILENCE_TIMEOUT
        self._response_due = min(self._response_due, self.owner.clock.seconds() + KEEPALIVE_INTERVAL)
        self.send(FrameType.OPEN, number, len(group), group.encode())

    def close(self) -> None:
        """Abort the connection, and close all channels."""
        if not self.is_closed:
            self.on_connection_lost()
            self.wire.abort()

    def check(self) -> None:
        """Send a keepalive if one is due, and enforce the timeouts. Call this about once a second."""
        now = self.owner.clock.seconds()
        if self.channels or self._opening:
            self._used_at = now
        timeout = max(SILENCE_TIMEOUT - KEEPALIVE_INTERVAL, self.owner.fade_timeout(self.peer))
        if (
            now > min(self.heard_at + self._keepalive, self._response_due) + timeout
            or now - self._used_at > (RELAYED_IDLE_TIMEOUT if self.is_relayed else IDLE_TIMEOUT)
            or (self.is_congested and now - self._congested_at > CONGESTION_TIMEOUT)
        ):
            self.close()
        elif self.is_ready and now - self._sent_at >= self._keepalive:
            self.ping()
        for number in [number for number, (_, deadline) in self._opening.items() if deadline < now]:
            self.send(FrameType.CLOSE, number)
            self._fail_open(number, OpenFailure.TIMEOUT)

    def _fail_open(self, number: int, failure: OpenFailure) -> None:
        if (opening := self._opening.pop(number, None)) is not None:
            opening[0](failure)

    # --- events of the connection

    def on_data(self, data: bytes) -> None:
        """Parse a read, and pass each channel its data in one call. A protocol violation closes the trunk."""
        if not (self.is_ready or (data := self._skip_late_lines(data))):
            return
        self.heard_at, self._response_due = self.owner.clock.seconds(), inf
        if not (self.is_ready or self.is_closed):
            if self.owner.keepalive > KEEPALIVE_INTERVAL:
                self.ping()
            self.owner.on_ready(self)
        data, self._partial = self._partial + data, b""
        at, parts = 0, dict[int, list[bytes]]()
        while at < len(data) and not self.is_closed:
            if self._remaining:
                part = data[at : at + self._remaining]
                parts.setdefault(self._receiving, []).append(part)
                at, self._remaining = at + len(part), self._remaining - len(part)
                continue
            start, at = at, at + HEADER.size
            kind, number, value = HEADER.unpack_from(data, start) if at <= len(data) else (0, 0, 0)
            if kind == FrameType.OPEN and value <= MAX_NAME_LENGTH:
                at += value
            if at > len(data):
                self._partial = data[start:]
                break
            if kind not in (FrameType.DATA, FrameType.CREDIT):  # the frame may open or close the channel
                self._deliver(number, parts.pop(number, []))
            if not self._on_frame(kind, number, value, data[start + HEADER.size : at]):
                self.close()
        for number, received in parts.items():
            self._deliver(number, received)

    def _skip_late_lines(self, data: bytes) -> bytes:
        rest = data[match.end() :] if (match := LATE_TEXT.match(data)) else data
        self._late_bytes += len(data) - len(rest)
        if self._late_bytes > MAX_LATE_BYTES:
            self.close()
        return rest

    def _deliver(self, number: int, parts: list[bytes]) -> None:
        if (channel := self.channels.get(number)) is not None:
            channel.receive(b"".join(parts))

    def _on_frame(self, kind: int, number: int, value: int, name: bytes) -> bool:
        """Handle a frame, and return whether it is valid. Frames may still arrive for a channel that we have closed."""
        channel = self.channels.get(number)
        if kind == FrameType.DATA:
            self._receiving, self._remaining = number, value
            return value > 0
        if kind == FrameType.CREDIT and channel is not None:
            if not 0 < value <= channel.unacknowledged:
                return False
            channel.unacknowledged -= value
            channel.resume_writing()
            return True
        if not self._control_limit.try_take("", self.heard_at):
            return False
        if kind == FrameType.OPEN:
            return bool(name) and channel is None and self._on_open(number, name.decode("ascii", "replace"))
        if kind == FrameType.PING:
            self._keepalive = max(KEEPALIVE_INTERVAL, min(value, self.owner.keepalive))
        elif kind == FrameType.ACCEPT and number in self._opening:
            channel = self.channels[number] = Channel(self, number)
            self._opening.pop(number)[0](channel)
        elif kind in (FrameType.DENY, FrameType.CLOSE):
            self._fail_open(number, OpenFailure.DENIED if kind == FrameType.DENY else OpenFailure.CLOSED)
            if channel is not None:
                channel.end()
        return kind <= FrameType.CLOSE

    def _on_open(self, number: int, group: str) -> bool:
        if number % 2 == self._next_number % 2:
            return False
        accept = self.owner.acceptor_of(group)
        if accept is None or len(self.channels) >= MAX_CHANNELS:
            self.send(FrameType.DENY if accept is None else FrameType.CLOSE, number)
        else:
            channel = self.channels[number] = Channel(self, number)
            self.send(FrameType.ACCEPT, number)
            accept(channel)
        return True

    def on_congested(self) -> None:
        """Note that the connection's write buffer is full."""
        if not self.is_congested:
            self.is_congested, self._congested_at = True, self.owner.clock.seconds()

    def on_drained(self) -> None:
        """Resume the congested channels in turn. Those that find the buffer full again are first next time."""
        self.is_congested = False
        for channel in [*self.channels.values()]:
            if channel.is_congested and not (channel.is_closed or self.is_congested):
                self.channels[channel.number] = self.channels.pop(channel.number)
                channel.resume_writing()

    def on_connection_lost(self) -> None:
        """Close all channels."""
        if not self.is_closed:
            self.is_closed = True
            self.owner.on_lost(self)
            for channel in [*self.channels.values()]:
                channel.end()
            for number in [*self._opening]:
                self._fail_open(number, OpenFailure.CLOSED)
