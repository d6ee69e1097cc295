"""Keeps the table of peers of an archive: who is who, also after they have left."""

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
"""Seconds between two looks at the directory."""


@attrs.define(eq=False)
class Census:
    """Writes what the peers that are here say about themselves, when that is news.

    Args:
        call: calls what waits for the database.
    """

    node: Node
    database: Database
    call: Call
    _known: dict[str, str] = attrs.field(factory=dict, init=False)
    """What each peer that is here said when that was written last, as it travels."""
    _looking: LoopingCall = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._looking = LoopingCall(self._look)
        self._looking.clock = self.node.shell.clock

    def start(self) -> None:
        """Look at once, and again and again."""
        self._looking.start(EVERY)

    def stop(self) -> None:
        """Write nothing more."""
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
                result.trap(P2PError)  # The writer tells that the database is away.

        return self.call(lambda: self.database.know(news)).addBoth(written)
