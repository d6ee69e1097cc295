"""Fault plans, and the state of a network that runs one."""

import random
from collections import Counter
from collections.abc import Callable
from functools import partial

import attrs

from twisted_p2p.core.actions import PollUpdate, RequestReceived
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.shell_interface import ApplicationEvent
from twisted_p2p.sim.fake_signatures import CheapSigner
from twisted_p2p.sim.feeds import Feed
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World

_SPARE_PUBLIC_ADDRESS = ("31.0.0.1", 5050)
"""A public address outside the ranges that `World.add` assigns."""


@attrs.frozen
class FaultStep:
    """A fault and its time. `chance` seeds its random choices, such as which peers it affects."""

    at: float
    what: str
    chance: int

    def __str__(self) -> str:
        return f"{self.at:6.2f} s  {self.what} ({self.chance})"


@attrs.frozen
class FaultPlan:
    """The parameters of a network, and the faults to inject into it."""

    seed: int
    peers: int
    config: Config
    latency: tuple[float, float]
    bandwidth: float
    loss: float
    steps: tuple[FaultStep, ...]
    at_home: float = 0.0
    equals: bool = False
    """Whether each initial peer may create the network, and broadcasts before it has met the other peers."""
    pause: float = 0.0
    """Seconds from the last step until crashed peers restart with their logs, by when the network has forgotten them.
    """
    validation_steps: tuple[FaultStep, ...] = ()
    """The steps of a second phase with validators and bans, which starts once the network has settled."""
    expulsion_steps: tuple[FaultStep, ...] = ()
    """The steps of a last phase with a member list, expulsions and restores."""
    feed: Feed | None = None
    """The feed that runs during `steps`, and until all peers are live."""


def describe(plan: FaultPlan) -> str:
    """Format a plan: its non-default settings and its steps."""
    unusual = [
        f"{field.name}={getattr(plan.config, field.name):g}"
        for field in attrs.fields(Config)
        if getattr(plan.config, field.name) != getattr(LAN, field.name)
    ]
    lines = [
        f"  {plan.peers} peers, latency {plan.latency[0]:g} to {plan.latency[1]:g} s, {plan.bandwidth:g} bytes/s, "
        f"{plan.loss:.0%} packet loss, {plan.at_home:.0%} of the newcomers behind NAT",
        f"  {', '.join(unusual)}",
        *([f"  a feed of {plan.feed.rate:g} bundles per second"] if plan.feed else []),
        *(f"  {step}" for step in plan.steps),
        *(f"  with validators: {step}" for step in plan.validation_steps),
        *(f"  with a member list: {step}" for step in plan.expulsion_steps),
    ]
    return "\n".join(lines)


def _unacquainted_parts(peers: list[SimPeer]) -> list[list[SimPeer]]:
    """Group the peers so that no directory in one group has an entry, alive or departed, for a peer of another."""

    def knows(one: SimPeer, other: SimPeer) -> bool:
        return other.peer in one.core.membership.entries

    parts: list[list[SimPeer]] = []
    for peer in peers:
        linked = [part for part in parts if any(knows(peer, other) or knows(other, peer) for other in part)]
        parts = [part for part in parts if part not in linked]
        parts.append([*(other for part in linked for other in part), peer])
    return parts


