"""Commits broadcasts together with their position in the spool, and replays the spool at a start."""

from twisted_p2p.core.actions import Action, Actions
from twisted_p2p.core.peer import PeerCore
lazy from twisted_p2p.store.log.spool import Spool


def broadcast_spooled(spool: Spool | None, core: PeerCore, batches: list[bytes], now: float) -> Actions:
    """Broadcast message batches in a turn that also records how far the spool has reached the log."""
    if spool is not None:
        spool.record_in(core.log)
    return core.broadcast(batches, now)


def replay_spool(spool: Spool | None, core: PeerCore, now: float) -> Actions:
    """Open the spool, and commit the broadcasts that the previous run has accepted but not logged. Raises LogError."""
    actions = list[Action]()

    def commit(batches: list[bytes]) -> None:
        actions.extend(broadcast_spooled(spool, core, batches, now))
        core.log.require_sync()  # A power failure could otherwise bring back both files, after the messages were sent.
        core.log.commit()

    if spool is not None:
        spool.open(core.log_generation, core.config.bundle_bytes, commit)
    return actions
