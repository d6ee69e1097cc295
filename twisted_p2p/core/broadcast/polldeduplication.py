"""Persists which `ask_all` requests the application has received, to detect duplicates after a restart.

The `age` of a wave is not enough for this: it does not include the time that the wave has spent in transit.
"""

from __future__ import annotations

from collections.abc import Mapping

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.boundeddict import put_bounded
from twisted_p2p.core.interfaces import IMessageLog

MAX_STORED = 500
"""The number of names stored. Only requests from the last seconds before a restart can still be in transit."""
_PREFIX = "question "
"""The prefix of a request's name among the log's values. The value is a serial number."""


@attrs.define(eq=False, repr=False)
class DeliveredPolls:
    """The names of the most recent polls that were delivered to the application, before or after a restart."""

    log: IMessageLog
    _names: dict[str, None] = attrs.field(factory=dict)
    """The oldest name comes first."""
    _serial: int = 0

    def __contains__(self, name: str) -> bool:
        return name in self._names

    def add(self, name: str) -> None:
        """Record a request. The shell commits the log before it notifies the application."""
        self._serial += 1
        self.log.keep(f"{_PREFIX}{name}", self._serial)
        if evicted := put_bounded(self._names, name, None, MAX_STORED, refresh=False):
            self.log.keep(f"{_PREFIX}{evicted[0]}", None)

    def load(self, values: Mapping[str, int]) -> None:
        """Read the names from the log's values."""
        serials = {name.removeprefix(_PREFIX): serial for name, serial in values.items() if name.startswith(_PREFIX)}
        self._names = dict.fromkeys(sorted(serials, key=serials.__getitem__))
        self._serial = max(serials.values(), default=0)
