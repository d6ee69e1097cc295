"""The exotic failures of the fuzzers that are known and left unfixed. `python -m tests.sim.known_failures` lists them.

A fuzzer prints such a seed as `KNOWN`, and does not fail, so that a new fault stands out. An entry describes a cause as
narrowly as it can, because any change of timing moves that cause to other seeds. Never list a silent loss, or a fault
that documented use and one or two everyday events can cause.
"""

import re
from collections.abc import Callable, Sequence

import attrs

from twisted_p2p.core.config import LAN
from twisted_p2p.sim.fault_plan import FaultPlan

Remedy = Callable[[FaultPlan], FaultPlan]

ENDED_DURING_JOIN = "all older receivers have ended during its join"
WAITS_FOR_LEAVING = "it has waited for a receiver whose exit is slow"
"""The texts with which the checkers name a cause that they have established."""


@attrs.frozen
class KnownFailure:
    """One cause.

    Attributes:
        fuzzers: The fuzzers in which it can occur.
        pattern: A regular expression that every violation of the seed must match.
        remedies: Changes that each remove a part of the cause. Each must change the plan, and make it pass.
    """

    name: str
    fuzzers: tuple[str, ...]
    cause: str
    pattern: str
    remedies: tuple[Remedy, ...] = ()


def _without(step: str) -> Remedy:
    return lambda plan: attrs.evolve(plan, steps=tuple(each for each in plan.steps if not each.what.startswith(step)))


def _with_default_wants(plan: FaultPlan) -> FaultPlan:
    return attrs.evolve(plan, config=attrs.evolve(plan.config, max_wants=LAN.max_wants))


def _with_default_neighbours(plan: FaultPlan) -> FaultPlan:
    limits = {"active_target": LAN.active_target, "active_max": LAN.active_max}
    return attrs.evolve(plan, config=attrs.evolve(plan.config, **limits))


def _with_logs_that_outlast_a_search(plan: FaultPlan) -> FaultPlan:
    if plan.feed is None or plan.feed.cover >= plan.config.gap_patience:
        return plan
    count = round(2 * plan.config.gap_patience * plan.feed.rate)
    return attrs.evolve(plan, config=attrs.evolve(plan.config, retention_count=count))


KNOWN_FAILURES = (
    KnownFailure(
        "searches that displace each other",
        ("broadcast_fuzz",),
        "With few neighbours and logs that cover less time than a search, most peers are behind at once. They take "
        "each other's places at the sender, and each gets one gap after another.",
        r"^stall: after \d+ s beside a feed, <.*> is \d+ s behind$",
        (_with_default_neighbours, _with_logs_that_outlast_a_search),
    ),
    KnownFailure(
        "evicted stream",
        ("release_fuzz", "lines_fuzz", "reach_fuzz"),
        "With `max_wants=10`, a peer evicts a middle stream of a sender, and the first bundle of the next stream has "
        "expired. The streams then arrive out of order, without a loss.",
        r"^fifo: <.*> received the streams of \w+ out of order$",
        (_with_default_wants,),
    ),
    KnownFailure(
        "search after a new address",
        ("swarm_fuzz",),
        "Just after its address has changed, a receiver finds only a holder that corrupts a file. The fetch raises "
        "`FolderIncomplete` and writes nothing wrong, and a later fetch succeeds.",
        r"^incomplete: the fetch of \w+ failed: FolderIncomplete\(.*No live peer has this version of the file",
        (_without("new address"), _without("corrupts")),
    ),
    KnownFailure(
        "corrupt holder beside slow, small disks",
        ("swarm_fuzz",),
        "The only complete holder corrupts its data, while the receivers' disks are small and slow, and one pauses. A "
        "fetch raises `FolderIncomplete` for a small file, and writes nothing wrong.",
        r"^incomplete: the fetch of \w+ failed: FolderIncomplete\(.*No live peer has this version of the file",
        tuple(map(_without, ("corrupts", "small disks", "slow disk", "disk spins up"))),
    ),
    KnownFailure(
        "warning after a restart of all workers",
        ("site_fuzz",),
        "All old workers end while the first new one joins. It warns of a gap for messages from before its start, and "
        "misses none that were meant for it.",
        rf"This process has missed messages of another.*\({ENDED_DURING_JOIN}\)$",
    ),
    KnownFailure(
        "confirmation from a leaving receiver",
        ("site_fuzz",),
        "A stalled process prolongs the exit of a receiver, which confirms nothing meanwhile. A call that all "
        "receivers confirm returns when that one has left, and loses nothing.",
        rf"\(group_discard, .* has taken [\d.]+ s \({WAITS_FOR_LEAVING}\)$",
    ),
)


def find(
    module: str, violations: Sequence[str], plan: FaultPlan | None = None, play: Callable | None = None
) -> KnownFailure | None:
    """Return the entry that explains all violations of a seed. `plan` and `play` are needed to try remedies."""

    def is_cured_by(remedy: Remedy) -> bool:
        return plan is not None and remedy(plan) != plan and not play(remedy(plan)).violations

    for known in KNOWN_FAILURES:
        is_match = module.rpartition(".")[2] in known.fuzzers and all(re.search(known.pattern, v) for v in violations)
        if is_match and all(map(is_cured_by, known.remedies)):
            return known
    return None


def report(
    module: str, violations: Sequence[str], command: str, plan: FaultPlan | None = None, play: Callable | None = None
) -> bool:
    """Print a failed seed if its cause is known, and return whether it is."""
    if known := find(module, violations, plan, play):
        print(f"KNOWN ({known.name}): {command}", flush=True)
    return known is not None


if __name__ == "__main__":
    for each in KNOWN_FAILURES:
        print(f"- {each.name} ({', '.join(each.fuzzers)}): {each.cause}")
