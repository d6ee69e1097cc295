"""Tracks the link on which each stream arrives, and when each link last delivered a missing bundle."""

from __future__ import annotations

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.broadcast.bundleforwarding import EagerPush
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.turncontext import TurnContext


@attrs.define(eq=False, repr=False)
class StreamSources:
    """Predicts which link will deliver a missing bundle, and reports whether that link is busy.

    An announcement is small, and can overtake a bundle that is queued on another link. A link is therefore not late
    with one stream while it delivers missing bundles of other streams.
    """

    turn: TurnContext
    push: EagerPush
    last_link: dict[Stream, int] = attrs.field(factory=dict)
    """The id of the link that last delivered each stream."""
    _served: dict[int, float] = attrs.field(factory=dict)
    """When each link last delivered a bundle that was known to be missing."""

    def on_bundle(self, link_id: int, stream: Stream) -> None:
        """Record that a link delivered a new bundle of `stream`."""
        if len(self.last_link) >= self.turn.config.max_wants and stream not in self.last_link:
            del self.last_link[next(iter(self.last_link))]
        self.last_link[stream] = link_id

    def on_missing_bundle(self, link_id: int) -> None:
        """Record that a link delivered a bundle that was known to be missing."""
        self._served[link_id] = self.turn.now

    def of(self, stream: Stream) -> int | None:
        """Return the link that is likely to deliver the next bundle. Its peer may have stopped pushing the stream."""
        flows = self.push.flows
        link_id = self.last_link.get(stream, 0)
        if link_id in flows and not flows[link_id].eager:
            # The link is lazy because another link delivers the same bundles.
            eager = [link_id for link_id in self._served if link_id in flows and flows[link_id].eager]
            link_id = max(eager, key=self._served.__getitem__, default=0)
        return link_id if link_id in flows else None

    def has_paused(self, link_id: int, seconds: float) -> bool:
        """Return whether a link has delivered no missing bundle for `seconds`."""
        return self._served.get(link_id, 0.0) + seconds <= self.turn.now

    def on_link_lost(self, link_id: int) -> None:
        self._served.pop(link_id, None)