@attrs.define(eq=False)
class PlanRunner:
    """The state of a running plan."""

    world: World
    plan: FaultPlan
    happened: Counter[str] = attrs.field(factory=Counter)
    polls: dict[tuple[SimPeer, int, int], list[PollUpdate]] = attrs.field(factory=dict)
    """The results of each poll, by requesting peer, its process number, and the poll number."""
    responder: Callable[[SimPeer, RequestReceived], object] = lambda peer, asked: None
    """The application's handler of requests. A peer that replaces another gets it too."""

    def begin(self) -> None:
        """Start the initial peers."""
        if not self.plan.equals:
            self.world.genesis()
            for _ in range(self.plan.peers - 1):
                self.world.newcomer()
            return
        peers = [self.world.add() for _ in range(self.plan.peers)]
        for peer in peers:
            peer.start()
            peer.join([other.address for other in peers[:3]], genesis=True)
        self.world.run(self.world.rng.choice((0.001, 0.02, 0.5)))
        broadcast_from(peers)

    def pause(self) -> None:
        """Run until the network has forgotten the crashed peers, and then restart them with their logs.

        The contract starts afresh for the restarted peers, so their earlier deliveries are no longer checked. Processes
        that share a key are not restarted, because they would conflict. An isolated peer is killed, because the other
        logs do not retain its missing messages for that long. For the same reason, if the network consists of parts
        that do not know of each other, only the largest part keeps running.
        """
        keys = Counter(peer.peer for peer in self.world.peers)
        dead = [peer for peer in self.world.peers if not peer.running and keys[peer.peer] == 1]
        for peer in self.world.running:
            if not peer.core.has_company:
                peer.kill()
        for part in sorted(_unacquainted_parts(self.world.running), key=len, reverse=True)[1:]:
            for peer in part:
                peer.kill()
        self.world.run(self.plan.pause)
        for peer in dead:
            self.restart_peer(peer)
            peer.forget()
        # A forgotten hostile peer may broadcast everything again, which harms only its own stream. If a running honest
        # peer shares its key, the key was not forgotten, and the honest peer's messages are still checked.
        hostile = self.world.hostile_ids - {peer.peer for peer in self.world.honest}
        for peer in self.world.peers:
            peer.seen.clear()
            peer.received = [bundle for bundle in peer.received if bundle.origin not in hostile]
            peer.gaps = [gap for gap in peer.gaps if gap.origin not in hostile]
        self.world.run(2)
        # A forgotten genesis is ready at once, but for older streams it is guaranteed only what its first neighbour has
        # (delivery.md, "Earlier messages"). That neighbour may be another restarted peer, so let the two meet first.
        alone = [peer for peer in dead if peer.member_since is not None]
        self.world.run_until(lambda: all(peer.core.has_company for peer in alone), 60)

    def ask_all(self, peer: SimPeer, timeout: float) -> None:
        """Start a poll from `peer`, and record its results."""
        key = (peer, peer.lives, len(self.polls) + 1)
        self.polls[key] = []

        def note(event: ApplicationEvent) -> None:
            if isinstance(event, PollUpdate) and event.caller == key[-1] and peer.lives == key[1]:
                self.polls[key].append(event)

        peer.listeners = [*peer.listeners, note]
        peer.run(lambda core, now: core.ask_all(key[-1], "", b'"?"', timeout, now))

    def polls_ended(self) -> list[str]:
        """Check that each poll has exactly one result, or none if the requesting peer has crashed since."""
        return [
            f"requests: {peer} has {len(polled)} results for poll {number}"
            for (peer, run_id, number), polled in self.polls.items()
            if len(polled) != 1 and (polled or (peer.running and peer.lives == run_id))
        ]

    def random_peer(self, rng: random.Random) -> SimPeer:
        """Return a random running peer."""
        return rng.choice(self.world.running)

    def join(self, peer: SimPeer) -> None:
        """Start a peer and join through the world's first peer and three running peers."""
        addresses = [other.address for other in self.world.running[:3]]
        peer.start()
        peer.join([self.world.peers[0].address, *addresses])

    def join_sole_survivor(self) -> bool:
        """Add a public peer if the only running peer is public and lists just NATed peers as alive. Return whether so.

        A peer without a neighbour may be disconnected itself, so it declares no NATed peer failed (nat-traversal.md,
        on failure detection). It must do so once it has a neighbour again.
        """
        running = self.world.running
        if len(running) != 1 or running[0] in self.world.routers.public_ips:
            return False
        membership = running[0].core.membership
        if not membership.living or any(map(membership.live_peers.can_dial, membership.others())):
            return False
        self.world.newcomer(running[0], address=_SPARE_PUBLIC_ADDRESS)
        self.happened["sole survivors joined"] += 1
        return True

    def replace_peer(self, peer: SimPeer, same_key: bool) -> None:
        """Start a new peer with an empty log at the address of a crashed peer."""
        if peer.address in self.world.listening:
            return
        if same_key and any(other.peer == peer.peer for other in self.world.running):
            return
        signer = CheapSigner(peer.peer) if same_key else None
        public_ip = self.world.routers.public_ips.get(peer, "")
        new = self.world.add(name=f"{peer.name}+", signer=signer, address=peer.address, home=public_ip)
        new.on_asked = partial(self.responder, new)
        if peer.address == self.world.peers[0].address:
            new.start()
            new.join([other.address for other in self.world.running if other is not new][:3], genesis=True)
        else:
            self.join(new)

    def restart_peer(self, peer: SimPeer) -> None:
        """Restart a crashed peer with its log, unless another peer now has its address or key."""
        has_duplicate = any(other.peer == peer.peer for other in self.world.running)
        if not (peer.running or peer.finished or has_duplicate or peer.address in self.world.listening):
            peer.restart()

    def kill_duplicates(self) -> None:
        """Kill all but the first running peer with each key, because they would conflict forever."""
        survivors: dict[str, SimPeer] = {}
        for peer in self.world.running:
            survivors.setdefault(peer.peer, peer)
        for peer in self.world.peers:
            if survivors.get(peer.peer, peer) is not peer:
                peer.kill()

    def later(self, seconds: float, call: Callable[[], object]) -> None:
        """Schedule `call` after `seconds` of virtual time."""
        self.world.at(self.world.now + seconds, call)
