"""Runs a scenario until its network settles, and reports the outcome."""

from collections import Counter
from collections.abc import Sequence
from hashlib import sha256

import attrs

from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.scenario_helpers import InvariantViolated
from twisted_p2p.sim.scenarios import SCENARIOS
from twisted_p2p.sim.world import START_TIME, World

MAX_VIOLATIONS_SHOWN = 10
"""The maximum number of violations to print. The rest are only counted."""


@attrs.frozen
class ScenarioOutcome:
    """The result of a run.

    Attributes:
        happened: The virtual time at which the scenario ended.
        rested: The virtual time at which the network settled, or the limit expired.
        limit: The seconds that the network had to settle.
    """

    world: World
    violations: list[str]
    happened: float
    rested: float
    limit: float


def play(name: str, peers: int, seed: int, at_home: float = 0.0) -> ScenarioOutcome:
    """Run a scenario, and continue until the network settles or the scenario's time limit expires."""
    world = World(seed, at_home=at_home)
    try:
        limit = SCENARIOS[name](world, peers)
    except InvariantViolated as error:
        return ScenarioOutcome(world, [str(violation) for violation in error.args], world.now, world.now, 0.0)
    happened = world.now
    found = settles(world, limit)
    return ScenarioOutcome(world, found, happened, world.now, limit)


def fingerprint(world: World) -> str:
    """Return a hash of the application events of all peers, and of the time at which the network settled."""
    whole = sha256()
    for peer in world.peers:
        for bundle in peer.received:
            whole.update(f"{peer.name} {bundle.origin} {bundle.epoch} {bundle.seq}\n".encode())
        for event in (*peer.changes, *peer.gaps):
            whole.update(f"{peer.name} {event!r}\n".encode())
    whole.update(f"{world.now!r} {world.events}".encode())
    return whole.hexdigest()[:16]


def report(name: str, peers: int, seed: int, outcome: ScenarioOutcome) -> str:
    """Return the summary of a run: its statistics, and whether the contract holds."""
    world = outcome.world
    counts: Counter[str] = Counter()
    for peer in world.peers:
        counts.update(peer.core.turn.counts)
    degrees = [len(peer.core.overlay.active) for peer in world.running]
    doc = SCENARIOS[name].__doc__ or ""
    lines = [
        f"{name}, {peers} peers, seed {seed}: {doc.splitlines()[0]}",
        f"  duration: {outcome.happened - START_TIME:.2f} s, {world.events} events, fingerprint {fingerprint(world)}",
        f"  peers: {len(world.peers)} in all, {len(world.running)} up at the end, degrees {_range(degrees)}",
        f"  sent: {sum(len(peer.sent) for peer in world.peers)} messages; delivered: "
        f"{sum(len(peer.received) for peer in world.peers)} bundles; gaps: "
        f"{sum(len(peer.gaps) for peer in world.peers)}",
        *(f"  {what}: {counts[what]}" for what in sorted(counts) if counts[what]),
    ]
    lines += [f"  {note}" for note in world.notes]
    lines += [f"  VIOLATED {violation}" for violation in outcome.violations[:MAX_VIOLATIONS_SHOWN]]
    if len(outcome.violations) > MAX_VIOLATIONS_SHOWN:
        lines.append(f"  VIOLATED and {len(outcome.violations) - MAX_VIOLATIONS_SHOWN} more")
    if outcome.violations:
        nat_option = f" --at-home {world.at_home:g}" if world.at_home else ""
        lines.append(f"  to reproduce: python -m twisted_p2p.sim run {name} --peers {peers} --seed {seed}{nat_option}")
    else:
        lines.append(
            f"  the contract holds; settled after {outcome.rested - outcome.happened:.2f} s (limit {outcome.limit:g} s)"
        )
    return "\n".join(lines)


def _range(numbers: Sequence[int]) -> str:
    return f"{min(numbers)} to {max(numbers)}" if numbers else "none"
