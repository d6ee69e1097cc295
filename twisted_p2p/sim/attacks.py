"""Attack scenarios: each kind of `hostile` member, in each of four placements.

The attackers are one peer in ten, three in ten, the genesis, or most neighbours of one peer. The honest peers broadcast
during the attack, and each message must reach all of them in order and without a gap. The cost of the attack is
measured against a baseline run with the same seed, in which the attackers follow the protocol and broadcast nothing.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

import attrs

from twisted_p2p.core.actions import Deliver, Kind
from twisted_p2p.core.directory.membership import CUT_OFF
from twisted_p2p.core.shell_interface import ApplicationEvent
from twisted_p2p.sim import hostile
from twisted_p2p.sim.invariants import UNDER_ATTACK, settles
from twisted_p2p.sim.message_index import messages_of
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import InvariantViolated, broadcast_from, build
from twisted_p2p.sim.scenarios import SCENARIOS
from twisted_p2p.sim.world import World

PHASES = 10, 45, 5
"""Durations in virtual seconds of the three phases, in which the honest peers broadcast, idle, and broadcast again.

The idle phase is longer than twice `gap_patience`, because a lie about a stream's retained range has no effect sooner.
"""
SETTLE_LIMIT = 60.0
"""Virtual seconds within which all messages must arrive while the attack continues.

The network has the same time to settle after the attack.
"""
INTRODUCER_SETTLE_LIMIT = 1_800.0
"""Virtual seconds that the network has to settle after an attacker has invented thousands of peers.

