"""Tells the parts of `core.broadcast` what happens to bundles."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

import attrs

from twisted_p2p.core.interfaces import Stream
from twisted_p2p.core.links.link import Link

if TYPE_CHECKING:
    from twisted_p2p.core.broadcast.catchup import CatchUp
    from twisted_p2p.core.broadcast.flow import Flow
    from twisted_p2p.core.broadcast.promises import Promises
    from twisted_p2p.core.broadcast.receipts import Receipts
    from twisted_p2p.core.broadcast.tree import Tree


@attrs.define(eq=False, repr=False)
class BundleEvents:
    """One method for each event, which tells all parts concerned, in the order that they need.

    `PeerCore` gives this object to the parts that take and send bundles, and sets the attributes below once it has made
    the parts that are told.

    Attributes:
        seek: gets in touch with the origin of a stream, or with another peer that is no neighbour.
    """

    promises: Promises = attrs.field(init=False)
    catchup: CatchUp = attrs.field(init=False)
    tree: Tree = attrs.field(init=False)
    receipts: Receipts = attrs.field(init=False)
    seek: Callable[[str], None] = attrs.field(init=False)

    def log_loaded(self, values: Mapping[str, int]) -> None:
        """The peer has started, and has read these values from its log."""
        self.receipts.waves.delivered.load(values)

    def published(self, stream: Stream, seq: int, groups: list[bytes]) -> None:
        """We have made a bundle of these groups of messages."""
        self.receipts.published(stream, seq, groups)

    def accepted(self, link: Link | None, stream: Stream, seq: int) -> None:
        """We have taken the next bundle of a stream. `link`: None if we made the bundle, or had held it back."""
        self.tree.accepted(link, stream, seq)
        self.catchup.progressed(link, stream, seq + 1)

    def arrived_early(self, link: Link, stream: Stream, seq: int) -> None:
        """A bundle has come before those that precede it in its stream."""
        self.catchup.arrived_early(link, stream, seq)

    def ends_gap(self, stream: Stream, seq: int) -> bool:
        """Whether to take a bundle although those before it can't be had; then `EagerPush.skip_to` has been called."""
        return self.catchup.ends_gap(stream, seq)

    def came_again(self, flow: Flow, stream: Stream, seq: int) -> None:
        """A neighbour has sent a bundle that we had."""
        self.promises.kept(flow.link, stream)
        self.promises.serves(flow.link)
        self.tree.duplicate(flow, stream, seq)
        needless = self.catchup.lateness.came_again(flow.link, stream, seq)
        if needless is not None:
            self.tree.give_back(needless)

    def not_pushed(self, flow: Flow, stream: Stream) -> None:
        """A stream has moved, and its new bundle is not sent on this link, since the link is lazy."""
        self.tree.moved(flow, stream)

    def forgotten(self, stream: Stream) -> None:
        """The position of a stream has been dropped."""
        self.catchup.forget(stream)

    def nobody_has(self, origin: str) -> None:
        """No neighbour holds what we lack of this origin."""
        self.seek(origin)
