"""Links a new process directly to an established one on its host, before its first message.

Discovery joins any one peer. The workers of a process pool start together, so they may join only each other, and their
messages would end with them. They would also take the site's streams for new ones, and fetch them from the beginning.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from twisted.internet.task import deferLater

from twisted_p2p.core.queries import members_at, neighbour_ids, synced_neighbours
from twisted_p2p.core.shell_interface import IPeerShell

Address = tuple[str, int]

ANCHOR_TIMEOUT = 2.0
"""Seconds after which a process continues without such a link."""
ESTABLISHED_AGE = 60.0
"""Seconds after which any process counts as established. A guess: by then it has links of its own."""
_POLL_INTERVAL, _DIAL_INTERVAL = 0.01, 0.25


def choose_anchors(ages: dict[Address, float]) -> list[Address]:
    """Return the established processes: those that are at least half as old as the oldest."""
    least = min(ESTABLISHED_AGE, max(ages.values(), default=0.0) / 2)
    return [address for address, age in ages.items() if age >= least]


async def anchor_join(shell: IPeerShell, anchors: Sequence[Address], has_ended: Callable[[], bool]) -> None:
    """Run beside a join, and make it take the stream positions from an anchor.

    Args:
        has_ended: Returns whether the join has ended. One that found no neighbour has waited for the anchors already.
    """
    advertised = [(shell.address[0], port) for _, port in anchors]
    shell.run(lambda core, now: core.require_witness([*anchors, *advertised], now))
    while not (neighbour_ids(shell.core) or has_ended()):
        await deferLater(shell.clock, _POLL_INTERVAL)
    if neighbour_ids(shell.core):
        await link_to_anchor(shell, anchors)
    shell.run(lambda core, now: core.require_witness([], now))


async def link_to_anchor(shell: IPeerShell, anchors: Sequence[Address]) -> None:
    """Dial the anchors in turn, until one of them is a neighbour or the timeout has passed."""
    began, dialled = shell.clock.seconds(), set[tuple[Address, str]]()
    while anchors and (waited := shell.clock.seconds() - began) < ANCHOR_TIMEOUT:
        # A peer on all interfaces is registered with its loopback address, but advertises the same host as this one.
        core, host = shell.core, shell.address[0]
        members = {each: members_at(core, each) or members_at(core, (host, each[1])) for each in anchors}
        if synced_neighbours(core) & {peer for peers in members.values() for peer in peers}:
            return
        for address in anchors[: 1 + int(waited / _DIAL_INTERVAL)]:
            for peer in members[address] or [""]:
                if (address, peer) not in dialled:
                    dialled.add((address, peer))
                    _dial(shell, address, peer)
        await deferLater(shell.clock, _POLL_INTERVAL)


def _dial(shell: IPeerShell, address: Address, peer: str) -> None:
    shell.run(lambda core, now: core.meet_member(address, peer, now) if peer else core.meet_discovered([address], now))
