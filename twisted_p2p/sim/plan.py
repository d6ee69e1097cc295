"""A plan of faults in a network, and the network in which such a plan is played."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable

import attrs

from twisted_p2p.core.actions import Polled
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.shell import Told
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.signing import CheapSigner
from twisted_p2p.sim.stage import say
from twisted_p2p.sim.world import World


@attrs.frozen
class Step:
    """A fault and its time. `chance` is the seed of its random choices, such as which running peers it strikes."""

    at: float
    what: str
    chance: int

    def __str__(self) -> str:
        return f"{self.at:6.2f} s  {self.what} ({self.chance})"


@attrs.frozen
class Plan:
    """A network, and the faults that happen in it."""

    seed: int
    peers: int
    config: Config
    latency: tuple[float, float]
    bandwidth: float
    loss: float
    steps: tuple[Step, ...]
    at_home: float = 0.0
    equals: bool = False
    """Each of the first peers may begin the network, and broadcasts something before it has met the others."""
    pause: float = 0.0
    """Seconds after the steps until dead peers come back with their logs; by then all others have forgotten them."""


def describe(plan: Plan) -> str:
    """The plan in words: what differs from the usual settings, and the steps."""
    unusual = [
        f"{field.name}={getattr(plan.config, field.name):g}"
        for field in attrs.fields(Config)
        if getattr(plan.config, field.name) != getattr(LAN, field.name)
    ]
    lines = [
        f"  {plan.peers} peers, latency {plan.latency[0]:g} to {plan.latency[1]:g} s, {plan.bandwidth:g} bytes/s,"
        f" {plan.loss:.0%} of the packets lost, {plan.at_home:.0%} of the newcomers at home",
        f"  {', '.join(unusual)}",
        *(f"  {step}" for step in plan.steps),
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
class Play:
    """A plan that is being played."""

    world: World
    plan: Plan
    happened: Counter[str] = attrs.field(factory=Counter)
    polls: dict[tuple[SimPeer, int, int], list[Polled]] = attrs.field(factory=dict)
    """The results of each question to everybody, by the peer that asked, the number of its life, and the question's."""

    def begin(self) -> None:
        """Start the first peers."""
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
        say(peers)

    def pause(self) -> None:
        """Let time pass until all peers have forgotten the dead ones; then the dead peers come back with their logs.

        For the returned peers the contract begins anew, so what their applications had before is not checked any more.
        If several processes have one key, none of them comes back: they would contradict each other. A peer that is
        alone by now is stopped: the logs of other peers do not keep for so long what it lacks. For the same
        reason, if the network consists of parts that do not know of each other, only the largest part keeps running.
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
            self.back(peer)
            peer.forget()
        # A hostile peer that all have forgotten may broadcast everything once more: this harms only its own stream.
        # A key that a running honest peer shares with it was not forgotten, and that peer's messages are still checked.
        hostile = self.world.hostile_ids - {peer.peer for peer in self.world.honest}
        for peer in self.world.peers:
            peer.seen.clear()
            peer.received = [bundle for bundle in peer.received if bundle.origin not in hostile]
            peer.gaps = [gap for gap in peer.gaps if gap.origin not in hostile]
        self.world.run(2)
        # A forgotten genesis is ready at once, but of older streams it is only promised what its first neighbour has
        # (guarantee.md, "Two networks merge"). That neighbour may be another returning peer, so let the two meet first.
        alone = [peer for peer in dead if peer.member_since is not None]
        self.world.run_until(lambda: all(peer.core.has_company for peer in alone), 60)

    def ask_all(self, peer: SimPeer, timeout: float) -> None:
        """Let a peer ask everybody a question."""
        key = (peer, peer.lives, len(self.polls) + 1)
        self.polls[key] = []

        def note(told: Told) -> None:
            if isinstance(told, Polled) and told.caller == key[-1] and peer.lives == key[1]:
                self.polls[key].append(told)

        peer.listeners = [*peer.listeners, note]
        peer.run(lambda core, now: core.ask_all(key[-1], "", b'"?"', timeout, now))

    def polls_ended(self) -> list[str]:
        """Each question to everybody has one result; it may have none if the peer that asked has died since."""
        return [
            f"questions: {peer} has {len(polled)} results of its question {number} to everybody"
            for (peer, life, number), polled in self.polls.items()
            if len(polled) != 1 and (polled or (peer.running and peer.lives == life))
        ]

    def someone(self, rng: random.Random) -> SimPeer:
        """A random peer that is up."""
        return rng.choice(self.world.running)

    def join(self, peer: SimPeer) -> None:
        """Start a peer that joins through the address of the world's first peer, and of three that are up."""
        addresses = [other.address for other in self.world.running[:3]]
        peer.start()
        peer.join([self.world.peers[0].address, *addresses])

    def again(self, peer: SimPeer, same_key: bool) -> None:
        """Start a new peer without a log at the address of a dead one."""
        if peer.address in self.world.listening:
            return
        if same_key and any(other.peer == peer.peer for other in self.world.running):
            return
        signer = CheapSigner(peer.peer) if same_key else None
        home = self.world.routers.homes.get(peer, "")
        new = self.world.add(name=f"{peer.name}+", signer=signer, address=peer.address, home=home)
        if peer.address == self.world.peers[0].address:
            new.start()
            new.join([other.address for other in self.world.running if other is not new][:3], genesis=True)
        else:
            self.join(new)

    def back(self, peer: SimPeer) -> None:
        """Restart a dead peer with its log, unless another peer has its address or its key by now."""
        twin = any(other.peer == peer.peer for other in self.world.running)
        if not (peer.running or peer.finished or twin or peer.address in self.world.listening):
            peer.restart()

    def one_of_each_key(self) -> None:
        """Of the running peers with one key, stop all but the first: they would contradict each other for ever."""
        kept: dict[str, SimPeer] = {}
        for peer in self.world.running:
            kept.setdefault(peer.peer, peer)
        for peer in self.world.peers:
            if kept.get(peer.peer, peer) is not peer:
                peer.kill()

    def later(self, seconds: float, call: Callable[[], object]) -> None:
        """Make a call after so many virtual seconds."""
        self.world.at(self.world.now + seconds, call)
