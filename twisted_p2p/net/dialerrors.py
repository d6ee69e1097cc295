"""What dials have met that have reached nobody, as the operating system tells it. Users read it in a sentence."""

from __future__ import annotations

import errno

import attrs
from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure

from twisted_p2p.core.actions import Changed, Dial, Met, Reason

ADDRESSES_MAX = 64
"""Addresses of which it is kept what was met there; the oldest goes first."""
_TOLD = {
    errno.ECONNREFUSED: Met.REFUSED,
    errno.EHOSTUNREACH: Met.NO_WAY,
    getattr(errno, "EHOSTDOWN", errno.EHOSTUNREACH): Met.NO_WAY,
    errno.ENETUNREACH: Met.NO_NETWORK,
    errno.ENETDOWN: Met.NO_NETWORK,
}


@attrs.define
class Misses:
    """Keeps for each address what the last dial has met there. It outlives the dialler, which is made anew at times."""

    _met: dict[tuple[str, int], Met] = attrs.field(factory=dict)

    def missed(self, failure: Failure, dial: Dial) -> Failure:
        """A connection could not be made. Returns the failure, as an errback has to."""
        if not failure.check(CancelledError):
            address = dial.host, dial.port
            self._met.pop(address, None)
            self._met[address] = _TOLD.get(getattr(failure.value, "osError", None), Met.SILENCE)
            if len(self._met) > ADDRESSES_MAX:
                del self._met[next(iter(self._met))]
        return failure

    def was_refused(self, address: tuple[str, int]) -> bool:
        """Whether the last dial that has failed there has found a machine on which nobody listens at this port."""
        return self._met.get(address) is Met.REFUSED

    def explain(self, changed: Changed) -> Changed:
        """Add what was met to a change that says that nobody could be reached."""
        met = self._met.get((changed.ip_addr, changed.port))
        is_known = met is not None and changed.reason == Reason.UNREACHABLE.value
        return attrs.evolve(changed, met=met.value) if met is not None and is_known else changed
