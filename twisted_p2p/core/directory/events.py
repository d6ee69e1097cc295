"""The upward interface of `core.directory`."""

from typing import Protocol

from twisted_p2p.core.wire import Claim, Record


class DirectoryEvents(Protocol):
    """The notifications and queries from the peer directory to the rest of the core. `EventRouter` implements them."""

    def is_pinned(self, peer: str) -> bool:
        """Return whether a peer must stay in a sample, as neighbours must."""

    def dispute(self, claim: Claim) -> bool:
        """Return whether another peer's claim is to be ignored, because the accused peer is responding."""

    def on_duplicate_identity(self) -> None:
        """Handle a record of ours that we did not create, which means that another process uses our key."""

    def on_record_renewed(self, record: Record, was_alive: bool) -> None:
        """Handle a new record of another live peer, which may have just started.

        Args:
            was_alive: Whether the directory already listed the peer as alive.
        """

    def on_refuted(self) -> None:
        """Handle a wrong update about the local peer, which other peers may have believed."""

    def on_reconnected(self) -> None:
        """Handle the end of a period in which the local peer was cut off."""

    def on_diverse(self) -> None:
        """Handle the known peers starting to span more than one address range."""
