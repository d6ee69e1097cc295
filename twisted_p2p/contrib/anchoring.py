"""Links a new process directly to an established one on its host, before its first message.

Discovery joins any one peer. The workers of a process pool start together, so they may join only each other, and their
messages would end with them. They would also take the site's streams for new ones, and fetch them from the beginning.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

from twisted.internet.task import deferLater

from twisted_p2p.core.queries import members_at, neighbour_ids, synced_neighbours
from twisted_p2p.core.shell_interface import IPeerShell

Address = tuple[str, int]

ANCHOR_TIMEOUT = 5.0
"""Seconds after which a process continues without such a link."""
ESTABLISHED_AGE = 60.0
"""Seconds after which any process counts as established. A guess: by then it has links of its own."""
POOL_LINKS = 64
"""The extra neighbours that a process accepts, so that the workers of a pool do not displace each other."""
_POLL_INTERVAL, _DIAL_INTERVAL = 0.01, 0.25
_NO_ANCHOR = (
    "No established process of this site has responded within %g s. This process continues, but its messages may be "
    "lost if it ends before one responds."
)

_log = logging.getLogger("twisted_p2p.contrib")


def choose_anchors(ages: dict[Address, float]) -> list[Address]:
    """Return the established processes: those that are at least half as old as the oldest."""
    least = min(ESTABLISHED_AGE, max(ages.values(), default=0.0) / 2)
    return [address for address, age in ages.items() if age >= least]


async def anchor_join(shell: IPeerShell, anchors: Sequence[Address], has_ended: Callable[[], bool]) -> None:
    """Run beside a join, and make it take the stream positions from an anchor.

    Args:
        has_ended: Returns whether the join has ended. One that found no neighbour has waited for the anchors already.
    """
    shell.core.set_extra_capacity(POOL_LINKS)
    advertised = [(shell.address[0], port) for _, port in anchors]
    shell.run(lambda core, now: core.require_witness([*anchors, *advertised], now))
    while not (neighbour_ids(shell.core) or has_ended()):
        await deferLater(shell.clock, _POLL_INTERVAL)
    if neighbour_ids(shell.core):
        await link_to_anchor(shell, anchors)
    shell.run(lambda core, now: core.require_witness([], now))


async def link_to_anchor(shell: IPeerShell, anchors: Sequence[Address]) -> None:
    """Dial the anchors in turn, until the link to one of them carries broadcasts. Warn after the timeout."""
    began, dials = shell.clock.seconds(), 0
    # In a restart of the site, the anchors may have ended meanwhile.
    while anchors := [each for each in anchors if not shell.was_refused(each)]:
        # A peer on all interfaces is registered with its loopback address, but advertises the same host as this one.
        core, host, waited = shell.core, shell.address[0], shell.clock.seconds() - began
        ids = {peer for each in anchors for peer in members_at(core, each) or members_at(core, (host, each[1]))}
        if ids & synced_neighbours(core):
            return
        if waited >= ANCHOR_TIMEOUT:
            _log.warning(_NO_ANCHOR, ANCHOR_TIMEOUT)
            return
        if waited >= dials * _DIAL_INTERVAL and ids.isdisjoint(neighbour_ids(core)):
            _dial(shell, anchors[dials % len(anchors)])
            dials += 1
        await deferLater(shell.clock, _POLL_INTERVAL)


def _dial(shell: IPeerShell, address: Address) -> None:
    shell.run(lambda core, now: core.link_to(address, now))
