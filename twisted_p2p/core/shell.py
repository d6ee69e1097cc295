"""The interface of a shell, which runs a `PeerCore`: on sockets in `net`, in virtual time in `sim`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import attrs
from zope.interface import Attribute, Interface

from twisted_p2p.core.actions import Actions, Banned, Changed, Deliver, Fork, Gap, Objection, Polled, Seen, Talked
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.core.peer import PeerCore

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

Told = Deliver | Gap | Fork | Changed | Seen | Polled | Talked
"""What an application is told."""


@attrs.define
class Tally:
    """What a shell has counted since it was made.

    Attributes:
        bytes_in, bytes_out: on all links, without encryption.
        relayed: carried between others that can't dial each other.
        refused: links that one of the two ends did not want, by the reason.
        commits, commit_time: of the log, and how many seconds they took together.
    """

    bytes_in: int = 0
    bytes_out: int = 0
    relayed: int = 0
    refused: Counter[Objection] = attrs.field(factory=Counter)
    commits: int = 0
    commit_time: float = 0.0

    def committed(self, seconds: float) -> None:
        """Count a commit of the log, which took so many seconds."""
        self.commits += 1
        self.commit_time += seconds


class IPeerShell(Interface):
    """Runs a PeerCore: stamps the time, performs its actions, keeps its one timer.

    Each shell performs the actions by itself: a `Write` is bytes on a socket in one, and a later arrival in the other.
    """

    core = Attribute("The PeerCore that this shell runs.")
    clock = Attribute("Its IReactorTime.")
    peer = Attribute("The peer's id.")
    port = Attribute("The port that it listens on.")
    listeners = Attribute("Functions that are called, in this order, with all that the application is Told.")
    tally = Attribute("Its Tally.")
    address = Attribute("(host, port) under which others reach this peer.")
    dictionaries = Attribute("Where the entries of dictionaries are stored; None: nowhere.")

    def start() -> None:
        """Listen, and be a network of one, or what the log says; raises CannotListen, LogError."""

    def broadcast(encoded: Sequence[bytes]) -> None:
        """Broadcast groups of messages, each one JSON object as it travels, in this order; raises LogError."""

    def describe(about: str) -> None:
        """Tell everybody what the application says of itself, encoded as in a URL; from the start on, if that is yet
        to come."""

    def run(call: Callable[[PeerCore, float], Actions]) -> None:
        """Call into the core, with the time, and perform what it asks for; raises LogError."""

    def join(addresses: Sequence[tuple[str, int]], genesis: bool = False) -> None:
        """Join through any of `addresses`, retrying until it works. `genesis`: be ready alone, too."""

    def look_around() -> Deferred[list[tuple[str, int]]]:
        """Find out where others of the network may listen near this peer, on its machine or on the local network."""

    def withdraw(address: tuple[str, int]) -> None:
        """Join through this address no more. A newcomer is what it was before."""

    def was_refused(address: tuple[str, int]) -> bool:
        """Whether there is a machine at this address, and no peer, as far as dials have met."""

    def bans() -> list[Banned]:
        """Peers and addresses that are not let in for a while."""

    def lift(subject: str) -> bool:
        """End the ban of a peer or an IP address; whether there was one; raises DataDirError."""

    def invitation(last_day: int, is_founder: bool) -> Invitation:
        """What others need to join the network of this peer; `last_day` as `Invitation` has it. Raises DataDirError.

        `is_founder`: this peer has begun the network.
        """

    def adopt(invitation: Invitation) -> None:
        """Use the name and key of an invitation. Raises JoinError if this peer belongs to another network.

        The shell stores them once the join has succeeded, and restores the previous ones if all addresses of the
        invitation are withdrawn before that.
        """

    def has_joined(invitation: Invitation) -> bool:
        """Whether this peer has already had the name and key of an invitation, so that its expiry does not matter."""

    def mapped(address: tuple[str, int] | None) -> None:
        """A router lets others in at this address, and hands them on to our port; None: no more."""

    def secret(purpose: str) -> bytes:
        """32 bytes that only this peer knows, for this purpose; with the key of the peer they stay the same."""

    def reload() -> None:
        """Read again who may join, and end the links that are not admitted any more; raises AccessError."""

    def leave() -> Deferred[None]:
        """Leave gracefully and close everything, bounded in time."""
