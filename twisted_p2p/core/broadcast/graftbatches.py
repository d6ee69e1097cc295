"""Batches a turn's GRAFT frames: requests for bundles, and notices that we have caught up in a stream."""

from __future__ import annotations

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.broadcast.bundleforwarding import EagerPush
from twisted_p2p.core.broadcast.grafttimeout import GraftTimeout
from twisted_p2p.core.broadcast.linksendstate import LinkFlow
from twisted_p2p.core.broadcast.unfulfilledannouncements import Promises
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.links.linkmanager import LinkManager
from twisted_p2p.core.links.linkstate import Link
from twisted_p2p.core.turncontext import TurnContext
from twisted_p2p.core.wire import Graft, Position


@attrs.define(eq=False, repr=False)
class GraftBatcher:
    """Batches the requests for each link into as few frames as possible. A GRAFT makes its link eager."""

    turn: TurnContext
    links: LinkManager
    push: EagerPush
    promises: Promises
    graft_timeout: GraftTimeout
    requests: dict[int, list[Position]] = attrs.field(factory=dict)
    """The requests for each link. An empty list only asks the neighbour to push new bundles."""
    level: dict[int, list[Position]] = attrs.field(factory=dict)
    """For each link, the streams in which we have caught up. The neighbour waits for this notice before it pushes
    again.
    """

    def request(self, link_id: int, stream: Stream, position: int) -> None:
        """Request a stream on a link, from `position` onwards."""
        self.requests.setdefault(link_id, []).append((*stream, position))

    def request_eager(self, link: Link) -> None:
        """Ask the neighbour to push new bundles, without requesting a particular bundle."""
        self.requests.setdefault(link.id, [])

    def notify_level(self, link_id: int, stream: Stream) -> None:
        """Notify the neighbour, if its link is eager, that we are level or ahead in this stream."""
        self.promises.cancel(link_id, stream)
        self.level.setdefault(link_id, []).append((*stream, self.push.positions.of(stream)))

    def send(self) -> None:
        """Send this turn's GRAFTs. Links that stay lazy get no catch-up notices, because nothing is pushed on them."""
        requests, self.requests, level, self.level = self.requests, {}, self.level, {}
        for link_id in (*requests, *(link_id for link_id in level if link_id not in requests)):
            flow = self.push.flows.get(link_id)
            if flow is not None and (flow.eager or link_id in requests):
                self._send(flow, [*requests.get(link_id, []), *level.get(link_id, [])])

    def _send(self, flow: LinkFlow, positions: list[Position]) -> None:
        size = self.turn.config.page
        if not flow.eager:
            self.graft_timeout.on_made_eager(flow.link)
        for begin in range(0, max(1, len(positions)), size):
            self.turn.counts["grafts"] += 1
            self.links.send(flow.link, Graft(positions[begin : begin + size], flow.graft()))
