"""The tunnel connections of one peer: their shared limits, and the ids by which another trunk refers to them."""

from collections import Counter
from collections.abc import Callable, Iterable
from itertools import takewhile

from twisted_p2p.core.bounded_dict import put_bounded
from twisted_p2p.core.trunks.trunk import MAX_TUNNEL_CHANNELS, POSITION, FrameType, Position, Reset, Trunk
from twisted_p2p.core.trunks.tunnel_channel import TunnelChannel

MAX_CONNECTIONS = 4_000
SMALL_TUNNEL, RESERVED_CONNECTIONS = 100, 400
"""A tunnel with fewer connections may exceed the limit per peer, and the total by the second number. A hung server,
whose abandoned connections never end, thus blocks only its own tunnel, unless its clients reach `UNREAD_FOR_REFUSAL`.
"""
UNREAD_FOR_REFUSAL, MAX_UNREAD = 192 * 2**20, 256 * 2**20
"""The unread and retained bytes at which new connections fail, and the unread ones at which a receiver resets."""
MAX_ENDINGS = 4_000
"""The number of ended connections whose outcome is kept, in case their last frames were lost with a trunk."""
MAX_TOTALS = 4_000
"""The number of pairs of a tunnel and a peer for which the bytes of the ended connections are kept."""

_Key = tuple[str, bool, int]
"""The remote peer, whether it has opened the connection, and the connection's id."""


class TunnelTable:
    """The tunnel connections of one peer.

    Attributes:
        acceptor_of, run_tag: See `TunnelOwner`.
        run_of: Returns a text that changes when a peer restarts.
        on_reset: Called for each connection that is reset, unless a program has done that.
        unread: The bytes that all connections hold for their handlers.
        retained: The bytes that they keep until the remote ends have read them.
        totals: The "sent" and "received" bytes and the "connections" so far, by that word and the path.
        ended_bytes: The sent and the received bytes of the ended connections, by name, whether they were inbound, and
            peer, where "" stands for all.
    """

    def __init__(self) -> None:
        self.acceptor_of: Callable[[str, str], Callable[[TunnelChannel], object] | None] = lambda name, peer: None
        self.run_of: Callable[[str], str] = lambda peer: ""
        self.on_reset: Callable[[TunnelChannel, Reset], object] | None = None
        self.channels: dict[TunnelChannel, None] = {}
        self.resumable: dict[_Key, TunnelChannel] = {}
        self.unread = self.retained = self.run_tag = self._serial = 0
        self.totals = Counter[tuple[str, str]]()
        self.ended_bytes: dict[tuple[str, bool, str], tuple[int, int]] = {}
        self._counts = Counter[tuple[str, str]]()
        """The connections by peer and name, where "" stands for all."""
        self.endings: dict[_Key, tuple[float, Position]] = {}
        """When and how the recent connections have ended, oldest first."""

    # --- limits

    @property
    def is_short_of_memory(self) -> bool:
        """Whether new connections fail, and the open ones have the smallest window."""
        return self.unread + self.retained >= UNREAD_FOR_REFUSAL

    def may_hold(self, size: int) -> bool:
        """Return whether a connection may hold further unread bytes."""
        return self.unread + size <= MAX_UNREAD

    def count_named(self, name: str) -> int:
        """Return the number of connections of a tunnel, with all peers."""
        return self._counts["", name]

    def has_room(self, peer: str, name: str, opening: int, opening_names: Iterable[str]) -> bool:
        """See `TunnelOwner`."""
        reserve = RESERVED_CONNECTIONS if self.count_named(name) < SMALL_TUNNEL else 0
        if self.is_short_of_memory or len(self.channels) >= MAX_CONNECTIONS + reserve:
            return False
        if self._counts[peer, ""] + opening < MAX_TUNNEL_CHANNELS:
            return True
        return self._counts[peer, name] + sum(each == name for each in opening_names) < SMALL_TUNNEL

    def _count(self, channel: TunnelChannel, change: int) -> None:
        for key in (channel.trunk.peer, channel.name), (channel.trunk.peer, ""), ("", channel.name):
            self._counts[key] += change
            if not self._counts[key]:
                del self._counts[key]

    # --- the life of a connection

    def make_channel(self, trunk: Trunk, number: int, name: str, is_inbound: bool, serial: int) -> TunnelChannel:
        """See `TunnelOwner`."""
        channel = TunnelChannel(trunk, number, self, name, is_inbound)
        self.channels[channel] = None
        self._count(channel, 1)
        if serial and trunk.can_resume:
            self._register(channel, trunk.remote_tag << 32 | serial)
        return channel

    def assign_id(self, channel: TunnelChannel) -> int:
        """Make an inbound connection resumable, and return the value for its ACCEPT."""
        while not channel.id:
            self._serial = self._serial % (2**32 - 1) + 1
            self._register(channel, self.run_tag << 32 | self._serial)
        return self._serial

    def _register(self, channel: TunnelChannel, connection_id: int) -> None:
        if self.resumable.setdefault((channel.trunk.peer, channel.is_inbound, connection_id), channel) is channel:
            channel.id, channel.remote_run = connection_id, self.run_of(channel.trunk.peer)

    def remove(self, channel: TunnelChannel) -> None:
        """Forget a connection that has ended, except for its outcome."""
        del self.channels[channel]
        self._count(channel, -1)
        for peer in channel.trunk.peer, "":
            sent, received = self.ended_bytes.get(tunnel := (channel.name, channel.is_inbound, peer), (0, 0))
            put_bounded(self.ended_bytes, tunnel, (sent + channel.sent, received + channel.received), MAX_TOTALS)
        if channel.id:
            key = channel.trunk.peer, channel.is_inbound, channel.id
            del self.resumable[key]
            put_bounded(self.endings, key, (channel.trunk.owner.clock.seconds(), channel.ending), MAX_ENDINGS)
        if channel.reset is not None and channel.reset is not Reset.PROGRAM and self.on_reset is not None:
            self.on_reset(channel, channel.reset)

    def expire_endings(self, before: float) -> None:
        """Forget the connections that have ended before this time."""
        for key in [*takewhile(lambda each: self.endings[each][0] < before, self.endings)]:
            del self.endings[key]

    def on_position(self, trunk: Trunk, kind: int, number: int, payload: bytes) -> bool:
        """See `TunnelOwner`. The key contains the authenticated peer, so no other peer finds the connection."""
        position = Position(*POSITION.unpack(payload))
        key = trunk.peer, position.is_client, position.id
        channel = self.resumable.get(key)
        if kind == FrameType.RESUMED:
            return channel is None or trunk.channels.get(number) is not channel or channel.on_resumed(position)
        if kind == FrameType.ENDED:
            return channel is None or channel.on_ended(position)
        if kind == FrameType.RESUME:
            if not position.is_client:
                return False
            if channel is not None and not channel.on_resume(trunk, number, position):
                return False
        if channel is None or channel.is_closed:
            unknown = Position(position.id, not position.is_client, detail=Reset.EXPIRED)
            trunk.send_position(FrameType.ENDED, 0, self.endings[key][1] if key in self.endings else unknown)
        return True
