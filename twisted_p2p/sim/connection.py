"""The state of a simulated TCP connection."""

from collections.abc import Callable

import attrs

from twisted_p2p.sim.access_lines import LineTransfer

TRANSFER_BYTES = 2**14
"""A pipe with more unread bytes is in a transfer: data or its acknowledgements arrive all the time."""


@attrs.define(eq=False)
class SimPipe[PeerT]:
    """One direction of a connection. `due` is the arrival time of the last write."""

    reader: PeerT
    number: int
    due: float = 0.0
    unread: int = 0
    congested: bool = False
    closed: bool = False
    is_reset: bool = False
    """Whether the writer's close reaches the reader as a reset, instead of an end of file."""
    paused_until: float = 0.0
    """The time until which the reader has paused reading."""
    held: list[Callable[[], object]] = attrs.field(factory=list)
    """The data that has arrived while reading is paused."""
    progress_at: float = 0.0
    """When the reader last received a line, or was notified of an incomplete one."""
    transfer: LineTransfer | None = None
    """Carries the data if the hosts have limited lines."""

    def is_full(self, window: int) -> bool:
        """Return whether the writer should wait, for its reader or for its line."""
        return self.unread > window or (self.transfer is not None and self.transfer.is_full)


@attrs.define(eq=False)
class SimConnection[PeerT]:
    """A simulated TCP connection. `ends[0]` leads to the dialler, and `ends[1]` to the listener."""

    ends: tuple[SimPipe[PeerT], SimPipe[PeerT]]

    def into(self, link: int) -> SimPipe[PeerT]:
        """Return the inbound pipe of the peer whose number for this connection is `link`."""
        return self.ends[0] if self.ends[0].number == link else self.ends[1]

    def out_of(self, link: int) -> SimPipe[PeerT]:
        """Return the outbound pipe of the peer whose number for this connection is `link`."""
        return self.ends[1] if self.ends[0].number == link else self.ends[0]
