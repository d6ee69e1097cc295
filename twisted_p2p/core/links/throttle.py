"""Limits the rate of a link with token buckets. A link that exceeds it is read more slowly, or ended."""

from __future__ import annotations

import attrs

from twisted_p2p.core.buckets import Bucket
from twisted_p2p.core.config import Config
from twisted_p2p.core.wire import (
    AskNodesToConnect,
    AskRandomNode,
    Digest,
    Frame,
    GiveNodesInNetwork,
    Graft,
    NodeConnAddr,
    Ping,
    Prune,
    Roots,
    Shuffle,
)

_LOCAL = frozenset(
    [
        AskNodesToConnect,
        AskRandomNode,
        Digest,
        GiveNodesInNetwork,
        Graft,
        NodeConnAddr,
        Ping,
        Prune,
        Roots,
        Shuffle,
        type(None),  # an unknown title
    ]
)
"""Frames that a peer sends of its own accord, to us alone: for so many of them it is to blame. What it floods or
answers depends on others."""


@attrs.define(eq=False, repr=False)
class Pace:
    """What one link has sent lately. Lines of a peer that is no neighbour count several times."""

    _lines: Bucket
    _bytes: Bucket
    _control: Bucket
    _control_bytes: Bucket
    _local: Bucket
    _talk: Bucket

    @classmethod
    def of(cls, config: Config, now: float) -> Pace:
        """The pace of a new link."""
        settings = (
            (config.lines_burst, config.lines_rate),
            (config.bytes_burst, config.bytes_rate),
            (config.control_burst, config.control_rate),
            (config.control_bytes_burst, config.control_bytes_rate),
            (config.requests_burst, config.requests_rate),
            (config.control_burst, config.control_rate),
        )
        return cls(*(Bucket(burst, rate) for burst, rate in settings))

    def read(self, lines: int, size: int, now: float) -> float:
        """Count lines that were read, and their bytes. Returns for how many seconds to read nothing more."""
        return max(self._lines.spend(lines, now), self._bytes.spend(size, now))

    def control(self, lines: int, size: int, now: float) -> float:
        """Count those of the lines that were no bundles. Returns for how many seconds to read nothing more."""
        return max(self._control.spend(lines, now), self._control_bytes.spend(size, now))

    def talk(self, lines: int, now: float) -> float:
        """Count those of the lines that were for us alone. Returns for how many seconds to read nothing more. A
        stranger may send as many of these as a neighbour."""
        return self._talk.spend(lines, now)

    def is_flooding(self, frame: Frame | None, now: float) -> bool:
        """Whether the other end sends too many frames like this one."""
        return type(frame) in _LOCAL and self._local.spend(1, now) > 0
