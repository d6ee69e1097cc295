"""The monotonic clock of a simulated peer, which may drift."""

from __future__ import annotations

from twisted_p2p.sim.virtualclock import VirtualClock

_ROUNDING = 1e-6
"""The maximum rounding error of a drifting clock, in seconds.

A float that holds a Unix timestamp is no more precise than this.
"""


class SteadyClock:
    """A monotonic clock that matches the world's time until it is made to drift."""

    def __init__(self, world: VirtualClock) -> None:
        self._world = world
        self._gained, self._drift, self._drifts_since = 0.0, 0.0, world.now

    def drift(self, rate: float) -> None:
        """Gain `rate` seconds per second from now on."""
        self._gained = self.seconds() - self._world.now
        self._drift, self._drifts_since = rate, self._world.now

    def seconds(self) -> float:
        """Return the clock's current reading."""
        return self._world.now + self._gained + self._drift * (self._world.now - self._drifts_since)

    def when(self, reads: float) -> float:
        """Return the world's time at which the clock shows `reads`.

        The result may be slightly late, to allow for floating-point rounding.
        """
        if not (self._drift or self._gained):
            return reads
        ahead = reads - self._gained - self._drifts_since
        return self._drifts_since + (ahead / (1 + self._drift) + _ROUNDING if self._drift else ahead)
