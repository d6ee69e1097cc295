"""Shortens a log's retention while its disk is nearly full, because a full disk would pause the peer."""

import shutil
from collections.abc import Callable
from math import inf
from pathlib import Path

import attrs
from twisted.logger import Logger

from twisted_p2p.core.config import Config

MIN_FREE_BYTES, AMPLE_FREE_BYTES = 2**24, 2**26
"""Free disk space is short below the first value plus the size of the log, but never above the second."""
WARNING_INTERVAL = 86_400.0
_KEPT_SHARE = 0.9
"""The share of the oldest entry's age that each expiry keeps."""

_log = Logger(namespace="p2p")


def _free_bytes(path: Path) -> float:
    try:
        usage = shutil.disk_usage(path.parent)
    except OSError:
        return inf  # The next write reports a failed disk.
    return usage.free if usage.total else inf  # ramfs and some FUSE file systems report no size.


@attrs.define(eq=False, repr=False)
class SpaceGuard:
    """Decides how long the log at `path` may keep its entries."""

    path: Path
    free_bytes: Callable[[Path], float] = _free_bytes
    _warned_at: float = -inf

    def limit(self, config: Config, now: float, oldest: float | None, size: int) -> Config:
        """Return the settings for the next expiry, and warn daily if their age is shortened.

        Args:
            oldest: The arrival time of the oldest entry, or None if the log is empty.
            size: The bytes of the log's bundles.
        """
        if oldest is None or now - oldest <= config.announce_age or not config.has_idle_streams:
            return config
        if self.free_bytes(self.path) >= min(MIN_FREE_BYTES + size, AMPLE_FREE_BYTES):
            return config
        if now >= self._warned_at + WARNING_INTERVAL:
            self._warned_at = now
            _log.warn(
                "The disk of {path} is nearly full, so messages expire early, but not within 12 hours. "
                "Free some space, or lower the retention.",
                path=str(self.path),
            )
        age = _KEPT_SHARE * min(now - oldest, config.retention_age)
        return attrs.evolve(config, retention_age=max(config.announce_age, age))
