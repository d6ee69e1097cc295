"""Tombstones: the last positions of forgotten streams.

Peers do not forget a stream at the same moment, and a hostile peer need not forget it at all. So a stream can be
announced again after the local peer has forgotten it. It then resumes at its tombstone instead of at bundle 1.
"""

from __future__ import annotations

from collections.abc import Mapping

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.interfaces import IMessageLog, Stream

MAX_TOMBSTONES = 10_000
"""Above this number, the oldest tombstone is dropped."""
_PREFIX = "tombstone "
"""The prefix of a tombstone's name among the log's values. The origin and the epoch follow."""


@attrs.define(eq=False, repr=False)
class Tombstones:
    """The positions of the most recently forgotten streams. They are never sent to other peers."""

    positions: dict[Stream, int] = attrs.field(factory=dict)
    """The oldest tombstone comes first."""
    _unsaved: dict[Stream, None] = attrs.field(factory=dict)

    def add(self, stream: Stream, position: int) -> None:
        """Record the position of a stream that is being forgotten."""
        self.positions[stream] = position
        self._unsaved[stream] = None
        if len(self.positions) > MAX_TOMBSTONES:
            self.discard(next(iter(self.positions)))

    def discard(self, stream: Stream) -> None:
        """Remove the tombstone of a stream, if it has one."""
        if self.positions.pop(stream, None) is not None:
            self._unsaved[stream] = None

    def load(self, values: Mapping[str, int]) -> None:
        """Read the tombstones from the log's values. The log does not store their order, so sort them by epoch."""
        found = list[tuple[int, str, int]]()
        for name, position in values.items():
            if name.startswith(_PREFIX):
                origin, epoch = name.removeprefix(_PREFIX).split()
                found.append((int(epoch), origin, position))
        self.positions = {(origin, epoch): position for epoch, origin, position in sorted(found)}

    def save(self, log: IMessageLog) -> None:
        """Write the changes since the last call to the log."""
        for stream in self._unsaved:
            log.keep(f"{_PREFIX}{stream[0]} {stream[1]}", self.positions.get(stream))
        self._unsaved.clear()
