"""Decides how long a stop, or the close of a tunnel, waits for written data.

A kernel delivers what a program has written before its exit, however long that takes. A drain does the same for each
*finished* connection: one that gets no further data after `WRITE_PERIOD`. Any other connection gets `STOP_TIMEOUT`,
because an endless stream would otherwise prevent the stop.
"""

from collections.abc import Callable, Collection

from twisted_p2p.core.trunks.trunk import Reset
from twisted_p2p.core.trunks.tunnel_channel import TunnelChannel
from twisted_p2p.nodes.tunnels.splice import Splice

WRITE_PERIOD, STOP_TIMEOUT = 5.0, 10.0
"""Seconds from the start of a drain."""
STALL_TIMEOUT = 30.0
"""Seconds for which a finished connection may make no progress. On a line of 24 kbit/s, credit takes over 10 s."""
READ_AHEAD, TOTAL_READ_AHEAD = 2**24, 2**26
"""The most bytes that a drain takes from one socket, and from all. Linux buffers less for a connection."""


class TunnelDrain:
    """The state of one wait. Call `update` at short intervals.

    Args:
        channels, splices: Both may change meanwhile. A splice without a channel is still being opened.
        is_peer_gone: Returns whether the remote process of a connection is known to have ended.
        began: The current time, in seconds.
    """

    def __init__(
        self,
        channels: Collection[TunnelChannel],
        splices: Collection[Splice],
        is_peer_gone: Callable[[TunnelChannel], bool],
        began: float,
    ) -> None:
        self._channels, self._splices, self._is_peer_gone, self._began = channels, splices, is_peer_gone, began
        self._read_ahead = min(READ_AHEAD, TOTAL_READ_AHEAD // (len(splices) or 1))
        self._written: dict[TunnelChannel, int] = {}
        """The bytes that each connection had got by the end of `WRITE_PERIOD`."""
        self._progress: dict[TunnelChannel, tuple[int, float]] = {}
        """The bytes that each remote end has confirmed, and since when."""
        self._sent: dict[TunnelChannel, int] | None = None

    def update(self, now: float) -> bool:
        """Empty the programs' sockets, record the progress, and return whether to keep waiting."""
        for splice in [*self._splices]:
            splice.begin_read_ahead(self._read_ahead)
        channels = self._open_channels()
        for channel in channels:
            if now < self._began + WRITE_PERIOD:
                self._written[channel] = channel.written
            confirmed = channel.sent - channel.unacknowledged
            if channel not in self._progress or confirmed > self._progress[channel][0]:
                self._progress[channel] = confirmed, now
        reachable = [each for each in channels if not self._is_peer_gone(each)]
        if self.is_extended(now):
            return self._is_any_finished_moving(reachable, now)
        # Data may still be in a program's socket, so the wait ends only after an interval without any.
        before, self._sent = self._sent, {each: each.sent for each in reachable}
        return before != self._sent or self._count_unread(reachable) > 0

    def is_extended(self, now: float) -> bool:
        """Return whether only finished connections are still awaited."""
        return now >= self._began + STOP_TIMEOUT

    def count_losses(self) -> int:
        """Return the number of connections that lose data if the wait ends now, or that have lost some during it."""
        broken = sum(each.reset is Reset.TRUNK_LOST and each.has_lost_data for each in self._progress)
        return self._count_unread(self._open_channels()) + broken

    def _open_channels(self) -> set[TunnelChannel]:
        joined = (each.channel for each in self._splices if each.channel is not None)
        return {each for each in (*self._channels, *joined) if not each.has_ended}

    def _count_unread(self, channels: Collection[TunnelChannel]) -> int:
        return sum(each.is_unconfirmed for each in channels) + sum(not each.channel for each in self._splices)

    def _is_any_finished_moving(self, channels: Collection[TunnelChannel], now: float) -> bool:
        # A program that has used up the read-ahead may only be blocked, and not finished.
        blocked = {each.channel for each in self._splices if each.read_ahead == 0}
        finished = (each for each in channels if each.written == self._written.get(each) and each not in blocked)
        return any(each.is_unconfirmed and now < self._progress[each][1] + STALL_TIMEOUT for each in finished)
