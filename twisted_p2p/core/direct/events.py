"""The upward interface of `core.direct`."""

from collections.abc import Container
from typing import Protocol

from twisted_p2p.core.actions import Reason
from twisted_p2p.core.links.link_state import Link
from twisted_p2p.core.wire import Answer, Ask, Cancel


class MessagingEvents(Protocol):
    """The notifications and queries from direct messaging to the rest of the core. `EventRouter` implements them."""

    def on_handed_over(self, link: Link) -> None:
        """Handle a link that is now dedicated to file pieces or a relay circuit. Its requests need another link."""

    def on_path_lost(self, link: Link, reason: Reason) -> None:
        """Handle the loss of a path for requests and responses, which is either a link or a route through a relay."""

    def on_relayed_frame(self, path: Link, frame: Ask | Answer | Cancel) -> None:
        """Handle a frame that arrived in a relayed message. `path` represents the route through the relay."""

    def on_requests_forgotten(self) -> None:
        """Handle the loss of old request numbers, which would let a relay replay those requests."""

    def relayed_link_to(self, peer: str, exclude: Container[str]) -> Link | None:
        """Return a relayed link to a NATed peer through a connected relay that is not in `exclude`, or None."""

    def relayed_link_along(self, peer: str, relays: tuple[str, ...]) -> Link:
        """Return a relayed link to a live peer along a path that starts with a neighbour."""

    def is_uploading(self, link: Link, size: int) -> bool:
        """Return whether a relayed message of `size` bytes may still be on its way to the relay."""

    def relayed_incarnation(self, link: Link) -> int:
        """Return the remote incarnation to which new messages on a relayed link are addressed."""

    def seal(self, link: Link, frame: Ask | Answer | Cancel, incarnation: int) -> tuple[Link, bytes] | None:
        """Encrypt a frame for a relayed link. Return the link to the relay and the line to send on it, or None."""
