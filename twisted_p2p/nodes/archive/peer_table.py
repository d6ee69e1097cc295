"""Records the nicknames and metadata of peers in the archive, where they remain after the peers have left."""

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure

from twisted_p2p.core.directory.peer_entry import ALIVE
from twisted_p2p.core.queries import directory_of
from twisted_p2p.errors import P2PError
from twisted_p2p.nodes.archive.database import ArchiveDatabase
from twisted_p2p.nodes.archive.database_thread import BlockingCall
from twisted_p2p.nodes.node import Node

SCAN_INTERVAL = 10.0
"""Seconds between two scans of the directory."""


@attrs.define(eq=False)
class PeerTableWriter:
    """Writes the metadata of live peers to the database whenever it changes.

    Args:
        call: runs a blocking database function outside the reactor's thread.
    """

    node: Node
    database: ArchiveDatabase
    call: BlockingCall
    _known: dict[str, str] = attrs.field(factory=dict, init=False)
    """The last stored metadata of each live peer, in its wire encoding."""
    _scan_loop: LoopingCall = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._scan_loop = LoopingCall(self._scan)
        self._scan_loop.clock = self.node.shell.clock

    def start(self) -> None:
        """Scan the directory now, and then periodically."""
        self._scan_loop.start(SCAN_INTERVAL)

    def stop(self) -> None:
        """Stop scanning."""
        if self._scan_loop.running:
            self._scan_loop.stop()

    def _scan(self) -> Deferred[None] | None:
        membership = directory_of(self.node.shell.core)
        live = {peer: entry.record.more for peer, entry in membership.entries.items() if entry.status == ALIVE}
        live[self.node.peer] = membership.about
        changed = {peer: self.node.about(peer) for peer, more in live.items() if self._known.get(peer) != more}
        if not changed:
            self._known = live
            return None

        def written(result: object) -> None:
            if not isinstance(result, Failure):
                self._known = live
            else:
                result.trap(P2PError)  # the writer reports database outages

        return self.call(lambda: self.database.store_metadata(changed)).addBoth(written)
