"""Tries each address that a user-given seed name resolves to, skipping our own."""

from __future__ import annotations

import attrs

from twisted_p2p.core.actions import Reason
from twisted_p2p.core.groups import is_address
from twisted_p2p.core.links.link import Address, Attempt, Link, Purpose


@attrs.define(eq=False, repr=False)
class Hints:
    """Tracks the results of dials to the seed addresses that the user has given.

    Attributes:
        own: Addresses that recently led back to this peer. They expire, because a name can move and a load-balanced
            address can lead to another peer next time.
    """

    own: dict[Address, None] = attrs.field(factory=dict)

    def besides(self, attempt: Attempt) -> tuple[str, ...]:
        """Return the hosts to skip for this attempt: those that have failed, and our own."""
        for host, port in self.own:
            if port == attempt.address[1]:
                attempt.vain.setdefault(host, Reason.OWN_ADDRESS)
        return tuple(attempt.vain)

    def ended(self, link: Link, reason: Reason) -> None:
        """Handle a closed link. If it failed and its host was resolved from a name, mark the name for another dial."""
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
        """Return why a dial failed. If a name has no addresses left, use the last failure other than OWN_ADDRESS."""
        if reason is not Reason.NO_OTHER_ADDRESS:
            return reason
        others = [why for why in attempt.vain.values() if why is not Reason.OWN_ADDRESS]
        return others[-1] if others else Reason.OWN_ADDRESS
