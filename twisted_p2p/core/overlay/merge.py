"""Merges two networks: a member that is told to join another network meets a peer of it.

The address is a hint. Where nobody of use is there it is enough to be in a network.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.links.link import Address, Attempt, Link, Purpose
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.overlay.overlay import Overlay
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn


@attrs.define(eq=False, repr=False)
class Meeting:
    """Dials addresses until we have met somebody there, or have neighbours anyway."""

    turn: Turn
    links: Links
    overlay: Overlay
    on_done: Callable[[], None]
    _addresses: list[Address] = attrs.field(factory=list)
    """The addresses to dial; empty if there is nobody to meet."""
    _pending: dict[Address, None] = attrs.field(factory=dict)
    """The addresses in `_addresses` that are being dialled."""
    _rounds: int = 0
    _timer: Timer | None = None

    def start(self, addresses: list[Address]) -> None:
        """Dial these addresses; ends in `on_done`, at once if there are none."""
        self._addresses, self._rounds = addresses, 0
        if addresses:
            self._dial()
        else:
            self.done()

    def withdraw(self, address: Address) -> None:
        """Dial this address no more."""
        self._pending.pop(address, None)
        if address in self._addresses:
            self._addresses = [other for other in self._addresses if other != address]
            if not self._pending:
                self._none_met()

    def done(self) -> None:
        """We have met somebody, or have neighbours."""
        self._stop()
        self.on_done()

    def joined(self) -> None:
        """We have a neighbour, whichever way it came."""
        if self._addresses and not self.links.screening.unverified_keys:
            self.done()

    def opened(self, link: Link) -> None:
        """A link has opened."""
        if link.purpose is Purpose.PROBE and link.attempt.address in self._pending:
            self.done()

    def failed(self, attempt: Attempt, reason: str) -> None:
        """A dial has failed, or its link has ended before it was open."""
        if attempt.purpose is not Purpose.PROBE or attempt.address not in self._pending or attempt.leads_on:
            return
        del self._pending[attempt.address]
        if not self._is_connected:
            self.turn.tell(Changed(Kind.RETRY, "", *attempt.address, reason, self._pause()))
        if not self._pending:
            self._none_met()

    @property
    def _is_connected(self) -> bool:
        """Whether we have neighbours. Links that use the previous key do not count while a new key is unverified."""
        return bool(self.overlay.active) and not self.links.screening.unverified_keys

    def _dial(self) -> None:
        self._rounds += 1
        self._pending = dict.fromkeys(self._addresses)
        for address in self._addresses:
            self.links.dial(Purpose.PROBE, address)

    def _none_met(self) -> None:
        """Nobody was there. With neighbours we are in a network, and that is enough; without any we try again."""
        if not self._addresses:
            self._stop()
        elif self._is_connected:
            self.done()
        else:
            self._timer = self.turn.timers.after(self.turn.jitter(self._pause()), self._dial)

    def _pause(self) -> float:
        config = self.turn.config
        return min(config.retry_max, config.retry_first * 2.0 ** min(self._rounds - 1, 30))

    def _stop(self) -> None:
        self._addresses, self._pending = [], {}
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
