"""Limits a peer's upload of file data, and measures the file data that it exchanges with each other peer."""

import math
from collections.abc import Callable

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twisted_p2p.core.bounded_dict import put_bounded

CHUNK_MIN, CHUNK_TIME = 2**7, 0.25
"""With a limit: the minimum size of a write in bytes, and its target duration in seconds at that rate."""
ROUND_TIME = 4.0
"""Seconds in which every waiting upload gets a turn. Writes shrink to achieve this, so that no downloader times out."""
BURST_TIME = 0.5
"""Seconds of unused bandwidth that can be made up for."""
REPLY_WAIT_MAX, DEBT_MAX = 24.0, 2**21
"""A reply that has waited so many seconds is sent on credit, while the total debt is below so many bytes.

A reply can't be split, and its requester asks for smaller ones only after it has seen a slow one. Requests time
out after 30 s.
"""
RATE_TIME = 3.0
"""The time constant of the measured rates, in seconds."""
METERED_PEERS_MAX = 256
"""The maximum number of peers whose traffic is remembered. The longest idle are dropped first."""
METERED_TRANSFERS_MAX = 1_024
"""The same for the transfers, each of one file to or from one peer."""
HISTORY_INTERVAL, HISTORY_LENGTH = 10, 360
"""The seconds per interval of the recorded traffic, and the number of intervals."""
BITMAP_PARTS = "held", "entries", "inventory"
"""The parts that only describe what a holder has. They are polled, and are no progress of a transfer."""


@attrs.define(eq=False, repr=False)
class UploadLimit:
    """The token bucket for all file data that a peer sends. Waiting uploads take turns.

    Attributes:
        rate: Bytes per second; 0 means unlimited. Change it with `set_rate`.
    """

    clock: IReactorTime
    rate: int = 0
    _paid_at: float = -math.inf
    """The time at which all bytes that were charged so far are paid for."""
    _debt: float = 0.0
    """The bytes that were sent on credit. They are repaid from idle time, and from half of the rate."""
    _timers: list[tuple[IDelayedCall, Callable[[], object]]] = attrs.field(factory=list)
    """The timer of each waiting upload, and the function that it calls."""

    def set_rate(self, rate: int) -> None:
        """Change the limit, also for the uploads that are waiting."""
        if rate != self.rate:
            self.rate, self._paid_at, self._debt = rate, -math.inf, 0.0
            for timer, resume in self._timers:
                if timer.active():
                    timer.cancel()
                    resume()

    def fit(self, size: int) -> int:
        """Return how many of `size` bytes an upload may send in one turn."""
        if not self.rate:
            return size
        seconds = min(CHUNK_TIME, ROUND_TIME / (len(self._timers) + 1))
        return min(size, max(CHUNK_MIN, round(self.rate * seconds)))

    def charge(self, size: int, resume: Callable[[], object]) -> IDelayedCall | None:
        """Charge `size` bytes. If the upload must now pause, return the timer that calls `resume`."""
        if not self.rate:
            return None
        now = self.clock.seconds()
        start = max(self._paid_at, now - BURST_TIME)
        debt = max(0.0, self._debt - (start - self._paid_at) * self.rate)
        self._paid_at, self._debt = start + (size + min(size, debt)) / self.rate, max(0.0, debt - size)
        if self._paid_at <= now:
            return None
        timer: IDelayedCall = self.clock.callLater(self._paid_at - now, resume)
        self._timers = [*(each for each in self._timers if each[0].active()), (timer, resume)]
        return timer

    async def admit(self, size: int) -> bool:
        """Wait until a reply of `size` bytes may be sent. Return False if too much data is waiting."""
        deadline = self.clock.seconds() + REPLY_WAIT_MAX
        while size and self.rate:
            if self.clock.seconds() >= deadline:
                has_credit = self._debt < DEBT_MAX
                self._debt += size * has_credit
                return has_credit
            part = self.fit(size)
            size -= part
            await self._pay(part)
        return True

    def _pay(self, size: int) -> Deferred[None]:
        paid: Deferred[None] = Deferred(lambda _: None if timer is None else timer.cancel())
        timer = self.charge(size, lambda: paid.callback(None))
        if timer is None:
            paid.callback(None)
        return paid


@attrs.define
class MeasuredFlow:
    """The file data in one direction: its total in bytes, and an exponential moving average of its rate."""

    total: int = 0
    _rate: float = 0.0
    updated_at: float = -math.inf

    def add(self, size: int, now: float) -> None:
        """Count `size` bytes."""
        self.total, self._rate, self.updated_at = self.total + size, self.rate(now) + size / RATE_TIME, now

    def rate(self, now: float) -> float:
        """Return the recent rate in bytes per second."""
        return self._rate * math.exp(min(0.0, self.updated_at - now) / RATE_TIME)


@attrs.define(eq=False, repr=False)
class TrafficMeter:
    """Measures the file data that was sent to, and received from, each peer."""

    clock: IReactorTime
    sent: dict[str, MeasuredFlow] = attrs.field(factory=dict)
    received: dict[str, MeasuredFlow] = attrs.field(factory=dict)
    uploads: dict[tuple[str, str], MeasuredFlow] = attrs.field(factory=dict)
    """By peer and file id."""
    downloads: dict[tuple[str, str], MeasuredFlow] = attrs.field(factory=dict)
    history: dict[tuple[int, bool], int] = attrs.field(factory=dict)
    """The bytes in each recent interval, by its number and by whether they were sent."""

    def count(self, peer: str, size: int, is_sent: bool, file: str = "") -> None:
        """Count `size` bytes that were sent to `peer`, or received from it. `file` is "" for `BITMAP_PARTS`."""
        now = self.clock.seconds()
        _add(self.sent if is_sent else self.received, peer, size, now, METERED_PEERS_MAX)
        interval = int(now) // HISTORY_INTERVAL, is_sent
        put_bounded(self.history, interval, self.history.get(interval, 0) + size, 2 * HISTORY_LENGTH)
        if file and size:
            _add(self.uploads if is_sent else self.downloads, (peer, file), size, now, METERED_TRANSFERS_MAX)


def _add[K](flows: dict[K, MeasuredFlow], key: K, size: int, now: float, limit: int) -> None:
    flow = flows.get(key) or MeasuredFlow()
    flow.add(size, now)
    put_bounded(flows, key, flow, limit)
