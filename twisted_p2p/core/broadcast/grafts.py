"""Batches a turn's GRAFT frames: requests for bundles, and notices that we have caught up in a stream."""

from __future__ import annotations

import attrs

from twisted_p2p.core.broadcast.flow import Flow
from twisted_p2p.core.broadcast.grafttimeout import Lateness
from twisted_p2p.core.broadcast.promises import Promises
from twisted_p2p.core.broadcast.push import EagerPush
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.links.link import Link
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Graft, Position


@attrs.define(eq=False, repr=False)
class Grafts:
    """Batches the requests for each link into as few frames as possible. A GRAFT makes its link eager."""

    turn: Turn
    links: Links
    spread: EagerPush
    promises: Promises
    lateness: Lateness
    asks: dict[int, list[Position]] = attrs.field(factory=dict)
    """The requests for each link. An empty list only asks the neighbour to push new bundles."""
    level: dict[int, list[Position]] = attrs.field(factory=dict)
    """For each link, the streams in which we have caught up. The neighbour waits for this notice before it pushes
    again.
    """

    def ask(self, number: int, stream: Stream, position: int) -> None:
        """Request a stream on a link, from `position` onwards."""
        self.asks.setdefault(number, []).append((*stream, position))

    def stay_eager(self, link: Link) -> None:
        """Ask the neighbour to push new bundles, without requesting a particular bundle."""
        self.asks.setdefault(link.id, [])

    def tell_level(self, number: int, stream: Stream) -> None:
        """Notify the neighbour, if its link is eager, that we are level or ahead in this stream."""
        self.promises.void(number, stream)
        self.level.setdefault(number, []).append((*stream, self.spread.positions.of(stream)))

    def send(self) -> None:
        """Send this turn's GRAFTs. Links that stay lazy get no catch-up notices, because nothing is pushed on them."""
        asks, self.asks, level, self.level = self.asks, {}, self.level, {}
        for number in (*asks, *(number for number in level if number not in asks)):
            flow = self.spread.flows.get(number)
            if flow is not None and (flow.eager or number in asks):
                self._send(flow, [*asks.get(number, []), *level.get(number, [])])

    def _send(self, flow: Flow, positions: list[Position]) -> None:
        size = self.turn.config.page
        if not flow.eager:
            self.lateness.made_eager(flow.link)
        for begin in range(0, max(1, len(positions)), size):
            self.turn.counts["grafts"] += 1
            self.links.send(flow.link, Graft(positions[begin : begin + size], flow.graft()))
