"""Remembers by which link each stream comes, and when each link last brought something that we wanted."""

from __future__ import annotations

import attrs

from twisted_p2p.core.broadcast.push import EagerPush
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.turn import Turn


@attrs.define(eq=False, repr=False)
class Bringers:
    """Tells by which link a missing bundle is likely to come, and whether that link is busy.

    News of a bundle is small, and may overtake the bundle, which waits behind many others on its link. So a link is not
    late with one stream as long as it brings missing bundles of other streams.
    """

    turn: Turn
    spread: EagerPush
    _streams: dict[Stream, int] = attrs.field(factory=dict)
    """The link by which each stream last came."""
    _served: dict[int, float] = attrs.field(factory=dict)
    """When each link last brought a bundle that we knew to be missing."""

    def brought(self, number: int, stream: Stream) -> None:
        """A link has brought a new bundle of this stream."""
        if len(self._streams) >= self.turn.config.max_wants and stream not in self._streams:
            del self._streams[next(iter(self._streams))]
        self._streams[stream] = number

    def served(self, number: int) -> None:
        """A link has brought a bundle that we knew to be missing."""
        self._served[number] = self.turn.now

    def of(self, stream: Stream) -> int | None:
        """The link by which the next bundle of a stream is likely to come. The other end may have stopped pushing the
        stream."""
        flows = self.spread.flows
        number = self._streams.get(stream, 0)
        if number in flows and not flows[number].eager:
            # It rests because another link brings the same.
            eager = [number for number in self._served if number in flows and flows[number].eager]
            number = max(eager, key=self._served.__getitem__, default=0)
        return number if number in flows else None

    def has_paused(self, number: int, seconds: float) -> bool:
        """Whether a link has brought no missing bundle for so many seconds."""
        return self._served.get(number, 0.0) + seconds <= self.turn.now

    def lost(self, number: int) -> None:
        """A link has ended."""
        self._served.pop(number, None)
