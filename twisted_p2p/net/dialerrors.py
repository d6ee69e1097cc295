"""Records the operating system's errors for failed dials, so that messages to the user can name the cause."""

from __future__ import annotations

import errno

import attrs
from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure

from twisted_p2p.core.actions import Changed, Dial, Met, Reason

ADDRESSES_MAX = 64
"""The maximum number of addresses whose last error is kept. The oldest is evicted first."""
_TOLD = {
    errno.ECONNREFUSED: Met.REFUSED,
    errno.EHOSTUNREACH: Met.NO_WAY,
    getattr(errno, "EHOSTDOWN", errno.EHOSTUNREACH): Met.NO_WAY,
    errno.ENETUNREACH: Met.NO_NETWORK,
    errno.ENETDOWN: Met.NO_NETWORK,
}


@attrs.define
class Misses:
    """The last dial error for each address. It outlives the `Dialer`, which is sometimes replaced."""

    _met: dict[tuple[str, int], Met] = attrs.field(factory=dict)

    def missed(self, failure: Failure, dial: Dial) -> Failure:
        """Record a failed connection attempt. Return the failure, for use as an errback."""
        if not failure.check(CancelledError):
            address = dial.host, dial.port
            self._met.pop(address, None)
            self._met[address] = _TOLD.get(getattr(failure.value, "osError", None), Met.SILENCE)
            if len(self._met) > ADDRESSES_MAX:
                del self._met[next(iter(self._met))]
        return failure

    def was_refused(self, address: tuple[str, int]) -> bool:
        """Return whether the last failed dial to this address was refused: the host is up, but the port is closed."""
        return self._met.get(address) is Met.REFUSED

    def explain(self, changed: Changed) -> Changed:
        """Add the last dial error to a change that reports an unreachable address."""
        met = self._met.get((changed.ip_addr, changed.port))
        is_known = met is not None and changed.reason == Reason.UNREACHABLE.value
        return attrs.evolve(changed, met=met.value) if met is not None and is_known else changed
