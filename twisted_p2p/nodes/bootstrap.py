"""Finds the others without an address: on this machine, or near it. If nobody is there, it begins the network."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from twisted.logger import Logger

from twisted_p2p.core.actions import Changed, Kind, Reason
from twisted_p2p.core.directory.entry import FAILED, LEFT, PeerEntry
from twisted_p2p.core.hosts import PORT, address_text
from twisted_p2p.core.shell import IPeerShell
from twisted_p2p.errors import LogError
from twisted_p2p.nodes.wording import nobody_here

Address = tuple[str, int]
USUAL = ("127.0.0.1", PORT)
"""Where a genesis on this machine listens, unless it was told otherwise. It is tried first."""
GRACE = 3.0
"""Seconds for which peers near this one are waited for."""
SOON = 0.5
"""Seconds until somebody who is near is called again."""
AGAIN = 5.0
"""Seconds until a peer that is still alone looks once more. A peer with company does so, too, after ever longer pauses:
others may have found company at the same time, or their network may have been down."""
SELDOM, SELDOM_EACH = 600.0, 6.0
"""The longest pause of a peer with company, in seconds, and how much of it there is for each other peer, since all that
are near answer."""
_REFUSALS = {
    reason.value
    for reason in (
        Reason.WRONG_VERSION,
        Reason.NOT_ADMITTED,
        Reason.NO_TLS,
        Reason.OTHER_DIRECTORY,
        Reason.WRONG_CLOCK,
        Reason.BANNED,
        Reason.TOO_MANY,
    )
}
"""Reasons of a peer that is there, and does not let this one in. Whoever meets one has made a mistake, and is told.

