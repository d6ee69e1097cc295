"""Limits how often a peer connects to addresses that others have named.

Anybody may sign a record with any address in it, and everybody who believes it dials that. So what such dials can do to
a machine that is no peer is bounded, whatever the number of records: by address range and in all.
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
    """Counts the dials that find nobody, or another one than was expected; one that finds its peer costs nothing.

    Those to our own range and to this machine, where a network may live wholly, are not counted.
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
        """Whether anybody of our network can be there. A peer with a public address expects no others at private ones.

        So nobody has us look for what is behind our own firewall.
        """
        is_within = is_address(host) and not is_public(host) and is_public(self.own_host())
        return not (is_nobodys(host) or is_within)

    def may_any(self) -> bool:
        """Whether not too many dials of all were in vain."""
        return self._in_all.has("", self.turn.now)

    def may(self, host: str) -> bool:
        """Whether not too many dials to this host's range were in vain."""
        now = self.turn.now
        return self._is_near(host) or (self.may_any() and self._of_range.has(range_of(host)[1], now))

    def begun(self, host: str) -> None:
        """A dial counts as in vain until it has found the peer that we expect there."""
        if not self._is_near(host):
            self._of_range.take(range_of(host)[1], self.turn.now)
            self._in_all.take("", self.turn.now)

    def found(self, host: str) -> None:
        """The dial has found the expected peer."""
        if not self._is_near(host):
            self._of_range.give_back(range_of(host)[1])
            self._in_all.give_back("")

    def expire(self) -> None:
        """Forget what counts for nothing any more."""
        self._of_range.expire(self.turn.now)

    def _is_near(self, host: str) -> bool:
        return is_this_machine(host) or range_of(host) == range_of(self.own_host())


@attrs.frozen
class _Pause:
    """For how long an address is left alone at which the peer that we expected was not found, or not admitted.

    Attributes:
        until: when it may be dialled again.
        seconds: how long that is; the next pause is twice as long.
        has_answered: a peer was there, and one of us only did not admit the other.
    """

    until: float
    seconds: float
    has_answered: bool
    failed_at: float


@attrs.define(eq=False, repr=False)
class Dials:
    """The addresses from records of other peers: which are being dialled, and which are not to be dialled for a
    while."""

    turn: Turn
    ration: Ration
    _under_way: dict[Address, str] = attrs.field(factory=dict)
    """The addresses that are being dialled, and the peer that we expect at each."""
    _pauses: dict[Address, _Pause] = attrs.field(factory=dict)

    def may(self, address: Address) -> bool:
        """Whether an address may be dialled: not twice at once, nor soon after it was in vain, nor over the ration.

        It makes no difference who is said to be there: nobody can make us dial one address, or one address range, again
        and again.
        """
        pause = self._pauses.get(address)
        is_free = address not in self._under_way and (pause is None or pause.until <= self.turn.now)
        return is_free and self.ration.may(address[0])

    def may_any(self) -> bool:
        """Whether not too many dials of all were in vain."""
        return self.ration.may_any()

    def was_in_vain(self, record: Record) -> bool:
        """Whether a peer's address was dialled in vain not long ago, and none was there that only did not admit us."""
        pause = self._pauses.get((record.ip_addr, record.port))
        return pause is not None and pause.until > self.turn.now and not pause.has_answered

    def is_dialling(self, record: Record) -> bool:
        """Whether the address in this record is being dialled, in search of the peer of this record."""
        return self._under_way.get((record.ip_addr, record.port)) == record.peer

    def is_dialling_any(self) -> bool:
        """Whether any address is being dialled."""
        return bool(self._under_way)

    def begin(self, attempt: Attempt) -> bool:
        """Note that an address is to be dialled; whether that makes sense."""
        self._under_way[attempt.address] = attempt.peer
        self.ration.begun(attempt.address[0])
        return self.ration.is_sensible(attempt.address[0])

    def end(self, attempt: Attempt, found: bool, has_answered: bool = False) -> None:
        """A dial has ended.

        Pauses double as long as an address is tried again and again; one that is not tried any more is forgotten.
        """
        if not attempt.address[0]:
            return  # a door has joined two connections, and nobody has dialled an address
        self._under_way.pop(attempt.address, None)
        if found or has_answered:
            self.ration.found(attempt.address[0])
        now, config = self.turn.now, self.turn.config
        kept = {address: pause for address, pause in self._pauses.items() if now < pause.until + config.redial_max}
        before = kept.pop(attempt.address, None)
        # A dial during which we stood still ourselves proves nothing.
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
        """Forget all pauses, since our rules who may join have changed: any address may be dialled again at once."""
        self._pauses = {}

    def expire(self) -> None:
        """Forget what counts for nothing any more."""
        self.ration.expire()