Every invented peer has to fail a probe, and only a few are probed per second.
"""
JOIN_TIMES = (2, 5, 8)
"""Seconds after which a new peer joins through a hostile genesis, with another peer as a fallback."""

Attackers = list[SimPeer]
Placement = Callable[[World, Sequence[SimPeer]], Attackers]


def _one(world: World, members: Sequence[SimPeer]) -> Attackers:
    return world.rng.sample(members[1:], max(1, len(members) // 10))


def _three(world: World, members: Sequence[SimPeer]) -> Attackers:
    return world.rng.sample(members[1:], max(2, 3 * len(members) // 10))


def _genesis(world: World, members: Sequence[SimPeer]) -> Attackers:
    return [members[0]]


def _most_neighbours(world: World, members: Sequence[SimPeer]) -> Attackers:
    """Choose a majority of the neighbours of the peer that has the fewest."""
    by_id = {peer.peer: peer for peer in members}
    victim = min(members, key=lambda peer: len(peer.core.overlay.active))
    neighbours = [by_id[peer] for peer in victim.core.overlay.active]
    return world.rng.sample(neighbours, len(neighbours) // 2 + 1)


PLACEMENTS: dict[str, Placement] = {
    "one": _one,
    "three": _three,
    "genesis": _genesis,
    "most-neighbours": _most_neighbours,
}
"""The functions that choose which members are hostile, by name."""


@attrs.define(eq=False)
class AttackMeter:
    """Measures the work and resource use of the honest peers since its creation. Call `sample` regularly."""

    world: World
    honest: list[SimPeer]
    others: Sequence[SimPeer]
    arrivals: list[tuple[float, SimPeer, Deliver]] = attrs.field(factory=list)
    peaks: Counter[str] = attrs.field(factory=Counter)
    """The peak use of each resource by a single honest peer."""
    _since: dict[SimPeer, Counter[str]] = attrs.field(factory=dict)
    _began: float = 0.0

    def __attrs_post_init__(self) -> None:
        self._began = self.world.now
        for peer in (*self.honest, *self.others):
            self._since[peer] = _spent(peer)
        for peer in self.honest:
            peer.listeners = [partial(self._on_event, peer)]

    def _on_event(self, peer: SimPeer, event: ApplicationEvent) -> None:
        if isinstance(event, Deliver):
            self.arrivals.append((self.world.now, peer, event))

    def sample(self) -> None:
        """Record the current resource use of the honest peers."""
        for peer in self.honest:
            for what, number in _resource_use(peer).items():
                self.peaks[what] = max(self.peaks[what], number)

    def spent(self, peers: Sequence[SimPeer]) -> Counter[str]:
        """Return the mean traffic and signature checks of `peers` since the meter was created."""
        total: Counter[str] = Counter()
        for peer in peers:
            total.update(_spent(peer))
            total.subtract(self._since.get(peer, Counter()))
        return Counter({what: number // len(peers) for what, number in total.items()})

    def delays(self) -> list[float]:
        """Return the sorted delivery latencies between honest peers, in seconds."""
        sent_at = {message: at for peer in self.honest for at, message in peer.sent if at >= self._began}
        return sorted(
            at - sent_at[message]
            for at, _, event in self.arrivals
            for bundle in event.bundles
            for message in messages_of(bundle.messages)
            if message in sent_at
        )

    def false_failures(self) -> int:
        """Return how often an honest peer was notified that another honest peer had failed."""
        honest = {peer.peer for peer in self.honest}
        return sum(
            change.kind is Kind.FAILED and change.reason != CUT_OFF and change.peer in honest
            for peer in self.honest
            for change in peer.changes
        )

    def renewed(self) -> int:
        """Return how many streams the honest peers have started to replace their earlier streams."""
        return sum(peer.core.turn.counts["own_forks"] for peer in self.honest)

    def closed_links(self) -> Counter[str]:
        """Count by reason the links that honest peers closed, or whose remote end reported closing them."""
        total: Counter[str] = Counter()
        for peer in self.honest:
            total.update({what: n for what, n in peer.core.turn.counts.items() if what.startswith("link_end_")})
        return total


def _spent(peer: SimPeer) -> Counter[str]:
    return Counter(attrs.asdict(peer.traffic) | {"checks": peer.verifier.checks})


def _resource_use(peer: SimPeer) -> dict[str, int]:
    core = peer.core
    return {
        "early bundles": core.eager_push.reorder_buffer.count,
        "wants": len(core.catchup.wants),
        "peers": len(core.membership.entries),
        "streams": len(core.positions),
        "deadlines": len(core.turn.timers),
        "log bytes": peer.log.size,
    }


@attrs.frozen
class AttackRun:
    """The measurements of an attack or of its baseline run."""

    meter: AttackMeter
    honest: Sequence[SimPeer]
    attackers: Sequence[SimPeer]
    violations: Sequence[str]


def run_attack(world: World, peers: int, kind: str, place: str, phases: tuple[int, int, int] = PHASES) -> AttackRun:
    """Build a network, start the attack, broadcast, and wait until all messages are delivered.

    Args:
        kind: The kind of attack, or "" for the baseline run.
        place: The key in `PLACEMENTS` that chooses the hostile members.
    """
    members = build(world, peers)
    broadcast_from(members, 3)
    world.run(3)
    attackers = PLACEMENTS[place](world, members)
    honest = [peer for peer in members if peer not in attackers]
    meter = AttackMeter(world, honest, attackers)
    if kind:
        for peer in attackers:
            hostile.make_hostile(peer, kind)
    talk, silence, again = phases
    for second in range(talk + silence + again):
        if place == "genesis" and second in JOIN_TIMES:
            honest.append(world.newcomer(*members[:2]))
        end = world.now + 1
        if not talk <= second < talk + silence:
            for peer in [peer for peer in honest if peer.member_since is not None]:
                broadcast_from([peer])
                world.run(1 / (len(honest) + 1))
        world.run(end - world.now)
        meter.sample()
    return AttackRun(meter, honest, attackers, settles(world, SETTLE_LIMIT, honest, checks=UNDER_ATTACK))


def _attack(kind: str, place: str, world: World, peers: int) -> float:
    """Run an attack, and compare it with a baseline run that has the same seed."""
    baseline = run_attack(World(world.seed), peers, "", place)
    attacked = run_attack(world, peers, kind, place)
    world.notes += notes(attacked, baseline)
    if attacked.violations or baseline.violations:
        raise InvariantViolated(
            *attacked.violations, *(f"without the attack: {found}" for found in baseline.violations)
        )
    for peer in attacked.attackers:
        peer.kill()
    return INTRODUCER_SETTLE_LIMIT if kind == "introducer" else SETTLE_LIMIT


@attrs.frozen
class AttackCost:
    """The total extra work of the honest peers per line or byte that the attackers send."""

    lines: float
    bytes: float
    checks: float

    def text(self) -> str:
        """Format the cost as a sentence."""
        return (
            f"for each line of an attacker honest peers send {self.lines:.2f} more,"
            f" and check {self.checks:.2f} more signatures; for each byte they send {self.bytes:.2f} more"
        )


def cost(attacked: AttackRun, baseline: AttackRun) -> AttackCost:
    """Return the cost of an attack: the difference between `attacked` and `baseline`."""
    with_it, free = attacked.meter.spent(attacked.honest), baseline.meter.spent(baseline.honest)
    spends = {what: max(0, (with_it[what] - free[what]) * len(attacked.honest)) for what in free}
    sends = {what: n * len(attacked.attackers) for what, n in attacked.meter.spent(attacked.attackers).items()}
    return AttackCost(
        spends["lines_out"] / sends["lines_out"],
        spends["bytes_out"] / sends["bytes_out"],
        spends["checks"] / sends["lines_out"],
    )


def notes(attacked: AttackRun, baseline: AttackRun) -> list[str]:
    """Return report lines with the mean costs per honest peer and per attacker.

    The figures in brackets are from the baseline run.
    """
    lines = [f"delays: {_delays(attacked.meter.delays())} (without: {_delays(baseline.meter.delays())})"]
    for name, with_it, free in (
        ("honest", attacked.meter.spent(attacked.honest), baseline.meter.spent(baseline.honest)),
        ("attacker", attacked.meter.spent(attacked.attackers), baseline.meter.spent(baseline.attackers)),
    ):
        lines.append(f"{name}: " + ", ".join(f"{what} {with_it[what]} ({free[what]})" for what in free))
    lines.append(
        "at most: "
        + ", ".join(f"{what} {n} ({baseline.meter.peaks[what]})" for what, n in attacked.meter.peaks.items())
    )
    lines.append(cost(attacked, baseline).text())
    ends = attacked.meter.closed_links() - baseline.meter.closed_links()
    ends["bans"] = sum(len(peer.banned) for peer in attacked.honest)
    lines.append(
        f"false failures: {attacked.meter.false_failures()}; new streams: {attacked.meter.renewed()}; "
        + ", ".join(f"{what} {n}" for what, n in ends.items())
    )
    return lines


def _delays(found: Sequence[float]) -> str:
    if not found:
        return "none"
    shown = [("p50", found[len(found) // 2]), ("p99", found[len(found) * 99 // 100]), ("most", found[-1])]
    return f"{len(found)} deliveries, " + ", ".join(f"{name} {1000 * value:.0f} ms" for name, value in shown)


ATTACKS = [f"{kind}-by-{place}" for kind in hostile.KINDS for place in PLACEMENTS]
"""The names of all attack scenarios."""

for _kind, _act in hostile.KINDS.items():
    for _place in PLACEMENTS:
        _scenario = partial(_attack, _kind, _place)
        _scenario.__doc__ = f"{(_act.__doc__ or '').splitlines()[0]} Hostile: {_place}."
        SCENARIOS[f"{_kind}-by-{_place}"] = _scenario
