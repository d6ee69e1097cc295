"""Per-origin quotas. When the log is full, origins that exceed their share lose bundles first."""

from __future__ import annotations

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.config import Config
from twisted_p2p.core.interfaces import Stream


@attrs.define(eq=False, repr=False)
class OriginUsage:
    """One origin's usage of the log: its streams, and the number and total bytes of its bundles."""

    origin: str
    streams: dict[Stream, None] = attrs.field(factory=dict)
    count: int = 0
    size: int = 0
    has_grown: bool = False
    """Whether the origin may exceed its share, because it has grown since it was last found to be within it."""

    def exceeds_share(self, config: Config, by_count: bool = True, by_size: bool = True) -> bool:
        """Return whether the origin exceeds its share of the count limit (`by_count`) or the byte limit (`by_size`)."""
        share = config.retention_share
        return (by_count and self.count > share * config.retention_count) or (
            by_size and self.size > share * config.retention_bytes
        )


@attrs.define(eq=False, repr=False)
class OriginShares:
    """Tracks the usage of all origins."""

    _usages: dict[str, OriginUsage] = attrs.field(factory=dict)
    _grown: list[OriginUsage] = attrs.field(factory=list)

    def add_stream(self, stream: Stream) -> OriginUsage:
        """Add a stream to its origin, and return the origin's usage."""
        usage = self._usages.get(stream[0])
        if usage is None:
            usage = self._usages[stream[0]] = OriginUsage(stream[0])
        usage.streams[stream] = None
        return usage

    def remove_stream(self, stream: Stream, usage: OriginUsage) -> None:
        """Remove a stream from its origin."""
        del usage.streams[stream]
        if not usage.streams:
            del self._usages[usage.origin]

    def mark_grown(self, usage: OriginUsage) -> None:
        """Mark an origin for checking by `over_share`. Call this when it grows while `has_grown` is False."""
        usage.has_grown = True
        self._grown.append(usage)

    def over_share(self, config: Config) -> list[OriginUsage]:
        """Return the origins that exceed their share by count or bytes, largest in bytes first."""
        found = list[OriginUsage]()
        for usage in self._grown:
            usage.has_grown = usage.exceeds_share(config)
            if usage.has_grown:
                found.append(usage)
        self._grown = found
        return sorted(found, key=lambda usage: (-usage.size, usage.origin))

    def clear(self) -> None:
        self._usages.clear()
        self._grown.clear()