A peer of another network is no such case: there may be several networks on one machine.
"""

_log = Logger()


class Search:
    """What one peer does to find the others, until it has company.

    First it tries the usual address, as a newcomer. If nobody lets it in there, it looks for peers near it. It begins
    the network, and at once meets those that it has found. They may have begun it in the same moment: equal peers
    merge, and each hears the first words of the others.

    Attributes:
        is_on: whether it looks for somebody.
        has_begun: whether this peer has begun a network, and is still alone there.
        is_first: whether this peer has found nobody, so that the network is its own.
        is_refused: whether nobody was found but a peer that does not let this one in.
    """

    def __init__(
        self, shell: IPeerShell, join: Callable[[Sequence[Address], bool], object], done: Callable[[], object]
    ) -> None:
        """Nothing happens before `begin`.

        Args:
            join: has the peer join through these addresses. The second argument is True if it is to begin a network,
                and to meet whoever is there.
            done: called once the peer is in a network: with others, if there are any.
        """
        self._shell, self._join, self._done = shell, join, done
        self.is_on = self.has_begun = self.is_refused = self.is_first = False
        self._others: Sequence[Address] = ()
        """Where peers near this one listen."""
        self._reason: str | None = None
        """Why nobody has let this peer in at the usual address; None: that is not known yet."""
        self._late = 0.0
        """When nobody is waited for any more."""
        self._timer: Any = None
        self._is_known_only = False
        """Whether discovery runs in addition to given addresses, and must not merge open networks."""

    @property
    def is_surely_alone(self) -> bool:
        """Whether none of the others that this peer knows runs any more.

        That is not sure if the machine of one of them does not answer: it may only be slow, or cut off for a while.
        """
        core = self._shell.core
        if not self.has_begun or self._others or core.links.by_id or core.links.dials.is_dialling_any():
            return False
        return all(
            self._is_gone(entry)
            for peer, entry in core.membership.entries.items()
            if peer != core.peer and entry.status != LEFT
        )

    def _is_gone(self, entry: PeerEntry) -> bool:
        """Whether a peer was not found where it was, though its machine runs."""
        core, record = self._shell.core, entry.record
        if not core.membership.where.can_dial(record):
            return False
        is_away = entry.status == FAILED or core.links.dials.was_in_vain(record)
        is_local = core.membership.is_local(record.ip_addr)
        return is_away and (is_local or self._shell.was_refused((record.ip_addr, record.port)))

    def begin(self) -> None:
        """Look for the others. A peer that is alone in its network looks again at once."""
        if self.has_begun:
            self._set_timer(0.0, self._look)
        elif not self.is_on:
            self.stop()
            self.is_on, self.is_refused, self._reason = True, False, None
            # If nobody is there, the system says so at once. Somebody who is there may be busy, and is waited for.
            self._join([USUAL], False)

    def discover_members(self, delay: float) -> None:
        """Run discovery in addition to given addresses, from `delay` seconds on.

        The user has said which network is meant, so in an open network only known peers are accepted.
        """
        self._is_known_only = True
        self._look_for_strangers(delay)

    def stop(self) -> None:
        """Look no more, since the peer stops."""
        self._set_timer(None)
        self.is_on = self.has_begun = self._is_known_only = False

    def end(self) -> None:
        """Look no more, but at the usual address."""
        if self.has_begun:
            self._join([USUAL], True)
        self.stop()
        self._forget(self._others)

    def told(self, changed: Changed) -> None:
        """Something has changed. What comes of it waits for the next turn, since the shell is still at work."""
        if not self.is_on:
            if changed.kind is Kind.LINK_DOWN and self._timer is not None:
                self._shell.clock.callLater(0.0, self._look_for_new_company)
            return
        if changed.kind in (Kind.READY, Kind.LINK_UP):
            self._shell.clock.callLater(0.0, self._look_for_company)
        elif changed.kind is Kind.RETRY and (changed.ip_addr, changed.port) == USUAL and not self.has_begun:
            if self._reason is None:
                self._late = self._shell.clock.seconds() + GRACE
                self._set_timer(0.0, self._look)
            self._reason = changed.reason

    def _set_timer(self, seconds: float | None, call: Callable[[], object] = bool) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None if seconds is None else self._shell.clock.callLater(seconds, call)

    def _look_for_company(self) -> bool:
        """End the search if this peer is in a network with others. Returns whether it is."""
        core = self._shell.core
        has_company = self.is_on and core.has_company and core.member_since is not None
        if has_company:
            self.end()
            self._look_for_strangers(AGAIN)
            self._done()
        return has_company

    def _look_for_new_company(self) -> None:
        """Look soon if this peer has lost all others."""
        if not self.is_on and self._timer is not None and not self._shell.core.has_company:
            self._look_for_strangers(AGAIN)

    def _look_for_strangers(self, pause: float) -> None:
        """After a pause, meet those who are near, and not in the same network. The next pause is twice as long."""

        def meet(others: Sequence[Address]) -> None:
            if self.is_on or self._timer is None:
                return
            if self._is_known_only:
                self._probe(others)
                return
            self._forget(self._others)
            self._others = [address for address in others if not self._shell.core.membership.where.at(*address)]
            if self._others:
                self._call()
                # They are being dialled. For later, the usual address is enough.
                self._join([USUAL], True)

        def look() -> None:
            core = self._shell.core
            longest = max(SELDOM, core.membership.living * SELDOM_EACH) if core.has_company else AGAIN
            self._look_for_strangers(min(2 * pause, longest))
            self._shell.look_around().addCallback(meet)

        self._set_timer(pause, look)

    def _probe(self, addresses: Sequence[Address]) -> None:
        """Dial discovered addresses once. A connected peer skips those that its directory has."""
        known = self._shell.core
        fresh = [each for each in addresses if not (known.has_company and known.membership.where.at(*each))]
        if fresh:
            with contextlib.suppress(LogError):  # reported by the shell; the next round tries again
                self._shell.run(lambda core, now: core.meet_discovered(fresh, now))

    def _forget(self, addresses: Iterable[Address]) -> None:
        """Others may listen there by now."""
        for address in addresses:
            if address != USUAL:
                self._shell.withdraw(address)

    # --- near this peer

    def _look(self) -> None:
        """Find out who is near."""
        if not self._look_for_company():
            self._shell.run(lambda core, now: core.be_equal(now))
            self._set_timer(AGAIN, self._look)
            self._shell.look_around().addCallback(self._found)

    def _found(self, others: Sequence[Address]) -> None:
        """Peers of our network listen there, or did so a moment ago."""
        if not self.is_on:
            return
        gone, self._others = {*self._others} - {*others}, others
        if self._reason == Reason.NOT_READY.value:
            self._others = [*others, USUAL]
        if self.has_begun:
            self._forget(gone)
            self._call()
        elif self._others or self._reason not in _REFUSALS:
            self._meet()
        else:
            self.is_refused = True

    def _call(self) -> None:
        """Begin the network, if there is none yet, and call somebody at the usual address, and somebody near."""
        self._join([USUAL], True)
        if self._others:
            self._join(self._others, True)

    def _meet(self) -> None:
        """Begin the network, and call those who are near, until one answers or it is late."""
        if self._look_for_company():
            return
        core, is_late = self._shell.core, self._shell.clock.seconds() >= self._late
        if core.membership.living and not is_late:
            # Peers that this one knows from earlier are being called by the core.
            self._set_timer(SOON, self._meet)
            return
        self._call()
        # Somebody may be just letting this peer in. Then the core does not begin a network.
        self.has_begun = core.member_since is not None
        if not self.has_begun or (self._others and not is_late):
            self._set_timer(SOON, self._meet)
            return
        self.is_first = not core.membership.living
        known = core.membership.living or len(core.membership.departed())
        said = nobody_here(core.network, self._shell.address, known)
        if not known and self._reason == Reason.WRONG_NETWORK.value:
            said += f" The peer at {address_text(*USUAL)} is in another one."
        # By default Python shows only warnings of a library.
        _log.warn("{said}", said=said, is_news=True)
        self._set_timer(AGAIN, self._look)
        self._done()
