"""Starts nodes in every way and order, and checks their first messages against the contract.

The oracle is the section "A peer's first messages" of docs/reference/guarantees.md, and sees only the public API. Its
rule is checked in every plan. Its table describes a peer that finds one network, so it is checked in the *orderly*
plans: those in which the hosts start one after another, without faults.
"""

from __future__ import annotations

import random
import sys
from collections import Counter
from math import inf
from typing import Any

import attrs

from tests.released import RELEASES, version_of
from tests.sim.conditions.versions import CHECKOUT, VersionedWorld, module_of
from tests.sim.seed_runner import run_seeds
from twisted_p2p import LAN
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep
from twisted_p2p.sim.fuzz import FuzzResult
from twisted_p2p.sim.node_shell import SimProcess

SELF_LISTED = "list", "name", "range"
JOINERS = "address", "invitation"
WAYS = (*SELF_LISTED, *JOINERS, "discovery", "seeded genesis")
"""How a host can start. The first host, to which all addresses lead in the end, can also be a plain genesis."""
FAULTS = "cut", "cut", "unplug", "stall", "reboot", "replace"
HISTORIES = {"none": (0, 0), "all": (None, None), "newest": (None, 1), "seconds": (2, None)}
BEFORE_RULE = {release.name for release in RELEASES if version_of(release) < (1, 10)}
PORT, MINUTE = 5051, 60.0
TRANSIT = 1.5
"""The seconds around each time in the table within which a message may count for either side."""


def is_orderly(seed: int) -> bool:
    return seed % 4 == 0


def generate_plan(seed: int) -> FaultPlan:
    """Draw a plan. A step is "NUMBER WAY" for the start of a host, or "NUMBER FAULT"."""
    rng = random.Random(f"joins {seed}")
    count, fleet = rng.randint(3, 5), rng.choice([*SELF_LISTED, "discovery", "", "", "", ""])
    ways = [fleet or rng.choice(WAYS if number else (*SELF_LISTED, "genesis", "discovery")) for number in range(count)]
    order = range(count) if is_orderly(seed) or rng.random() < 0.5 else rng.sample(range(count), count)
    at, steps = 0.0, []
    for number in order:
        if not is_orderly(seed):
            for _ in range(rng.choice([0, 1, 1, 2])):
                fault = f"{rng.choice([number, rng.randrange(count)])} {rng.choice(FAULTS)}"
                steps.append(FaultStep(at + rng.choice([0.0, rng.random() / 20, rng.uniform(0, 9)]), fault, seed))
        steps.insert(0, FaultStep(at, f"{number} {ways[number]}", seed))
        at += rng.choice([6, 15, 70] if is_orderly(seed) else [0, 0.02, 1, 2, 8, 70, 70]) * rng.uniform(0.9, 1.1)
    steps = [attrs.evolve(step, chance=rng.randrange(10**6)) for step in sorted(steps, key=lambda step: step.at)]
    return FaultPlan(seed, count, LAN, rng.choice([(0.0005, 0.005), (0.01, 0.05)]), 0.0, 0.0, tuple(steps))


@attrs.define(eq=False)
class Host:
    """One identity, with all that its application has seen. It outlasts a reboot, but not a replacement."""

    number: int
    way: str
    version: str
    history: str
    calls_join: bool
    contact: int
    peer: Any
    started_at: float
    ready_at: float = inf
    node: Any = None
    process: Any = None
    messages: list[Any] = attrs.field(factory=list)
    gaps: list[Any] = attrs.field(factory=list)

    def __str__(self) -> str:
        details = self.way, self.version, f"history {self.history or 'default'}", *["join_network"] * self.calls_join
        return f"host {self.number} ({', '.join(details)})"

    @property
    def values(self) -> dict[int, Any]:
        return {message.value: message for message in self.messages}


