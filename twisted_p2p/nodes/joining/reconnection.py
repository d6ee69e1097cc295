"""Decides whether a call should wait for a link, because a peer that seems alone is about to find the others again.

`core.overlay.redial` makes the dials. A group makes none: it waits for the main network, and then for the peers that
advertise the group there.
"""

# Otherwise, creating a class would load the lazy imports in the annotations of its fields.
from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Protocol

import attrs

from twisted_p2p.core import queries
from twisted_p2p.core.joining import view as join_view
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.errors import LogError
lazy from twisted_p2p.nodes.groups.joining import GroupJoiner

RECONNECT_SECONDS = 5.0
"""How long after a restart requests to all peers wait for the first link. A guess, which allows for a few dials."""
GROUP_REJOIN_SECONDS = 20.0
"""How long a group waits after a long downtime, while a peer has responded in the main network. A restarted member
waits as long for its first link.
"""


class PeerSearch(Protocol):
    """The way in which a lone peer finds the others."""

    @property
    def has_response(self) -> bool:
        """Whether any peer has accepted a connection."""

    def may_succeed(self, elapsed: float) -> bool:
        """Return whether the others may be found in a moment, `elapsed` seconds after a long downtime has ended."""

    def redial(self) -> None:
        """Dial the peers that this peer last knew, if it is alone."""

    def is_redialling(self, waited: float) -> bool:
        """Return whether a peer may still respond, `waited` seconds after `redial`."""


@attrs.define(eq=False, repr=False)
class Reconnection:
    """The return of a peer after a restart or a long downtime.

    Times are by the shell's clock, because the core's time stands still while it is idle.

    Attributes:
        is_surely_alone: Returns whether all other peers have certainly stopped.
        restarted_at: When the peer resumed an earlier membership, or minus infinity.
    """

    _shell: IPeerShell
    search: PeerSearch
    is_surely_alone: Callable[[], bool]
    restarted_at: float = attrs.field(default=-inf, init=False)
    _started_at: float = attrs.field(default=-inf, init=False)

    def on_started(self) -> None:
        """Record that the node has loaded its data, which may take seconds in which no link can open."""
        self._started_at = self._shell.clock.seconds()
        if join_view.has_shared_baseline(self._shell.core):
            self.restarted_at = self._started_at

    @property
    def is_alone(self) -> bool:
        """Whether no other member is alive, or all that the directory lists as alive are known to have ended."""
        core = self._shell.core
        return not queries.directory_of(core).living or (not core.has_company and self.is_surely_alone())

    def should_wait(self, is_early: bool = True) -> bool:
        """Return whether a call should wait, because the directory is empty only because of a long downtime.

        Args:
            is_early: Whether the call has half of its time left. After that, it waits only if a peer has responded,
                because a silent address must not cause a timeout.
        """
        core = self._shell.core
        if not join_view.is_returning(core):
            return False
        is_listed = core.member_since is not None and queries.directory_of(core).living > 0
        if is_listed and core.has_company and not queries.has_joining_neighbour(core):
            return False
        elapsed = self._shell.clock.seconds() - self._started_at
        return self.search.may_succeed(elapsed) and (is_early or self.search.has_response)

    def should_request_wait(self) -> bool:
        """Like `should_wait`, for a request to all peers. That also needs the first link after an ordinary restart."""
        core = self._shell.core
        is_recent = self._shell.clock.seconds() < self.restarted_at + RECONNECT_SECONDS
        expects_link = is_recent and (not core.has_company or queries.has_joining_neighbour(core))
        return (expects_link and not self.is_alone) or self.should_wait()


@attrs.frozen(eq=False, repr=False)
class NetworkSearch:
    """The `PeerSearch` of a peer in the main network."""

    _shell: IPeerShell

    @property
    def has_response(self) -> bool:
        return queries.has_links(self._shell.core)

    def may_succeed(self, elapsed: float) -> bool:
        return elapsed < RECONNECT_SECONDS and join_view.may_find_peers(self._shell.core)

    def redial(self) -> None:
        if not join_view.has_uplink(self._shell.core):
            with suppress(LogError):  # reported by the shell
                self._shell.run(lambda core, now: core.redial_last_peers(now))

    def is_redialling(self, waited: float) -> bool:
        return join_view.is_redialling(self._shell.core, waited)


class MainNetwork(Protocol):
    """The parts of the main network's node that a group's search uses."""

    shell: IPeerShell
    reconnection: Reconnection

    @property
    def is_joining(self) -> bool:
        """Whether the peer is still joining the main network."""


@attrs.frozen(eq=False, repr=False)
class GroupSearch:
    """The `PeerSearch` of a group's peer."""

    _shell: IPeerShell
    _joiner: GroupJoiner
    _main: MainNetwork

    @property
    def has_response(self) -> bool:
        return self._main.reconnection.search.has_response

    def may_succeed(self, elapsed: float) -> bool:
        main = self._main.shell.core
        if elapsed >= GROUP_REJOIN_SECONDS or not self._may_meet_members:
            return False
        awaits_main = self._main.is_joining or self._main.reconnection.should_wait()
        is_dialling = elapsed < RECONNECT_SECONDS and (
            join_view.may_find_peers(main) or join_view.is_join_dialling(main)
        )
        if awaits_main and (is_dialling or self.has_response):
            return True
        return self._joiner.expects_link(main, awaits_retry=True)

    def redial(self) -> None:
        if self._is_alone:
            self._main.reconnection.search.redial()

    def is_redialling(self, waited: float) -> bool:
        if not self._is_alone:
            return False
        return self._main.reconnection.search.is_redialling(waited) or self._joiner.expects_link(self._main.shell.core)

    @property
    def _is_alone(self) -> bool:
        """Whether this peer is a member that knows no live one. Otherwise the call waits for a link anyway."""
        return self._may_meet_members and not queries.directory_of(self._shell.core).living

    @property
    def _may_meet_members(self) -> bool:
        return self._joiner.may_link() or self._joiner.may_rejoin
