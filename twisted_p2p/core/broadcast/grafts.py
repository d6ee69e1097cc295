"""The GRAFTs of a turn: which bundles we ask each link for, and in which streams we are as far as its other end."""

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
    """Collects what to ask each link for, and sends it in as few frames as possible. A GRAFT makes its link eager."""

    turn: Turn
    links: Links
    spread: EagerPush
    promises: Promises
    lateness: Lateness
    asks: dict[int, list[Position]] = attrs.field(factory=dict)
    """What to ask each link for. An empty list: ask its other end only to push bundles to us."""
    level: dict[int, list[Position]] = attrs.field(factory=dict)
    """Streams in which we are as far as the other end. It waits to hear so before it pushes the next bundle."""

    def ask(self, number: int, stream: Stream, position: int) -> None:
        """Ask this link for a stream from this bundle on."""
        self.asks.setdefault(number, []).append((*stream, position))

    def stay_eager(self, link: Link) -> None:
        """Ask this link to push to us, without asking it for a bundle."""
        self.asks.setdefault(link.id, [])

    def tell_level(self, number: int, stream: Stream) -> None:
        """Tell the other end, if its link is eager, that we are as far as it is in this stream, or further."""
        self.promises.void(number, stream)
        self.level.setdefault(number, []).append((*stream, self.spread.positions.of(stream)))

    def send(self) -> None:
        """Send all GRAFTs of this turn. On a lazy link nothing is pushed, so we do not say there how far we are."""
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
