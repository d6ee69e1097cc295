"""Spreads and stores the hashes of the names of private groups, which outlast the presence of their members.

The set only grows, and a full one keeps its entries. A peer therefore forwards each hash once, and no member can flush
the others out. Any member can add one, so the set only prevents accidents: a user can override it.
"""

import hashlib
from collections.abc import Iterable, Mapping

import attrs

from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.core.links.link_manager import LinkManager
from twisted_p2p.core.links.link_state import Link
from twisted_p2p.core.overlay.active_view import Overlay
from twisted_p2p.core.turn_context import TurnContext
from twisted_p2p.core.wire.frames import PRIVATE_NAMES_MAX, NodesInNetwork

FORWARD_INTERVAL = 1.0
"""The least seconds between two floods, so that a burst of names does not exceed a neighbour's rate limit."""
_PREFIX = "private group "
"""Log key prefix: a name that is private. Its hash follows."""


def hash_of(name: str) -> str:
    """Return the hash that stands for a group's name."""
    return hashlib.sha256(f"p2p private group\n{name}".encode()).hexdigest()[:16]


@attrs.define(eq=False, repr=False)
class PrivateNames:
    """The hashes that this peer knows."""

    turn: TurnContext
    log: IMessageLog
    links: LinkManager
    overlay: Overlay
    hashes: dict[str, None] = attrs.field(factory=dict)
    _unsent: dict[str, Link | None] = attrs.field(factory=dict)
    """The hashes to flood, each with the link on which it has arrived."""
    _is_pausing: bool = False

    @property
    def is_full(self) -> bool:
        """Whether further hashes are ignored."""
        return len(self.hashes) >= PRIVATE_NAMES_MAX

    def load(self, values: Mapping[str, int]) -> None:
        """Restore the hashes from the log's values."""
        self.hashes = dict.fromkeys(sorted(name.removeprefix(_PREFIX) for name in values if name.startswith(_PREFIX)))

    def add(self, hashes: Iterable[str], source: Link | None = None) -> None:
        """Store and flood the hashes that are new."""
        for each in hashes:
            if each not in self.hashes and not self.is_full:
                self.hashes[each], self._unsent[each] = None, source
                self.log.keep(_PREFIX + each, 1)
        if not self._is_pausing:
            self._flood()

    def on_neighbour_up(self, link: Link) -> None:
        """Send all hashes. They precede the baseline, so a newcomer has them when its join ends."""
        self._send(link, [*self.hashes])

    def _flood(self) -> None:
        unsent, self._unsent = self._unsent, {}
        self._is_pausing = bool(unsent)
        if unsent:
            self.turn.timers.after(FORWARD_INTERVAL, self._flood)
            for link in [*self.overlay.active.values()]:
                self._send(link, [each for each, source in unsent.items() if source is not link])

    def _send(self, link: Link, hashes: list[str]) -> None:
        if hashes:
            self.links.send(link, NodesInNetwork([], private=hashes))
