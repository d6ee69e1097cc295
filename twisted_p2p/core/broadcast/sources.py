"""Tracks the link on which each stream arrives, and when each link last delivered a missing bundle."""

from __future__ import annotations

import attrs

from twisted_p2p.core.broadcast.push import EagerPush
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.turn import Turn


@attrs.define(eq=False, repr=False)
class Bringers:
    """Predicts which link will deliver a missing bundle, and reports whether that link is busy.

    An announcement is small, and can overtake a bundle that is queued on another link. A link is therefore not late
    with one stream while it delivers missing bundles of other streams.
    """

    turn: Turn
    spread: EagerPush
    _streams: dict[Stream, int] = attrs.field(factory=dict)
    """The id of the link that last delivered each stream."""
    _served: dict[int, float] = attrs.field(factory=dict)
    """When each link last delivered a bundle that was known to be missing."""

    def brought(self, number: int, stream: Stream) -> None:
        """Record that a link delivered a new bundle of `stream`."""
        if len(self._streams) >= self.turn.config.max_wants and stream not in self._streams:
            del self._streams[next(iter(self._streams))]
        self._streams[stream] = number

    def served(self, number: int) -> None:
        """Record that a link delivered a bundle that was known to be missing."""
        self._served[number] = self.turn.now

    def of(self, stream: Stream) -> int | None:
        """Return the link that is likely to deliver the next bundle. Its peer may have stopped pushing the stream."""
        flows = self.spread.flows
        number = self._streams.get(stream, 0)
        if number in flows and not flows[number].eager:
            # The link is lazy because another link delivers the same bundles.
            eager = [number for number in self._served if number in flows and flows[number].eager]
            number = max(eager, key=self._served.__getitem__, default=0)
        return number if number in flows else None

    def has_paused(self, number: int, seconds: float) -> bool:
        """Return whether a link has delivered no missing bundle for `seconds`."""
        return self._served.get(number, 0.0) + seconds <= self.turn.now

    def lost(self, number: int) -> None:
        self._served.pop(number, None)
