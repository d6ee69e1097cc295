"""Tracks signed bundles that we refuse but other peers accept, so that forwarding them is not misbehaviour.

We neither store nor forward such a bundle. All peers with the same rules do likewise, so their positions stay equal. A
peer that holds the bundle can supply nothing more of that stream, until another peer delivers a valid bundle with that
seq. All bundles of a banned origin count as refused.
"""

from __future__ import annotations

from typing import TypeVar

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.boundeddict import put_bounded
from twisted_p2p.core.broadcast.originbans import OriginBans
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.links.linkstate import Link
from twisted_p2p.core.wire import Broadcast

Key = TypeVar("Key")


@attrs.define(eq=False, repr=False)
class RefusedBundles:
    """A bounded record of refused bundles. The oldest are forgotten, and are then requested and refused again."""

    _bound: int
    bans: OriginBans
    by_peer: dict[tuple[str, Stream], int] = attrs.field(factory=dict)
    """The seq of the refused bundle, by sending peer and stream."""
    _streams: dict[Stream, int] = attrs.field(factory=dict)
    _origins: dict[str, int] = attrs.field(factory=dict)
    _recent: list[tuple[Link, Stream]] = attrs.field(factory=list)

    def add(self, link: Link, frame: Broadcast) -> None:
        """Record a refused bundle that arrived on `link`."""
        self._note(self._streams, frame.stream, frame.seq)
        self._note(self._origins, frame.origin, frame.seq)
        self._note(self.by_peer, (link.peer, frame.stream), frame.seq)
        self._recent.append((link, frame.stream))

    def _note(self, known: dict[Key, int], key: Key, seq: int) -> None:
        put_bounded(known, key, seq, self._bound)

    def has(self, peer: str, stream: Stream, position: int) -> bool:
        """Return whether `peer` cannot supply a stream, because it sent a refused bundle at or after `position`."""
        if self.bans.by_origin and self.bans.is_banned(stream[0]):
            return True
        return bool(self.by_peer) and self.by_peer.get((peer, stream), 0) >= position

    def blocks(self, stream: Stream, position: int) -> bool:
        """Return whether refused bundles may be the only reason why we lack the rest of a stream."""
        return self._streams.get(stream, 0) >= position or self.bans.is_banned(stream[0])

    def has_origin(self, origin: str) -> bool:
        """Return whether a bundle of `origin` has been refused before."""
        return origin in self._origins

    def take_recent(self) -> list[tuple[Link, Stream]]:
        """Return the link and stream of each bundle refused since the last call."""
        recent, self._recent = self._recent, []
        return recent
