"""One connection, as the core sees it: its purpose, the peer at the other end, and its state."""

from __future__ import annotations

import enum

import attrs

from twisted_p2p.core.actions import Reason
from twisted_p2p.core.links.throttle import Pace
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.wire import Record

Address = tuple[str, int]


class Purpose(enum.Enum):
    """Why a link was made."""

    INBOUND = enum.auto()
    GENESIS = enum.auto()  # join steps 1 and 2
    CONTACT = enum.auto()  # join step 3
    NEIGHBOUR = enum.auto()
    PROBE = enum.auto()
    BACK = enum.auto()  # whether a neighbour that has dialled us can be dialled
    TALK = enum.auto()  # to say something to this very peer
    PIECES = enum.auto()  # to ask for pieces of files, and for nothing else
    GIVE = enum.auto()  # to give them to somebody who can't dial us
    DOOR = enum.auto()  # to have a door bring us together with a peer that can't be dialled


_REFUSALS = (Reason.NOT_ADMITTED, Reason.FOREIGN_LAN, Reason.UNVERIFIED_KEY)
FOR_PIECES = (Purpose.PIECES, Purpose.GIVE)
APART = (*FOR_PIECES, Purpose.DOOR)
"""Links that we make for one of these purposes are used for nothing else."""


@attrs.define(eq=False, repr=False)
class Attempt:
    """Why an address is dialled.

    Attributes:
        peer: the one that is expected there, if any.
        began: when.
        vain: hosts that its name has led to, and that were of no use, and why.
        leads_on: the name is dialled once more, for another host.
        is_over: our user does not want us to go there any more.
        call: by which name a door knows the attempt to reach a peer behind it, if the dial is for that.
        source: the local port from which we dial, and which other dials may share; 0: any such port; None: any port.
        is_arranged: a door brings us together with the peer, which expects us. If that fails, it speaks against nobody.
        is_known_only: in an open network, the link is closed unless a known peer answers.
    """

    purpose: Purpose
    address: Address
    peer: str = ""
    began: float = 0.0
    vain: dict[str, Reason] = attrs.field(factory=dict)
    leads_on: bool = False
    is_over: bool = False
    call: str = ""
    source: int | None = None
    is_arranged: bool = False
    is_known_only: bool = False


@attrs.define(eq=False, repr=False)
class Handshake:
    """What the two ends of a link need to prove who they are. Only `core.links` uses it.

    Attributes:
        nonce, their_nonce: what each end has drawn by chance.
        exporter: what only this connection has, if the connection itself provides that, as TLS does.
        deadline: when the link has to be open.
    """

    nonce: str = ""
    their_nonce: str = ""
    exporter: str = ""
    deadline: Timer | None = None

    def binding(self, is_inbound: bool) -> str:
        """What only this connection has: both ends know it, and no other connection will have the same."""
        if self.exporter:
            return self.exporter
        nonces = (self.their_nonce, self.nonce) if is_inbound else (self.nonce, self.their_nonce)
        return "nonces {} {}".format(*nonces)


@attrs.define(eq=False, repr=False)
class Timing:
    """How soon the other end of a link answers a ping, and what may delay its next answer. `core.links` keeps it.

    Attributes:
        answered_at: when it last answered one.
        trip: seconds there and back; infinite before it has answered.
        ahead: seconds by which our clock is at least ahead of the other end's; negative if it is behind; None if the
            other end has not told its date.
        payload: bytes of bundles and messages, to it and from it, since it last answered.
        unread: bytes of control frames that it may not have read yet.
    """

    answered_at: float = float("-inf")
    trip: float = float("inf")
    ahead: float | None = None
    payload: int = 0
    unread: int = 0

    def has_read_all(self) -> None:
        """The other end has worked through all that was written to it."""
        self.unread = self.payload = 0


@attrs.define(eq=False, repr=False)
class Link:
    """One connection. `peer`: who is at its other end, as soon as HELLO says so; proven once `is_open`."""

    id: int
    attempt: Attempt
    host: str = ""
    """The address at its other end; "" if the shell does not know it."""
    ports: tuple[int, int] = (0, 0)
    """Our port, and that at the other end; 0 if the shell does not know it."""
    since: float = 0.0
    """When the connection came about."""
    peer: str = ""
    proven: str = ""
    """Whose key the other end holds, if the connection itself has proven that: then nobody needs to say #PROOF."""
    key: bytes = attrs.field(default=b"", repr=False)
    """The network key that the other end has proven to have; b"" in an open network."""
    record: Record | None = None
    baseline: bool = False
    """Whether the other end can give a baseline of positions."""
    seen: str = ""
    """Our address, as the other end sees it."""
    is_open: bool = False
    is_neighbour: bool = False
    """Whether the peer at the other end is a neighbour. Only `core.overlay` sets this, `is_drawn` and `is_asked`."""
    is_drawn: bool = False
    """Whether we chose this neighbour for its address range, so that our neighbours are in many ranges."""
    is_asked: bool = False
    """Whether we have asked the other end to become our neighbour."""
    congested: bool = False
    end: Reason | None = None
    """Why the link ends, from the moment when we or the other end decide that; None as long as it is in use."""
    pace: Pace | None = None
    """Limits what the other end may send; None before it has sent anything."""
    talks: int = 0
    """How many conversations use the link: open questions to the other peer, and open questions of it. The link stays
    as long as there is one."""
    kept_until: float = 0.0
    """The link stays at least until this time, for the next conversation."""
    rests_until: float = 0.0
    """Nothing is read from the link before this time, since the other end has sent too much."""
    linger: Timer | None = None
    """Ends the link if it is of no use by then."""
    handshake: Handshake = attrs.field(factory=Handshake)
    timing: Timing = attrs.field(factory=Timing)

    def wrote(self, size: int) -> None:
        """Count bytes of payload that were written to the link, or came from it."""
        self.timing.payload += size

    def begin_talk(self) -> None:
        """A conversation begins to use the link."""
        self.talks += 1

    def end_talk(self, kept_until: float) -> None:
        """A conversation has ended; keep the link until this time for the next one."""
        self.talks -= 1
        self.kept_until = kept_until

    def keep(self, until: float) -> None:
        """Keep the link until this time, though we have no conversation on it ourselves: we pass on those of others."""
        self.kept_until = until

    def has_baseline(self) -> None:
        """The other end can give a baseline from now on."""
        self.baseline = True

    @property
    def binding(self) -> str:
        """What only this connection has, as text."""
        return self.handshake.binding(self.purpose is Purpose.INBOUND)

    @property
    def purpose(self) -> Purpose:
        """Why the link was made."""
        return self.attempt.purpose

    def has_answered(self, reason: Reason) -> bool:
        """Whether it ended since one of the two does not admit the other: then the peer that we expected is there.

        A connection that proves another peer is no sign of that.
        """
        return reason in _REFUSALS and self.proven in ("", self.attempt.peer)
