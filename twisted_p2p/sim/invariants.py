"""Groups the invariants of a simulated network, and waits for the network to settle.

Each check takes the running peers to check (`members`) and returns a list of violation messages.
"""

from collections.abc import Callable, Sequence

from twisted_p2p.sim.core_checks import (
    directories_equal,
    lines_drained,
    links_agreed,
    members_known,
    no_frame_withheld,
    no_honest_peer_penalised,
    positions_equal,
    queues_drained,
    views_symmetric,
)
from twisted_p2p.sim.delivery_checks import (
    agreement,
    fifo,
    integrity,
    named_first,
    no_gaps,
    no_invented_gaps,
    no_silent_loss,
    validity,
)
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.result_checks import receipts_accurate
from twisted_p2p.sim.world import World

Check = Callable[[World, Sequence[SimPeer]], list[str]]

ALWAYS: Sequence[Check] = (
    integrity,
    fifo,
    named_first,
    no_silent_loss,
    receipts_accurate,
    no_honest_peer_penalised,
    no_frame_withheld,
)
AT_REST: Sequence[Check] = (
    validity,
    agreement,
    positions_equal,
    directories_equal,
    views_symmetric,
    links_agreed,
    queues_drained,
    lines_drained,
)
UNDER_ATTACK: Sequence[Check] = (validity, agreement, no_gaps, members_known)
"""Replaces `AT_REST` when there are hostile peers, but no other faults that cause gaps."""
UNDER_FAULTS: Sequence[Check] = (validity, agreement, no_invented_gaps, members_known)
"""Replaces `AT_REST` when there are both hostile peers and other faults that cause gaps."""


def violations(world: World, members: Sequence[SimPeer] | None = None, checks: Sequence[Check] = AT_REST) -> list[str]:
    """Return the violations of `ALWAYS` and `checks` among `members` (default: all running honest peers)."""
    counted = world.honest if members is None else members
    return [found for check in (*ALWAYS, *checks) for found in check(world, counted)]


def settles(
    world: World,
    limit: float,
    members: Sequence[SimPeer] | None = None,
    step: float = 0.25,
    checks: Sequence[Check] = AT_REST,
) -> list[str]:
    """Run until `checks` pass, for at most `limit` seconds, and return the remaining violations.

    The checks run every `step` virtual seconds, so a small step costs real time.
    """
    end = world.now + limit
    while not is_at_rest(world, members, checks) and world.now < end:
        world.run(step)
    return violations(world, members, checks)


def is_at_rest(world: World, members: Sequence[SimPeer] | None, checks: Sequence[Check]) -> bool:
    """Return whether `checks` pass. The cheap checks at the end of the list run first.

    `ALWAYS` is skipped, because its violations are permanent.
    """
    counted = world.honest if members is None else members
    return not any(check(world, counted) for check in reversed(checks))
