"""Addresses that the user has given. A name stands for all its addresses, and some may be our own."""

from __future__ import annotations

import attrs

from twisted_p2p.core.actions import Reason
from twisted_p2p.core.groups import is_address
from twisted_p2p.core.links.link import Address, Attempt, Link, Purpose


@attrs.define(eq=False, repr=False)
class Hints:
    """What is known of the addresses that our user has given.

    Attributes:
        own: where we have found ourselves lately. Not for ever: a name may move, and behind one address that is shared
            out among several peers there is another one the next time.
    """

    own: dict[Address, None] = attrs.field(factory=dict)

    def besides(self, attempt: Attempt) -> tuple[str, ...]:
        """The hosts that are not to be dialled for this address: those that were of no use, and ourselves."""
        for host, port in self.own:
            if port == attempt.address[1]:
                attempt.vain.setdefault(host, Reason.OWN_ADDRESS)
        return tuple(attempt.vain)

    def ended(self, link: Link, reason: Reason) -> None:
        """A link has ended. If the host was of no use, and a name has led to it, that one is to be dialled again."""
        attempt = link.attempt
        if link.purpose is Purpose.INBOUND:
            return
        host, port = attempt.address
        if reason is Reason.OWN_ADDRESS:
            self.own[link.host or host, port] = None
        was_of_use = link.is_open and reason is not Reason.NOT_READY
        is_name = not (attempt.peer or is_address(host))
        is_wanted = not (was_of_use or attempt.is_over)
        attempt.leads_on = is_name and is_wanted and link.host not in ("", *attempt.vain)
        if attempt.leads_on:
            attempt.vain[link.host] = reason

    def why(self, attempt: Attempt, reason: Reason) -> Reason:
        """Why a dial has failed. Where a name has no other host left: what was wrong with the last one, but for us."""
        if reason is not Reason.NO_OTHER_ADDRESS:
            return reason
        others = [why for why in attempt.vain.values() if why is not Reason.OWN_ADDRESS]
        return others[-1] if others else Reason.OWN_ADDRESS
