"""Attack scenarios: each kind of `hostile` member, in each of four placements.

The attackers are one peer in ten, three in ten, the genesis, or most neighbours of one peer. The honest peers broadcast
during the attack, and each message must reach all of them in order and without a gap. The cost of the attack is
measured against a baseline run with the same seed, in which the attackers follow the protocol and broadcast nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

import attrs

from twisted_p2p.core.actions import Deliver, Kind
from twisted_p2p.core.shell import Told
from twisted_p2p.sim import hostile
from twisted_p2p.sim.checks import UNDER_ATTACK, settles
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenarios import SCENARIOS
from twisted_p2p.sim.stage import Violated, build, say
from twisted_p2p.sim.streams import messages_of
from twisted_p2p.sim.world import World

PHASES = 10, 45, 5
"""Durations in virtual seconds of the three phases, in which the honest peers broadcast, idle, and broadcast again.

The idle phase is longer than twice `gap_patience`, because a lie about a stream's retained range has no effect sooner.
"""
LIMIT = 60.0
"""Virtual seconds within which all messages must arrive while the attack continues.

The network has the same time to settle after the attack.
"""
LONG = 1_800.0
"""Virtual seconds that the network has to settle after an attacker has invented thousands of peers.

Every invented peer has to fail a probe, and only a few are probed per second.
"""
NEWCOMERS = (2, 5, 8)
"""Seconds after which a new peer joins through a hostile genesis, with another peer as a fallback."""

Placed = list[SimPeer]
Place = Callable[[World, Sequence[SimPeer]], Placed]


def _one(world: World, members: Sequence[SimPeer]) -> Placed:
    return world.rng.sample(members[1:], max(1, len(members) // 10))


def _three(world: World, members: Sequence[SimPeer]) -> Placed:
    return world.rng.sample(members[1:], max(2, 3 * len(members) // 10))


def _genesis(world: World, members: Sequence[SimPeer]) -> Placed:
    return [members[0]]


def _most_neighbours(world: World, members: Sequence[SimPeer]) -> Placed:
    """Choose a majority of the neighbours of the peer that has the fewest."""
    by_id = {peer.peer: peer for peer in members}
    victim = min(members, key=lambda peer: len(peer.core.overlay.active))
    neighbours = [by_id[peer] for peer in victim.core.overlay.active]
    return world.rng.sample(neighbours, len(neighbours) // 2 + 1)


PLACES: dict[str, Place] = {
    "one": _one,
    "three": _three,
    "genesis": _genesis,
    "most-neighbours": _most_neighbours,
}
"""The functions that choose which members are hostile, by name."""


@attrs.define(eq=False)
class Meter:
    """Measures the work and resource use of the honest peers since its creation. Call `sample` regularly."""

    world: World
    honest: list[SimPeer]
    others: Sequence[SimPeer]
    arrivals: list[tuple[float, SimPeer, Deliver]] = attrs.field(factory=list)
    most: Counter[str] = attrs.field(factory=Counter)
    """The peak use of each resource by a single honest peer."""
    _since: dict[SimPeer, Counter[str]] = attrs.field(factory=dict)
    _began: float = 0.0

    def __attrs_post_init__(self) -> None:
        self._began = self.world.now
        for peer in (*self.honest, *self.others):
            self._since[peer] = _spent(peer)
        for peer in self.honest:
            peer.listeners = [partial(self._told, peer)]

    def _told(self, peer: SimPeer, told: Told) -> None:
        if isinstance(told, Deliver):
            self.arrivals.append((self.world.now, peer, told))

    def look(self) -> None:
        """Record the current resource use of the honest peers."""
        for peer in self.honest:
            for what, number in _held(peer).items():
                self.most[what] = max(self.most[what], number)

    def spent(self, peers: Sequence[SimPeer]) -> Counter[str]:
        """Return the mean traffic and signature checks of `peers` since the meter was created."""
        total: Counter[str] = Counter()
        for peer in peers:
            total.update(_spent(peer))
            total.subtract(self._since.get(peer, Counter()))
        return Counter({what: number // len(peers) for what, number in total.items()})

    def delays(self) -> list[float]:
        """Return the sorted delivery latencies between honest peers, in seconds."""
        said = {message: at for peer in self.honest for at, message in peer.said if at >= self._began}
        return sorted(
            at - said[message]
            for at, _, told in self.arrivals
            for bundle in told.bundles
            for message in messages_of(bundle.messages)
            if message in said
        )

    def flaps(self) -> int:
        """Return how often an honest peer was notified that another honest peer had failed."""
        honest = {peer.peer for peer in self.honest}
        return sum(
            change.kind is Kind.FAILED and change.peer in honest for peer in self.honest for change in peer.changes
        )

    def renewed(self) -> int:
        """Return how many streams the honest peers have started to replace their earlier streams."""
        return sum(peer.core.turn.counts["own_forks"] for peer in self.honest)

    def ends(self) -> Counter[str]:
        """Count by reason the links that honest peers closed, or whose remote end reported closing them."""
        total: Counter[str] = Counter()
        for peer in self.honest:
            total.update({what: n for what, n in peer.core.turn.counts.items() if what.startswith("link_end_")})
        return total


def _spent(peer: SimPeer) -> Counter[str]:
    return Counter(attrs.asdict(peer.traffic) | {"checks": peer.verifier.checks})


def _held(peer: SimPeer) -> dict[str, int]:
    core = peer.core
    return {
        "early bundles": core.spread.early.count,
        "wants": len(core.catchup.wants),
        "peers": len(core.membership.entries),
        "streams": len(core.positions),
        "deadlines": len(core.turn.timers),
        "log bytes": peer.log.size,
    }


@attrs.frozen
class Watched:
    """The measurements of an attack or of its baseline run."""

    meter: Meter
    honest: Sequence[SimPeer]
    attackers: Sequence[SimPeer]
    violations: Sequence[str]


def watch(world: World, peers: int, kind: str, place: str, phases: tuple[int, int, int] = PHASES) -> Watched:
    """Build a network, start the attack, broadcast, and wait until all messages are delivered.

    Args:
        kind: The kind of attack, or "" for the baseline run.
        place: The key in `PLACEMENTS` that chooses the hostile members.
    """
    members = build(world, peers)
    say(members, 3)
    world.run(3)
    attackers = PLACES[place](world, members)
    honest = [peer for peer in members if peer not in attackers]
    meter = Meter(world, honest, attackers)
    if kind:
        for peer in attackers:
            hostile.turn(peer, kind)
    talk, silence, again = phases
    for second in range(talk + silence + again):
        if place == "genesis" and second in NEWCOMERS:
            honest.append(world.newcomer(*members[:2]))
        end = world.now + 1
        if not talk <= second < talk + silence:
            for peer in [peer for peer in honest if peer.member_since is not None]:
                say([peer])
                world.run(1 / (len(honest) + 1))
        world.run(end - world.now)
        meter.look()
    return Watched(meter, honest, attackers, settles(world, LIMIT, honest, checks=UNDER_ATTACK))


def _attack(kind: str, place: str, world: World, peers: int) -> float:
    """Run an attack, and compare it with a baseline run that has the same seed."""
    without = watch(World(world.seed), peers, "", place)
    seen = watch(world, peers, kind, place)
    world.notes += notes(seen, without)
    if seen.violations or without.violations:
        raise Violated(*seen.violations, *(f"without the attack: {found}" for found in without.violations))
    for peer in seen.attackers:
        peer.kill()
    return LONG if kind == "introducer" else LIMIT


@attrs.frozen
class Cost:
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


def cost(seen: Watched, without: Watched) -> Cost:
    """Return the cost of an attack: the difference between `attacked` and `baseline`."""
    with_it, free = seen.meter.spent(seen.honest), without.meter.spent(without.honest)
    spends = {what: max(0, (with_it[what] - free[what]) * len(seen.honest)) for what in free}
    sends = {what: n * len(seen.attackers) for what, n in seen.meter.spent(seen.attackers).items()}
    return Cost(
        spends["lines_out"] / sends["lines_out"],
        spends["bytes_out"] / sends["bytes_out"],
        spends["checks"] / sends["lines_out"],
    )


def notes(seen: Watched, without: Watched) -> list[str]:
    """Return report lines with the mean costs per honest peer and per attacker.

    The figures in brackets are from the baseline run.
    """
    lines = [f"delays: {_delays(seen.meter.delays())} (without: {_delays(without.meter.delays())})"]
    for name, with_it, free in (
        ("honest", seen.meter.spent(seen.honest), without.meter.spent(without.honest)),
        ("attacker", seen.meter.spent(seen.attackers), without.meter.spent(without.attackers)),
    ):
        lines.append(f"{name}: " + ", ".join(f"{what} {with_it[what]} ({free[what]})" for what in free))
    lines.append(
        "at most: " + ", ".join(f"{what} {n} ({without.meter.most[what]})" for what, n in seen.meter.most.items())
    )
    lines.append(cost(seen, without).text())
    ends = seen.meter.ends() - without.meter.ends()
    ends["bans"] = sum(len(peer.banned) for peer in seen.honest)
    lines.append(
        f"false failures: {seen.meter.flaps()}; new streams: {seen.meter.renewed()}; "
        + ", ".join(f"{what} {n}" for what, n in ends.items())
    )
    return lines


def _delays(found: Sequence[float]) -> str:
    if not found:
        return "none"
    shown = [("p50", found[len(found) // 2]), ("p99", found[len(found) * 99 // 100]), ("most", found[-1])]
    return f"{len(found)} deliveries, " + ", ".join(f"{name} {1000 * value:.0f} ms" for name, value in shown)


ATTACKS = [f"{kind}-by-{place}" for kind in hostile.KINDS for place in PLACES]
"""The names of all attack scenarios."""

for _kind, _act in hostile.KINDS.items():
    for _place in PLACES:
        _scenario = partial(_attack, _kind, _place)
        _scenario.__doc__ = f"{(_act.__doc__ or '').splitlines()[0]} Hostile: {_place}."
        SCENARIOS[f"{_kind}-by-{_place}"] = _scenario
