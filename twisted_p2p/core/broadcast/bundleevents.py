"""Dispatches bundle events to the components of `core.broadcast`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

import attrs

from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.links.link import Link

if TYPE_CHECKING:
    from twisted_p2p.core.broadcast.catchup import CatchUp
    from twisted_p2p.core.broadcast.flow import LinkFlow
    from twisted_p2p.core.broadcast.promises import Promises
    from twisted_p2p.core.broadcast.receipts import Receipts
    from twisted_p2p.core.broadcast.tree import BroadcastTree


@attrs.define(eq=False, repr=False)
class BundleEvents:
    """Has one method per event, which notifies the affected components in the required order.

    `PeerCore` passes this object to the components that receive and send bundles, and sets its attributes once the
    listeners exist.

    Attributes:
        seek: Contacts the origin of a stream, or another non-neighbour.
    """

    promises: Promises = attrs.field(init=False)
    catchup: CatchUp = attrs.field(init=False)
    tree: BroadcastTree = attrs.field(init=False)
    receipts: Receipts = attrs.field(init=False)
    seek: Callable[[str], None] = attrs.field(init=False)

    def on_log_loaded(self, values: Mapping[str, int]) -> None:
        """Handle the values that were read from the log at start-up."""
        self.receipts.waves.delivered.load(values)

    def on_published(self, stream: Stream, seq: int, groups: list[bytes]) -> None:
        """Handle a bundle that the local peer has built from these message groups."""
        self.receipts.on_published(stream, seq, groups)

    def on_accepted(self, link: Link | None, stream: Stream, seq: int) -> None:
        """Handle the next bundle of a stream. `link` is None if the bundle is our own or was buffered."""
        self.tree.on_accepted(link, stream, seq)
        self.catchup.on_progress(link, stream, seq + 1)

    def on_out_of_order(self, link: Link, stream: Stream, seq: int) -> None:
        """Handle a bundle that arrived out of order."""
        self.catchup.on_out_of_order(link, stream, seq)

    def ends_gap(self, stream: Stream, seq: int) -> bool:
        """Return whether to accept a bundle that follows a gap. If so, `EagerPush.skip_to` has been called."""
        return self.catchup.ends_gap(stream, seq)

    def on_duplicate(self, flow: LinkFlow, stream: Stream, seq: int) -> None:
        """Handle a duplicate bundle from a neighbour."""
        self.promises.mark_kept(flow.link, stream)
        self.promises.on_any_bundle(flow.link)
        self.tree.on_duplicate(flow, stream, seq)
        needless = self.catchup.graft_timeout.on_duplicate(flow.link, stream, seq)
        if needless is not None:
            self.tree.undo_graft(needless)

    def on_not_pushed(self, flow: LinkFlow, stream: Stream) -> None:
        """Handle a new bundle that was not sent on a link because the link is lazy."""
        self.tree.announce(flow, stream)

    def on_stream_forgotten(self, stream: Stream) -> None:
        """Handle the removal of a stream's position."""
        self.catchup.forget(stream)

    def on_unavailable(self, origin: str) -> None:
        """Handle missing bundles of `origin` that no neighbour holds."""
        self.seek(origin)