class Fleet:
    """Plays a plan. The value of each message is its index in `sent`."""

    def __init__(self, plan: FaultPlan, version: str) -> None:
        self.plan, self.version = plan, version
        self.world = VersionedWorld(plan.seed, network="p2p", latency=plan.latency)
        self.addresses = [(f"10.1.{number}.1", PORT) for number in range(plan.peers)]
        self.world.names["fleet.example"] = [address for address, _ in self.addresses]
        self.hosts: list[Host] = []
        self.current: dict[int, Host] = {}
        self.sent: list[tuple[Host, float]] = []
        self.quiet_at = self.world.now + max((step.at for step in plan.steps), default=0) + 10
        self.healed_at = self.quiet_at

    def play(self) -> None:
        began = self.world.now
        for step in self.plan.steps:
            self.world.run(max(0.0, began + step.at - self.world.now))
            number, what = step.what.split(" ", 1)
            (self.disturb if what in FAULTS else self.start)(int(number), what, random.Random(step.chance))
        self.world.run(self.healed_at + 1 - self.world.now)
        for _ in range(60):
            if not self.check_rule():
                break
            self.world.run(5)

    def start(self, number: int, way: str, rng: random.Random) -> None:
        version, history = self.version, rng.choice(["", "", "", "", "none", *HISTORIES])
        if self.plan.seed % 4 == 1 and way in ("genesis", "list", "address", "discovery") and rng.random() < 0.5:
            version = rng.choice(RELEASES[-2:]).name
        peer = self.world.add(address=self.addresses[number], **self.world._register(version))
        peer.near = [address for address in self.addresses if address != peer.address] if way == "discovery" else []
        if history:
            peer.history = module_of(version, "core.wire").History(*HISTORIES[history])
        if not is_orderly(self.plan.seed):
            peer.clock_error = rng.choice([0, 0, 3, 100, 4000]) * rng.uniform(-1, 1)
        calls_join = way == "discovery" or (way != "genesis" and rng.random() < 0.5)
        host = Host(number, way, version, history, calls_join, rng.randrange(number or 1), peer, self.world.now)
        self.hosts.append(host)
        self.current[number] = host
        self.launch(host)
        self.world.callLater(rng.choice([0, 0.5, 12]), self.chatter, host, rng)

    def launch(self, host: Host) -> None:
        contact, inviter = [self.addresses[host.contact]], self.current.get(host.contact)
        seeds = {
            "list": self.addresses,
            "name": [f"fleet.example:{PORT}"],
            "range": [f"{address}:{PORT}-{PORT + 1}" for address, _ in self.addresses],
            "seeded genesis": contact,
            "address": [] if host.calls_join else contact,
        }.get(host.way, [])
        process = host.process = SimProcess(host.peer)
        node = host.node = module_of(host.version, "nodes.node").Node(
            process.clock,
            config=self.world.config_of(host.version),
            shell=lambda clock, settings: process,
            genesis=host.way not in (*JOINERS, "discovery"),
            join=seeds,
        )
        node.on_message(host.messages.append)
        node.on_gap(host.gaps.append)
        node.startService()
        if host.way == "invitation":
            # The simulator's shell creates only the checkout's invitations.
            can_invite = inviter is not None and inviter.version == CHECKOUT and self.is_active(inviter)
            node.join_network(inviter.node.invite() if can_invite and host.ready_at == inf else contact)
        elif host.calls_join:
            node.join_network(contact if host.way == "address" else None)
        node.when_ready().addCallback(lambda _: setattr(host, "ready_at", min(host.ready_at, self.world.now)))

    def is_active(self, host: Host) -> bool:
        return host.peer.running and not host.peer.frozen and host.node.when_ready().called

    def chatter(self, host: Host, rng: random.Random) -> None:
        """Broadcast now and then, and more often soon after the start of any host."""
        if self.world.now < self.quiet_at:
            if self.is_active(host):
                value = len(self.sent)
                self.sent.append((host, inf))  # A crash may still lose it.
                record = host, self.world.now
                host.node.broadcast(value).addCallback(lambda _: self.sent.__setitem__(value, record))
            pause = 0.7 if self.world.now < self.hosts[-1].started_at + 4 else 4
            self.world.callLater(rng.uniform(0.01, 2 * pause), self.chatter, host, rng)

    def disturb(self, number: int, fault: str, rng: random.Random) -> None:
        world, host, seconds = self.world, self.current.get(number), rng.choice([1, 4, 15, 80])
        if host is None or not host.peer.running or host.peer.frozen:
            return
        peer, self.healed_at = host.peer, max(self.healed_at, world.now + seconds)
        if fault == "cut":  # from the hosts so far, so that only a younger one is reachable
            others = [other.peer for other in self.current.values() if other is not host and rng.random() < 0.8]
            world.partition([peer], others)
            world.callLater(seconds, world.heal, [peer], others)
        elif fault == "unplug":
            world.unplug(peer)
            world.callLater(seconds, world.plug, peer)
        elif fault == "stall":
            peer.freeze()
            world.callLater(seconds, peer.thaw)
        else:
            peer.kill()
            host.process.end()
            if fault == "reboot":
                world.callLater(seconds, lambda: (peer.forget_seeds(), peer.load(), self.launch(host)))
            else:
                world.callLater(seconds, self.start, number, host.way, rng)

    # --- the oracle

    def check_rule(self) -> list[str]:
        """Check that each host has what was sent after it was ready, or a gap; once, and in its sender's order."""
        hosts, found = [*self.current.values()], []
        if len(hosts) < self.plan.peers:
            return []  # A shrunk plan may lack the host that connects the others.
        surviving = {value: message for host in hosts for value, message in host.values.items()}
        for host in (host for host in hosts if host.version == self.version):
            if host.ready_at == inf:
                found.append(f"{host} is never ready")
            has = host.values
            for value, (sender, at) in enumerate(self.sent):
                is_due = host.ready_at < at < inf and sender is not host and (sender in hosts or value in surviving)
                is_lost = is_due and value not in has and not self.has_gap(host, sender, surviving.get(value))
                if is_lost and not self.is_hidden_by_old_release(host, value):
                    found.append(f"{host} lacks what {sender} sent {at - host.ready_at:.3f} s after it was ready")
            for sender in self.hosts:
                values = [message.value for message in host.messages if message.origin == sender.peer.peer]
                if values != sorted({*values}):
                    found.append(f"{host} has the messages of {sender} twice, or out of order")
        return found

    def has_gap(self, host: Host, sender: Host, copy: Any) -> bool:
        gaps = [gap for gap in host.gaps if gap.origin == sender.peer.peer]
        return any(copy is None or (gap.epoch == copy.epoch and gap.first <= copy.seq <= gap.last) for gap in gaps)

    def is_hidden_by_old_release(self, host: Host, value: int) -> bool:
        """Return whether a peer of a release before the rule was running, and took the message for an earlier one."""
        sender, at = self.sent[value]
        return host.way not in JOINERS and any(
            value not in old.values or old.values[value].replayed
            for old in self.hosts
            if old.version in BEFORE_RULE - {self.version} and old is not sender and old.started_at < at
        )

    def check_table(self) -> list[str]:
        found = [f"{host} has a gap" for host in self.hosts if host.gaps]
        for host in self.hosts:
            has = host.values
            for value, (sender, at) in enumerate(self.sent):
                if at > host.ready_at and value in has and has[value].replayed:
                    found.append(f"{host} has marked a later message of {sender} as replayed")
                elif at < host.started_at - TRANSIT:
                    what = f"what {sender} sent {host.started_at - at:.1f} s before its start"
                    if value in has and not has[value].replayed:
                        found.append(f"{host} has not marked {what}")
                    if (value in has) not in {self.expects(host, value, margin) for margin in (-TRANSIT, TRANSIT)}:
                        found.append(f"{host} {'has' if value in has else 'lacks'} {what}")
        return found

    def expects(self, host: Host, value: int, margin: float) -> bool:
        """Return whether the table gives a host an earlier message, with each period longer by `margin`."""
        sender, _ = self.sent[value]
        if host.history in ("none", "all"):
            return host.history == "all"
        if host.history and margin > 0:
            return True  # A limited history counts by arrival at a neighbour, which the API does not show.
        if host.way in JOINERS:
            return False
        first, second = self.hosts[:2]
        alone_until = (second if sender is first else sender).started_at + margin
        was_alone = any(by is sender and at < alone_until for by, at in self.sent)
        if was_alone and sender.way in SELF_LISTED and host.started_at < alone_until + MINUTE:
            return True
        if host.calls_join and host.way in ("list", "name", "seeded genesis") and not host.history:
            return False
        return host is second or host.started_at < sender.started_at + MINUTE + margin


def play(plan: FaultPlan, version: str = CHECKOUT) -> FuzzResult:
    """Run a plan, and check the hosts of `version`: the checkout, or a release."""
    fleet = Fleet(plan, version)
    fleet.play()
    violations = fleet.check_rule()
    if is_orderly(plan.seed) and len(fleet.hosts) == plan.peers:
        violations += fleet.check_table()
    happened = Counter(step.what.split(" ", 1)[1] for step in plan.steps)
    for host in fleet.hosts:
        happened.update({host.version: 1, "gaps": len(host.gaps), "replayed": sum(m.replayed for m in host.messages)})
    return FuzzResult(plan, violations, happened, fleet.world.events)


if __name__ == "__main__":
    sys.exit(run_seeds("tests.sim.join_fuzz", __doc__, generate_plan, play))
