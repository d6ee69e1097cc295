"""Limits the open requests per peer, and the bytes of unverified replies per node."""

from __future__ import annotations

from bisect import insort
from collections import deque

from twisted.internet.defer import Deferred

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.nodes.pull.jobtypes import PullJob

REQUESTS_MAX = 16
"""The maximum number of open requests per peer. A peer accepts 64; the rest is left to the application."""
BULK_MAX = 12
"""The maximum number of open bulk requests per peer, so that a look-up never waits behind stalled transfers."""
BYTES_MAX = 64 * 2**20
"""The maximum total of the reply size limits of all open bulk requests, in bytes."""


@attrs.define(eq=False, repr=False)
class RequestSlot:
    """The permission for one request. `granted` fires when the request may be sent."""

    peer: str
    job: PullJob
    size: int
    granted: Deferred[None] = attrs.field(factory=Deferred)
    is_open: bool = False


@attrs.define(eq=False, repr=False)
class RequestBudget:
    """Queues requests until they fit the limits, the smallest expected reply first."""

    _queued: dict[str, list[RequestSlot]] = attrs.field(factory=dict)
    """By peer: the requests that wait for that peer's limits."""
    _admitted: dict[str, list[RequestSlot]] = attrs.field(factory=dict)
    """By peer: the requests that count towards its limits. They are open, or wait for the byte limit."""
    _waiting: list[RequestSlot] = attrs.field(factory=list)
    """The admitted requests that wait for the byte limit."""
    _bytes: int = 0
    _changed: deque[str] = attrs.field(factory=deque)
    """The peers whose queues have to be checked. The first one is being checked."""

    def reserve(self, peer: str, job: PullJob, max_bytes: int) -> RequestSlot:
        """Queue a request. The caller must `release` the slot, whether or not it was granted."""
        slot = RequestSlot(peer, job, 0 if job.is_lookup else min(max_bytes, BYTES_MAX))
        insort(self._queued.setdefault(peer, []), slot, key=_size)
        self._check(peer)
        return slot

    def release(self, slot: RequestSlot) -> None:
        """End a request, and start those that fit now."""
        if slot.is_open:
            self._bytes -= slot.size
        elif slot in self._waiting:
            self._waiting.remove(slot)
        _discard(self._queued, slot)
        _discard(self._admitted, slot)
        self._check(slot.peer)

    def _check(self, peer: str) -> None:
        self._changed.append(peer)
        # A granted request may fail at once and release its slot. The outer call then continues, without recursion.
        if len(self._changed) > 1:
            return
        while self._changed:
            self._admit(self._changed[0])
            while self._waiting and self._bytes + self._waiting[0].size <= BYTES_MAX:
                slot = self._waiting.pop(0)
                self._bytes += slot.size
                slot.is_open = True
                slot.granted.callback(None)
            self._changed.popleft()

    def _admit(self, peer: str) -> None:
        for slot in [*self._queued.get(peer, ())]:
            others, job = self._admitted.get(peer, []), slot.job
            if len(others) >= REQUESTS_MAX:
                return
            if not job.is_lookup and sum(not each.job.is_lookup for each in others) >= BULK_MAX:
                return  # look-ups sort first, so only bulk requests follow
            if not (job.is_serial and any(each.job.is_serial and each.job.topic == job.topic for each in others)):
                _discard(self._queued, slot)
                self._admitted.setdefault(peer, []).append(slot)
                insort(self._waiting, slot, key=_size)


def _size(slot: RequestSlot) -> int:
    return slot.size


def _discard(by_peer: dict[str, list[RequestSlot]], slot: RequestSlot) -> None:
    slots = by_peer.get(slot.peer, [])
    if slot in slots:
        slots.remove(slot)
        if not slots:
            del by_peer[slot.peer]
