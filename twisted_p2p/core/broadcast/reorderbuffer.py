"""Reorder buffer for bundles that arrive before their predecessors. Links share its capacity fairly."""

from __future__ import annotations

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.turncontext import TurnContext
from twisted_p2p.core.wire import Broadcast


@attrs.frozen(eq=False)
class BufferedBundle:
    """A buffered bundle and the id of the link that delivered it."""

    frame: Broadcast
    line: bytes
    link: int


@attrs.define(eq=False, repr=False)
class _LinkShare:
    """The buffered bundles of one link, in arrival order."""

    size: int = 0
    bundles: dict[tuple[Stream, int], None] = attrs.field(factory=dict)


@attrs.define(eq=False, repr=False)
class ReorderBuffer:
    """Buffers out-of-order bundles until their predecessors arrive.

    When the buffer is full, the link that uses the most space loses its newest bundle, which is requested again later.
    A neighbour that withholds earlier bundles therefore cannot crowd out other neighbours, but it may use all the space
    that they do not need.
    """

    turn: TurnContext
    streams: dict[Stream, dict[int, BufferedBundle]] = attrs.field(factory=dict)
    """The bundles by stream and seq. Streams without buffered bundles have no entry."""
    count: int = 0
    size: int = 0
    _links: dict[int, _LinkShare] = attrs.field(factory=dict)

    def add(self, link: int, frame: Broadcast, line: bytes) -> None:
        """Buffer a bundle if there is space, or if space can be taken from another link."""
        if not self._make_room(link, len(line)):
            self.turn.counts["early_dropped"] += 1
            return
        self.streams.setdefault(frame.stream, {})[frame.seq] = BufferedBundle(frame, line, link)
        share = self._links.setdefault(link, _LinkShare())
        share.bundles[frame.stream, frame.seq] = None
        share.size += len(line)
        self.count += 1
        self.size += len(line)

    def _make_room(self, link: int, size: int) -> bool:
        config = self.turn.config
        mine = self._links.get(link, _LinkShare())
        while (is_count_limited := self.count >= config.early_max) or self.size + size > config.early_bytes:
            largest = max(self._links.values(), key=lambda share: _usage(share, is_count_limited), default=mine)
            if _usage(largest, is_count_limited) <= _usage(mine, is_count_limited) + (1 if is_count_limited else size):
                return False
            self.take(*next(reversed(largest.bundles)))
            self.turn.counts["early_dropped"] += 1
        return True

    def take(self, stream: Stream, seq: int) -> BufferedBundle:
        """Remove a bundle, and return it."""
        early = self.streams[stream]
        held = early.pop(seq)
        if not early:
            del self.streams[stream]
        share = self._links[held.link]
        del share.bundles[stream, seq]
        share.size -= len(held.line)
        if not share.bundles:
            del self._links[held.link]
        self.count -= 1
        self.size -= len(held.line)
        return held

    def earliest(self, stream: Stream) -> int | None:
        """Return the lowest buffered seq of a stream, or None."""
        return min(self.streams.get(stream, ()), default=None)

    def drop(self, stream: Stream) -> None:
        """Drop all buffered bundles of a stream, because their predecessors are unavailable."""
        for seq in list(self.streams.get(stream, ())):
            self.take(stream, seq)


def _usage(share: _LinkShare, is_count_limited: bool) -> int:
    """Return a link's use of the exhausted resource: its number of bundles, or their size in bytes."""
    return len(share.bundles) if is_count_limited else share.size
