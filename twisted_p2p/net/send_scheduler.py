"""Writes a link's lines in slices, so that small lines can overtake a large write."""

from __future__ import annotations

from collections.abc import Callable

import attrs

from twisted_p2p.core.wire import INSERTION_MARK, lane_of, may_overtake
from twisted_p2p.net.adaptive_buffers import AdaptiveBuffer

_NOTHING = memoryview(b"")


@attrs.define(eq=False, repr=False)
class SendScheduler:
    """The rest of a write that a link's connection has not taken yet. The backlog behind it stays in the core.

    Links on a socket, in a tunnel and in a trunk all use it. The links of a trunk take turns, a slice at a time.

    Args:
        send: Writes to the connection, which may set `is_paused`.
        carrier: The buffer of the socket, which has the slice size.
        accepts_insertions: Returns whether the remote peer understands `INSERTION_MARK`.
    """

    _send: Callable[[bytes], object]
    _carrier: AdaptiveBuffer
    _accepts_insertions: Callable[[], bool]
    is_paused: bool = False
    _unsent: memoryview = _NOTHING
    _following: bytearray = attrs.field(factory=bytearray)
    """The lines that wait behind `_unsent`."""
    _lanes: set[bytes] = attrs.field(factory=set)
    """The lanes of the lines that have waited since `_unsent` was last empty."""

    def write(self, lines: list[bytes]) -> int:
        """Send or queue lines, and return their total size."""
        if self._unsent:
            for line in lines:
                if may_overtake(line, self._lanes) and self._accepts_insertions():
                    self._send(INSERTION_MARK + line + b"\n")
                else:
                    self._following += line + b"\n"
                    self._lanes.add(lane_of(line))
            return len(lines) + sum(map(len, lines))
        data = b"\n".join([*lines, b""])
        if len(data) < 2 * self._carrier.slice_size:
            self._send(data)
        else:
            self._unsent = memoryview(data)
            self._send_slices()
            self._lanes = {*map(lane_of, lines)} if self._unsent else set()
        return len(data)

    def resume(self) -> None:
        """Send slices until the connection is full again."""
        self.is_paused = False
        self._send_slices()

    def _send_slices(self) -> None:
        """Send slices until paused. The last one may be longer, which saves a write for the remainder."""
        while self._unsent and not self.is_paused:
            size = self._carrier.slice_size
            self._send(self._take(size if len(self._unsent) >= 2 * size else len(self._unsent)))

    def _take(self, size: int) -> bytes:
        data, self._unsent = bytes(self._unsent[:size]), self._unsent[size:]
        if not self._unsent:
            self._unsent, self._following = memoryview(self._following), bytearray()
        return data

    def flush(self) -> None:
        """Pass everything to the connection, because it is closing or changes its framing."""
        while self._unsent:
            self._send(self._take(len(self._unsent)))
