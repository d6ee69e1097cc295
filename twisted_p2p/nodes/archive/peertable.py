"""Records the nicknames and metadata of peers in the archive, where they remain after the peers have left."""

from __future__ import annotations

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure

from twisted_p2p.core.directory.entry import ALIVE
from twisted_p2p.errors import P2PError
from twisted_p2p.nodes.archive.database import Database
from twisted_p2p.nodes.archive.worker import Call
from twisted_p2p.nodes.node import Node

EVERY = 10.0
"""Seconds between two scans of the directory."""


@attrs.define(eq=False)
class Census:
    """Writes the metadata of live peers to the database whenever it changes.

    Args:
        call: runs a blocking database function outside the reactor's thread.
    """

    node: Node
    database: Database
    call: Call
    _known: dict[str, str] = attrs.field(factory=dict, init=False)
    """The last stored metadata of each live peer, in its wire encoding."""
    _looking: LoopingCall = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._looking = LoopingCall(self._look)
        self._looking.clock = self.node.shell.clock

    def start(self) -> None:
        """Scan the directory now, and then periodically."""
        self._looking.start(EVERY)

    def stop(self) -> None:
        """Stop scanning."""
        if self._looking.running:
            self._looking.stop()

    def _look(self) -> Deferred[None] | None:
        membership = self.node.shell.core.membership
        here = {peer: entry.record.more for peer, entry in membership.entries.items() if entry.status == ALIVE}
        here[self.node.peer] = membership.about
        news = {peer: self.node.about(peer) for peer, more in here.items() if self._known.get(peer) != more}
        if not news:
            self._known = here
            return None

        def written(result: object) -> None:
            if not isinstance(result, Failure):
                self._known = here
            else:
                result.trap(P2PError)  # the writer reports database outages

        return self.call(lambda: self.database.know(news)).addBoth(written)
