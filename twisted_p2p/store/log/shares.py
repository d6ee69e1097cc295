"""Per-origin quotas. When the log is full, origins that exceed their share lose bundles first."""

from __future__ import annotations

import attrs

from twisted_p2p.core.config import Config
from twisted_p2p.core.interfaces import Stream


@attrs.define(eq=False, repr=False)
class Part:
    """One origin's usage of the log: its streams, and the number and total bytes of its bundles."""

    origin: str
    streams: dict[Stream, None] = attrs.field(factory=dict)
    count: int = 0
    size: int = 0
    has_grown: bool = False
    """Whether the origin may exceed its share, because it has grown since it was last found to be within it."""

    def is_over(self, config: Config, is_many: bool = True, is_big: bool = True) -> bool:
        """Return whether the origin exceeds its share of the count limit (`by_count`) or the byte limit (`by_size`)."""
        share = config.retention_share
        return (is_many and self.count > share * config.retention_count) or (
            is_big and self.size > share * config.retention_bytes
        )


@attrs.define(eq=False, repr=False)
class Shares:
    """Tracks the usage of all origins."""

    _parts: dict[str, Part] = attrs.field(factory=dict)
    _grown: list[Part] = attrs.field(factory=list)

    def enter(self, stream: Stream) -> Part:
        """Add a stream to its origin, and return the origin's usage."""
        part = self._parts.get(stream[0])
        if part is None:
            part = self._parts[stream[0]] = Part(stream[0])
        part.streams[stream] = None
        return part

    def leave(self, stream: Stream, part: Part) -> None:
        """Remove a stream from its origin."""
        del part.streams[stream]
        if not part.streams:
            del self._parts[part.origin]

    def grew(self, part: Part) -> None:
        """Mark an origin for checking by `over_share`. Call this when it grows while `has_grown` is False."""
        part.has_grown = True
        self._grown.append(part)

    def payers(self, config: Config) -> list[Part]:
        """Return the origins that exceed their share by count or bytes, largest in bytes first."""
        found = list[Part]()
        for part in self._grown:
            part.has_grown = part.is_over(config)
            if part.has_grown:
                found.append(part)
        self._grown = found
        return sorted(found, key=lambda part: (-part.size, part.origin))

    def clear(self) -> None:
        self._parts.clear()
        self._grown.clear()
