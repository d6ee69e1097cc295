"""Records in an archive's database who may read its history, and keeps the archive from using it anywhere else.

A network's name does not identify it: a private group and its public namesake have the same one, and so have most main
networks. The database therefore stores an *audience*: "public", "key:FINGERPRINT" or "founder:ID". A group
without a member list is open to its main network, so it has "main:" followed by the audience of that network. Release
1.4.0 has stored "public" for every such group, which therefore does not show that the history is public.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import attrs
from twisted.logger import Logger

from twisted_p2p.core import queries
from twisted_p2p.core.interfaces import has_had_entries
from twisted_p2p.core.invitation import group_of
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.nodes.archive.database import ArchiveDatabase, StoredAudience, WrongDatabase
from twisted_p2p.nodes.node import GroupNode, Node
from twisted_p2p.nodes.waiters import WakeupEvent
from twisted_p2p.store.network_state import fingerprint

PUBLIC, KEY, FOUNDER, MAIN = "public", "key:", "founder:", "main:"
CHECK_INTERVAL = 5.0
"""Seconds between two checks while the archive waits for evidence that it is in the database's network."""

_log = Logger(namespace="p2p")


@attrs.define(eq=False)
class AudienceCheck:
    """Compares the audience of a database with the network or group of its node.

    Args:
        call: runs a database function until it succeeds.

    Attributes:
        wait_reason: what the archive waits for, with the remedy, or None.
        changed: to be notified when the node has joined.
    """

    node: Node
    database: ArchiveDatabase
    call: Callable[[Callable[[], Any]], Awaitable[Any]]
    changed: WakeupEvent
    wait_reason: tuple[str, str] | None = None
    _confirmed: str = ""
    """The audience that the database was last found to have."""
    _has_own_log: bool = False
    """Whether the node's data directory is older than this process, and so has the network of its archived log."""
    _has_shared: bool = False
    """Whether the node had met other peers when the audience was last confirmed."""

    def start(self) -> None:
        """Keep a group from being created before the database is read. Call this once the node is listening."""
        self._has_own_log = has_had_entries(self.node.shell.core.log)
        self._hold_group(f"The archive's database {self.database.name} does not show yet whether it is private.")

    def _hold_group(self, reason: str) -> None:
        if isinstance(self.node, GroupNode):
            self.node.joiner.hold = reason

    @property
    def _main_core(self) -> PeerCore:
        core: PeerCore = (self.node._main_shell if isinstance(self.node, GroupNode) else self.node.shell).core
        return core

    def _audiences(self) -> list[str]:
        """Return the audiences that describe the node's network, starting with the narrowest."""
        own = _audiences_of(self.node.shell.core)
        is_open_group = isinstance(self.node, GroupNode) and own == [PUBLIC]
        return [MAIN + each for each in _audiences_of(self._main_core)] if is_open_group else own

    @property
    def is_confirmed(self) -> bool:
        """Whether the database is known to hold the history of the node's current network."""
        return self._confirmed == self._audiences()[0]

    async def confirm(self, rereads: bool = False) -> None:
        """Wait until `is_confirmed`. Raises WrongDatabase if the node has joined another network than the database's.

        Args:
            rereads: whether the database may have been replaced since the last call.
        """
        had_confirmed, self._confirmed = self._confirmed, "" if rereads else self._confirmed
        while not self.is_confirmed:
            stored: StoredAudience = await self.call(partial(self.database.audience, self.node.peer))
            current = self._audiences()[0]
            if stored.audience == current:
                self._confirmed = current
            elif stored.has_cursor and not (self._has_own_log or had_confirmed):
                # The cursor is from a lost log. After a restart, it would pass the new log off as the archived one.
                await self.call(partial(self.database.write, self.node.peer, [], 0))
            elif self._may_replace(stored, is_running=stored.audience == had_confirmed):
                await self.call(partial(self.database.replace_audience, stored.audience, current))
            else:
                await self.changed.wait(CHECK_INTERVAL)
        self.wait_reason, self._has_shared = None, bool(queries.known_peers(self.node.shell.core))
        self._hold_group("")

    def _may_replace(self, stored: StoredAudience, is_running: bool) -> bool:
        """Return whether the database's network has become the node's, or False to wait. Raises WrongDatabase."""
        node, core, audiences = self.node, self.node.shell.core, self._audiences()
        is_own = stored.has_cursor and self._has_own_log
        if isinstance(node, GroupNode) and (stored.audience or "").startswith(FOUNDER):
            node.joiner.mark_private()
        if stored.audience is None and self._lacks_evidence(stored, core, is_own):
            return False
        self._hold_group("")
        has_joined = core.member_since is not None and self._main_core.member_since is not None
        if not has_joined or (isinstance(node, GroupNode) and not node.joiner.is_member):
            return False  # an invitation may still be rolled back, or be given
        if stored.audience is None:
            return True
        if stored.audience == PUBLIC and audiences[0].startswith(MAIN):
            return not self._lacks_evidence(stored, self._main_core, is_own)
        old, new = stored.audience.removeprefix(MAIN), audiences[0].removeprefix(MAIN)
        was_open_group = group_of(core.network) and (old == PUBLIC or stored.audience.startswith(MAIN))
        if was_open_group and not audiences[0].startswith(MAIN):
            # The joiner has checked that a group with other members has itself become private.
            is_same = stored.is_empty or (is_running and self._has_shared)
        else:
            is_rotated = old.startswith(KEY) and new != PUBLIC and (is_own or is_running)
            is_same = old == PUBLIC or is_rotated or stored.audience in audiences
        if not is_same:
            raise WrongDatabase(
                f"{self.database.name} has the history of {self._describe(stored.audience)}, but this peer is in "
                f"{self._describe(audiences[0])}. Start the archive with an invitation to the former and a new data "
                f"directory, or use another database. {_override_advice(audiences[0])}"
            )
        return True

    def _lacks_evidence(self, stored: StoredAudience, core: PeerCore, is_own: bool) -> bool:
        """Return whether a history of unknown audience may be from another network than that of `core`. Log it once."""
        is_known = is_own or not stored.peers.isdisjoint(queries.known_peers(core))
        lacks_key = self._main_core.lacks_key
        if not stored.peers or (is_known and not lacks_key):
            return False
        if self.wait_reason is None:
            until, remedy = "it meets a peer from that history", "Start such a peer, or give the archive an invitation."
            if lacks_key:
                until, remedy = "it has the network key again", "Start the archive with --network-key-file."
            cause = (
                f"The database {self.database.name} is from an earlier release, and does not record whether its "
                f"history is private. The archive stores and serves nothing until {until}."
            )
            remedy += f" {_override_advice(self._audiences()[0])}"
            self.wait_reason = cause, remedy
            _log.warn("{cause} {remedy}", cause=cause, remedy=remedy)
        return True

    def _describe(self, audience: str) -> str:
        kind = "group" if group_of(self.node.network) else "network"
        if audience.startswith(MAIN):
            return f"a public group in {_describe_audience(audience.removeprefix(MAIN), 'network')}"
        return _describe_audience(audience, kind)


def _audiences_of(core: PeerCore) -> list[str]:
    founder = queries.roster_of(core).enforced_founder
    keys = [KEY + fingerprint(key) for key in queries.network_keys(core)]
    return [FOUNDER + founder.hex()] * bool(founder) + keys or [PUBLIC]


def _describe_audience(audience: str, kind: str) -> str:
    if audience.startswith(FOUNDER):
        return f"the private {kind} of the founder {audience.removeprefix(FOUNDER)[:8]}"
    return f"a public {kind}" if audience == PUBLIC else f"a network with the key {audience.removeprefix(KEY)}"


def _override_advice(audience: str) -> str:
    statement = f"UPDATE p2p_archive SET audience = '{audience}'"  # noqa: S608  # only shown to the operator
    return f"To let all peers here read that history, run this in the database: {statement}"
