"""Names the damaged rows of an archive. Readers verify every bundle anyway, so an archive checks only their reports."""

import attrs
from twisted.logger import Logger

from twisted_p2p.core.peer import PeerCore
from twisted_p2p.core.queries import verifier_of
from twisted_p2p.core.wire import BadFrame, Broadcast, bundle_bytes, decode_bundle
from twisted_p2p.net.logs.log_limits import RepeatFilter
lazy from twisted_p2p.nodes.archive.database import StoredRow
lazy from twisted_p2p.nodes.interfaces import LocalNode

REPEAT_INTERVAL = 600.0
"""Seconds until the same row is logged again."""

_log = Logger(namespace="p2p")


def is_authentic(core: PeerCore, frame: Broadcast) -> bool:
    """Return whether the origin of a bundle has signed it for this network."""
    data = bundle_bytes(core.network, *frame.stream, frame.seq, frame.messages)
    return verifier_of(core).verify(frame.origin, data, frame.sig)


def name_of(origin: str, epoch: int, seq: int) -> str:
    """Describe a bundle by the columns of its row."""
    return f"origin {origin[:8]}, epoch {epoch}, seq {seq}"


@attrs.define(eq=False, repr=False)
class DamageLog:
    """Logs the rows that readers report, if they are really damaged."""

    _node: LocalNode
    _repeats: RepeatFilter = attrs.field(factory=lambda: RepeatFilter(REPEAT_INTERVAL), init=False)

    def check(self, row: StoredRow, database: str) -> None:
        """Verify a row of the database with this name, and log how to repair it if that fails."""
        shell = self._node.shell
        try:
            if is_authentic(shell.core, decode_bundle(row.line)):
                return
        except BadFrame:
            pass
        if self._repeats.count(row.number, shell.clock.seconds()):
            # Without the recorded gap, readers would not notice the loss of a stream's last bundle.
            _log.error(
                "A row of the archive is damaged ({name}), and readers cannot get past it. To remove it, run this in "
                "{database}: INSERT INTO p2p_gaps SELECT origin, epoch, seq, seq FROM p2p_bundles "
                "WHERE number = {number}; "
                "DELETE FROM p2p_messages WHERE bundle = {number}; DELETE FROM p2p_bundles WHERE number = {number};",
                name=name_of(row.origin, row.epoch, row.seq),
                database=database,
                number=row.number,
            )
