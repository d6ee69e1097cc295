"""Tracks which stored copies may differ from those of other members, and which have had a gap."""

from collections.abc import Iterable

CHECKED_PEERS = 8
"""The number of members with which a stored copy is compared after an event. One that gains entries starts again."""


class RepairState:
    """The reasons for anti-entropy of the copies that are not open. Without a reason, they cause no traffic.

    Attributes:
        unchecked: the copies that are still to be compared, each with the members that it has been compared with.
        gaps: the copies that may lack writes since a gap, or have gained entries from such a copy.
        unsaved: the names whose membership in `gaps` is not stored yet.
        holders: for some of `gaps`, a member that has the dictionary open.
    """

    def __init__(self) -> None:
        self.unchecked: dict[str, tuple[str, ...]] = {}
        self.gaps: set[str] = set()
        self.unsaved: dict[str, None] = {}
        self.holders: dict[str, str] = {}

    def check(self, names: Iterable[str]) -> None:
        """Start to compare these copies with other members."""
        self.unchecked.update(dict.fromkeys(names, ()))

    def is_due(self, name: str, peer: str) -> bool:
        """Return whether a copy is to be compared with a member."""
        return self.holders.get(name) == peer or (name in self.unchecked and peer not in self.unchecked[name])

    def on_compared(self, name: str, peer: str) -> None:
        """Record that a copy has been compared with a member."""
        if self.holders.get(name) == peer:
            del self.holders[name]
        if self.is_due(name, peer):
            self.unchecked[name] += (peer,)
            if len(self.unchecked[name]) == CHECKED_PEERS:
                del self.unchecked[name]

    def on_gained(self, name: str, has_gap: bool) -> None:
        """Record that a copy has gained entries from another, which other members may lack too."""
        self.check([name])
        if has_gap:
            self.set_gap(name, True)

    def set_gap(self, name: str, has_gap: bool) -> None:
        """Record that a copy may lack writes, or that it is repaired."""
        if has_gap != (name in self.gaps):
            self.gaps ^= {name}
            self.unsaved[name] = None
            self.holders.pop(name, None)

    def forget(self, name: str) -> None:
        """Drop the state of a copy that was deleted."""
        self.set_gap(name, False)
        self.unchecked.pop(name, None)
