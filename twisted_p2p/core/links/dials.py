"""Rate limits and backoff for dials to addresses learned from other peers.

Any peer can sign a record with an arbitrary address, which every other peer then dials. These limits, per address range
and in total, bound the traffic that can be directed at a third party, regardless of the number of records.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

from twisted_p2p.core.buckets import TokenBuckets
from twisted_p2p.core.directory.ranges import range_of
from twisted_p2p.core.groups import is_address, is_nobodys, is_public, is_this_machine
from twisted_p2p.core.links.link import Address, Attempt
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Record


@attrs.define(eq=False, repr=False)
class Ration:
    """Rate-limits dials that fail or reach an unexpected peer. Successful dials are free.

    Dials to our own range and to this machine are exempt, because a whole network may be located there.
    """

    turn: Turn
    own_host: Callable[[], str]
    _of_range: TokenBuckets = attrs.field(init=False)
    _in_all: TokenBuckets = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        config = self.turn.config
        self._of_range = TokenBuckets(config.vain_dials_burst, config.vain_dials_interval)
        self._in_all = TokenBuckets(config.vain_dials_total_burst, config.vain_dials_total_interval)

    def is_sensible(self, host: str) -> bool:
        """Return whether a member could be at `host`. A peer with a public address expects none at private addresses.

        This prevents other peers from making us scan the network behind our firewall.
        """
        is_within = is_address(host) and not is_public(host) and is_public(self.own_host())
        return not (is_nobodys(host) or is_within)

    def may_any(self) -> bool:
        """Return whether the total limit on failed dials allows another dial."""
        return self._in_all.has("", self.turn.now)

    def may(self, host: str) -> bool:
        """Return whether the total limit and the limit of the host's range allow another dial."""
        now = self.turn.now
        return self._is_near(host) or (self.may_any() and self._of_range.has(range_of(host)[1], now))

    def begun(self, host: str) -> None:
        """Charge a dial as failed until it reaches the expected peer."""
        if not self._is_near(host):
            self._of_range.take(range_of(host)[1], self.turn.now)
            self._in_all.take("", self.turn.now)

    def found(self, host: str) -> None:
        """Refund a dial that has reached the expected peer."""
        if not self._is_near(host):
            self._of_range.give_back(range_of(host)[1])
            self._in_all.give_back("")

    def expire(self) -> None:
        """Drop the state of ranges whose allowance has fully recovered."""
        self._of_range.expire(self.turn.now)

    def _is_near(self, host: str) -> bool:
        return is_this_machine(host) or range_of(host) == range_of(self.own_host())


@attrs.frozen
class _Pause:
    """The backoff for an address at which the expected peer was not found, or admission failed.

    Attributes:
        until: When the address may be dialled again.
        seconds: The length of this backoff. The next is twice as long.
        has_answered: Whether the peer responded, and only admission failed.
    """

    until: float
    seconds: float
    has_answered: bool
    failed_at: float


@attrs.define(eq=False, repr=False)
class Dials:
    """Tracks dials in progress and backoffs for the addresses in other peers' records."""

    turn: Turn
    ration: Ration
    _under_way: dict[Address, str] = attrs.field(factory=dict)
    """The expected peer at each address that is being dialled."""
    _pauses: dict[Address, _Pause] = attrs.field(factory=dict)

    def may(self, address: Address) -> bool:
        """Return whether `address` may be dialled: no dial is in progress, and no backoff or rate limit applies.

        The expected peer is irrelevant, so that forged records cannot cause repeated dials to one address or range.
        """
        pause = self._pauses.get(address)
        is_free = address not in self._under_way and (pause is None or pause.until <= self.turn.now)
        return is_free and self.ration.may(address[0])

    def may_any(self) -> bool:
        """Return whether the total limit on failed dials allows another dial."""
        return self.ration.may_any()

    def was_in_vain(self, record: Record) -> bool:
        """Return whether the record's address is in backoff after a failure other than refused admission."""
        pause = self._pauses.get((record.ip_addr, record.port))
        return pause is not None and pause.until > self.turn.now and not pause.has_answered

    def is_dialling(self, record: Record) -> bool:
        """Return whether a dial for this peer to its record's address is in progress."""
        return self._under_way.get((record.ip_addr, record.port)) == record.peer

    def is_dialling_any(self) -> bool:
        return bool(self._under_way)

    def begin(self, attempt: Attempt) -> bool:
        """Register a dial, and return whether its address is plausible."""
        self._under_way[attempt.address] = attempt.peer
        self.ration.begun(attempt.address[0])
        return self.ration.is_sensible(attempt.address[0])

    def end(self, attempt: Attempt, found: bool, has_answered: bool = False) -> None:
        """Record the outcome of a dial.

        The backoff doubles while an address keeps failing. An address that is no longer tried is forgotten.
        """
        if not attempt.address[0]:
            return  # a relay circuit involves no dialled address
        self._under_way.pop(attempt.address, None)
        if found or has_answered:
            self.ration.found(attempt.address[0])
        now, config = self.turn.now, self.turn.config
        kept = {address: pause for address, pause in self._pauses.items() if now < pause.until + config.redial_max}
        before = kept.pop(attempt.address, None)
        # A failure that overlaps a local stall is no evidence.
        if not (found or self.turn.health.stood_still_since(attempt.began)):
            seconds = min(2 * before.seconds if before else config.redial_first, config.redial_max)
            kept[attempt.address] = _Pause(now + seconds, seconds, has_answered, now)
        self._pauses = kept

    def shorten_pause(self, record: Record) -> None:
        """Reduce the backoff for an unreachable address to its first step. The next failure continues the doubling."""
        address = record.ip_addr, record.port
        pause = self._pauses.get(address)
        if pause is not None and not pause.has_answered:
            until = pause.failed_at + self.turn.config.redial_first
            self._pauses[address] = attrs.evolve(pause, until=min(pause.until, until))

    def forgive(self) -> None:
        """Clear all backoffs, because the admission rules have changed."""
        self._pauses = {}

    def expire(self) -> None:
        """Drop expired rate limit state."""
        self.ration.expire()
