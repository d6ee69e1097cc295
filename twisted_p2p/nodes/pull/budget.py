"""Limits the open requests per peer, and the bytes of unverified replies per node."""

from __future__ import annotations

from bisect import insort

import attrs
from twisted.internet.defer import Deferred

from twisted_p2p.nodes.pull.job import Job

REQUESTS_MAX = 16
"""Open requests per peer. A peer accepts 64; the rest is left to the application."""
BULK_MAX = 12
"""Open bulk requests per peer, so that a look-up never waits behind stalled transfers."""
BYTES_MAX = 64 * 2**20
"""The sum of the size limits of all open bulk requests."""


@attrs.define(eq=False, repr=False)
class Slot:
    """The permission for one request. `granted` fires when the request may be sent."""

    peer: str
    job: Job
    size: int
    granted: Deferred[None] = attrs.field(factory=Deferred)


@attrs.define(eq=False, repr=False)
class Budget:
    """Queues requests until they fit the limits, the smallest expected reply first."""

    _open: dict[str, list[Slot]] = attrs.field(factory=dict)
    _waiting: list[Slot] = attrs.field(factory=list)
    _bytes: int = 0
    _is_granting: bool = False

    def reserve(self, peer: str, job: Job, max_bytes: int) -> Slot:
        """Queue a request. The caller must `release` the slot, whether or not it was granted."""
        slot = Slot(peer, job, 0 if job.is_lookup else min(max_bytes, BYTES_MAX))
        if self._fits(slot):
            self._grant(slot)
        else:
            insort(self._waiting, slot, key=lambda each: each.size)
        return slot

    def release(self, slot: Slot) -> None:
        """End a request, and start those that fit now."""
        slots = self._open.get(slot.peer, [])
        if slot not in slots:
            self._waiting.remove(slot)
            return
        slots.remove(slot)
        self._bytes -= slot.size
        if not slots:
            del self._open[slot.peer]
        # A granted request may fail at once and release its slot. The outer loop then continues, without recursion.
        if self._is_granting:
            return
        self._is_granting = True
        try:
            while following := next(filter(self._fits, self._waiting), None):
                self._waiting.remove(following)
                self._grant(following)
        finally:
            self._is_granting = False

    def _fits(self, slot: Slot) -> bool:
        slots, job = self._open.get(slot.peer, []), slot.job
        if len(slots) >= REQUESTS_MAX or self._bytes + slot.size > BYTES_MAX:
            return False
        if job.is_serial and any(each.job.is_serial and each.job.topic == job.topic for each in slots):
            return False
        return job.is_lookup or sum(not each.job.is_lookup for each in slots) < BULK_MAX

    def _grant(self, slot: Slot) -> None:
        self._open.setdefault(slot.peer, []).append(slot)
        self._bytes += slot.size
        slot.granted.callback(None)
