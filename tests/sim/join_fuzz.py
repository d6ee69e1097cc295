"""Starts nodes in every way and order, and checks their first messages against the contract.

A plan starts three to twelve nodes as a genesis, by address, invitation or discovery, or from a list, a name or a port
range that includes them. It draws their order, delays and `history`, and for some plans NAT, a group, logs of 20
bundles, and clock errors that reach `Message.time`. Hosts are cut off, stalled, stopped, restarted or rebooted with
their data directory, or replaced without it. In a tenth of the plans, the network grows to between 13 and 24 nodes,
which join through the youngest member, and only the last three request history.

The oracle, `join_checks`, applies the contract for a peer's first messages (docs/reference/guarantees.md). Every plan
checks that no new message is marked `replayed`, that each unmarked old one is a documented case
(docs/reference/delivery.md), and that a loss, a fault in the last 30 seconds or a documented doubt explains each gap. A
quarter of the plans have no faults, and also check the table of earlier messages (docs/reference/delivery.md) and the
requested history. Another quarter include peers of the last two minor versions. The oracle
quotes the manual for each case that it accepts. `python -m tests.sim.join_marks` counts the marks.

The plans without faults, in which the hosts start one after another, are called *orderly*. The table of earlier
messages describes a peer that finds one network, so it holds only there. In a *grown* plan, the neighbours of the last
hosts lack the history that those request.

A quarter of the seeds have a second plan, in which a feed from the first host keeps the logs full. The last host then
requests history that has partly expired, and each host must follow the feed before it stops.
"""

import random
import sys
from collections import Counter
from math import inf
from typing import Any

import attrs

from tests.sim.conditions.versions import CHECKOUT, GROUP, VersionedGroup, VersionedWorld, module_of
from tests.sim.join_checks import GROUP_MEMBER, JOINERS, SELF_LISTED, Host, Ledger, Outage
from tests.sim.seed_runner import recent_releases, run_seeds
from twisted_p2p import LAN
from twisted_p2p.sim.core_checks import members_known
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep
from twisted_p2p.sim.feeds import Feed, catch_up_limit, wait_until_live
from twisted_p2p.sim.fuzz import FuzzResult, draw_reply_share
from twisted_p2p.sim.node_shell import SimProcess

WAYS = (*SELF_LISTED, *JOINERS, "discovery", "seeded genesis")
"""How a host can start. The first host, to which all addresses lead in the end, can also be a plain genesis."""
FAULTS = "cut", "cut", "unplug", "stall", "reboot", "restart", "replace", "stop"
"""A restart keeps the data directory and the boot id, and a reboot only the former. A stop is graceful."""
HISTORIES = {"none": (0, 0), "all": (None, None), "newest": (None, 1), "seconds": (2, None)}
LATE_HISTORIES = {"all": (None, None), "minute": (60, None)}
"""The histories of the last hosts of a grown plan."""
MAX_HOSTS, MAX_GROWN_HOSTS, LATE_HOSTS = 12, 24, 3
PORT = 5051
SMALL_LOG, BURST, BURST_BYTES = 20, 30, 30_000
"""The bundles that a small log retains; and the number and size of the messages that are then sent before a stop."""
FEED_HOSTS, FEED_PAUSE = 4, 8.0
"""The most hosts of a plan with a feed, and its longest pause between steps while no log needs to fill."""


@attrs.frozen
class Conditions:
    """What a seed draws besides its steps."""

    is_orderly: bool
    has_older_releases: bool
    has_wrong_clocks: bool
    has_small_logs: bool
    has_group: bool
    has_nat: bool

    @classmethod
    def of(cls, seed: int) -> Conditions:
        rng, is_orderly = random.Random(f"conditions {seed}"), seed % 4 == 0
        return cls(
            is_orderly=is_orderly,
            has_older_releases=seed % 4 == 1,
            has_wrong_clocks=rng.random() < 0.4 and not is_orderly,
            has_small_logs=rng.random() < 0.2 and not is_orderly,
            has_group=rng.random() < 0.15,
            has_nat=rng.random() < 0.3,
        )


def generate_plan(seed: int, may_grow: bool = True) -> FaultPlan:
    """Draw a plan. A step is "NUMBER WAY" for the start of a host, or "NUMBER FAULT"."""
    rng, is_orderly = random.Random(f"joins {seed}"), Conditions.of(seed).is_orderly
    count = rng.randint(3, 5) if rng.random() < 0.88 else rng.randint(6, MAX_HOSTS)
    # Grown plans mostly replace other large ones, so that they add little time.
    share = (1.0 if count > 5 else 0.1) if is_orderly else 0.25 * (count > 5)
    if may_grow and random.Random(f"growth {seed}").random() < share:
        return generate_grown_plan(seed)
    fleet = rng.choice([*SELF_LISTED, "discovery", "seeded genesis", "", "", "", "", ""])
    ways = [fleet or rng.choice(WAYS) for _ in range(count)]
    if fleet in ("", "seeded genesis"):
        ways[0] = rng.choice((*SELF_LISTED, "genesis", "discovery"))
    order = range(count) if is_orderly or rng.random() < 0.5 else rng.sample(range(count), count)
    at, steps = 0.0, []
    for place, number in enumerate(order):
        for _ in range(0 if is_orderly else rng.choice([0, 1, 1, 2] if count <= 5 else [0, 0, 1])):
            fault = f"{rng.choice([number, rng.randrange(count)])} {rng.choice(FAULTS)}"
            steps.append(FaultStep(at + rng.choice([0.0, rng.random() / 20, rng.uniform(0, 9)]), fault, seed))
        steps.insert(0, FaultStep(at, f"{number} {ways[number]}", seed))
        pause = rng.choice([6, 15, 70] if is_orderly else [0, 0.02, 1, 2, 8, 70, 70])
        at += (pause if place < 4 else min(pause, 6)) * rng.uniform(0.9, 1.1)  # A large network is slow to simulate.
    steps = [attrs.evolve(step, chance=rng.randrange(10**6)) for step in sorted(steps, key=lambda step: step.at)]
    return FaultPlan(seed, count, LAN, rng.choice([(0.0005, 0.005), (0.01, 0.05)]), 0.0, 0.0, tuple(steps))


def generate_grown_plan(seed: int) -> FaultPlan:
    """Draw a plan in which two hosts start early, and up to 22 follow in quick succession."""
    rng, is_orderly = random.Random(f"grown {seed}"), Conditions.of(seed).is_orderly
    count, at, steps = rng.randint(MAX_HOSTS + 1, MAX_GROWN_HOSTS), 0.0, []
    for number in range(count):
        is_late = number >= count - LATE_HOSTS
        way = rng.choice([*JOINERS, *["seeded genesis"] * is_late]) if number else "genesis"
        steps.append(FaultStep(at, f"{number} {way}", rng.randrange(10**6)))
        if is_late and not is_orderly:
            fault = f"{rng.choice([0, 1, number, rng.randrange(count)])} {rng.choice(FAULTS)}"
            steps.append(FaultStep(at + rng.uniform(-2, 2), fault, rng.randrange(10**6)))
        at += (3 if number < 2 or is_late else 0.6) * rng.uniform(0.9, 1.1)
    steps.sort(key=lambda step: step.at)
    return FaultPlan(seed, count, LAN, rng.choice([(0.0005, 0.005), (0.01, 0.05)]), 0.0, 0.0, tuple(steps))


def add_feed(plan: FaultPlan, feed: Feed) -> FaultPlan:
    """Return a short variant of a plan with a feed. Its last host starts beside full logs."""
    plan = generate_plan(plan.seed, may_grow=False)
    count, steps, at, previous = min(plan.peers, FEED_HOSTS), [], 0.0, 0.0
    kept = [step for step in plan.steps if int(step.what.split()[0]) < count]
    last_start = [step for step in kept if step.what.split(" ", 1)[1] not in FAULTS][-1]
    for step in kept:
        at += feed.cover + 2 if step is last_start else min(step.at - previous, FEED_PAUSE)
        steps.append(attrs.evolve(step, at=at))
        previous = step.at
    return attrs.evolve(plan, peers=count, latency=feed.latency, steps=tuple(steps), feed=feed)


class Fleet:
    """Plays a plan, and records it in a ledger for the main network and in one for the group."""

    def __init__(self, plan: FaultPlan, version: str) -> None:
        self.plan, self.version, self.conditions = plan, version, Conditions.of(plan.seed)
        if plan.feed:  # The table of earlier messages needs logs that retain everything.
            self.conditions = attrs.evolve(self.conditions, is_orderly=False, has_small_logs=False)
        self.world = VersionedWorld(plan.seed, network="p2p", latency=plan.latency)
        self.world.groups[GROUP] = VersionedGroup(self.world)
        # A peer detects that it is behind NAT when it meets a peer with a public address.
        network = "30.1" if self.conditions.has_nat else "10.1"
        self.addresses = [(f"{network}.{number}.1", PORT) for number in range(plan.peers)]
        self.world.names["fleet.example"] = [address for address, _ in self.addresses]
        self.outages: list[Outage] = []
        self.main, self.group = (Ledger(self.world, version, self.outages, plan.feed) for _ in range(2))
        self.natted, self.is_grown = self.draw_natted(), plan.peers > MAX_HOSTS
        self.quiet_at = self.world.now + max((step.at for step in plan.steps), default=0) + 10
        self.stalls = list[str]()

    def draw_natted(self) -> set[int]:
        """Return the hosts that are behind NAT. They dial a contact, and no other host needs to dial them."""
        steps = (step.what.split(" ", 1) for step in self.plan.steps)
        dialling = [int(number) for number, way in steps if way in (*JOINERS, "seeded genesis")]
        rng = random.Random(f"nat {self.plan.seed}")
        return {number for number in sorted(dialling) if self.conditions.has_nat and rng.random() < 0.6}

    def play(self) -> None:
        world, began = self.world, self.world.now
        stop_feed = self.plan.feed and self.plan.feed.start(world, self.write_feed)
        for step in self.plan.steps:
            world.run(max(0.0, began + step.at - world.now))
            number, what = step.what.split(" ", 1)
            (self.disturb if what in FAULTS else self.start)(int(number), what, random.Random(step.chance))
        while (left := max([self.quiet_at, *(each.ended for each in self.outages)]) - world.now) >= 0:
            world.run(min(left + 1, 5))
        if stop_feed:
            self.check_feed()
            stop_feed()
        for _ in range(60):
            if not self.check_rule():
                break
            world.run(5)

    def check_rule(self) -> list[str]:
        if len(self.main.current) < self.plan.peers:
            return []  # A shrunk plan may lack the host that connects the others. A drawn plan starts them all.
        return self.main.check_rule() + self.group.check_rule()

    # --- the feed

    def feed_source(self) -> tuple[Ledger, Host | None]:
        """Return the network of the feed, which is the group if there is one, and its sender there."""
        ledger = self.group if self.conditions.has_group else self.main
        return ledger, ledger.current.get(self.main.hosts[0].number) if self.main.hosts else None

    def write_feed(self) -> None:
        ledger, sender = self.feed_source()
        if sender is not None and self.is_active(sender) and self.is_active(self.main.current[sender.number]):
            self.send(ledger, sender)

    def check_feed(self) -> None:
        """Check that each host follows the feed, once all have found each other."""
        if len(self.main.current) < self.plan.peers:
            return  # See `check_rule`.

        def are_acquainted() -> bool:
            hosts = [*self.feed_source()[0].current.values()]
            is_ready = len(hosts) == self.plan.peers and all(map(self.is_active, hosts))
            return is_ready and not members_known(self.world, [host.peer for host in hosts])

        for _ in range(300):
            if not are_acquainted():
                self.world.run(1)
        ledger, sender = self.feed_source()

        def newest_at(host: Host) -> float:
            values = (each.value[0] for each, _ in reversed(host.messages) if each.origin == sender.peer.peer)
            return next((ledger.sent[value][1] for value in values), 0.0)

        readers = [host for host in ledger.current.values() if host is not sender and host.version == self.version]
        self.stalls = wait_until_live(
            self.world, catch_up_limit(LAN), lambda: {str(host): newest_at(host) for host in readers}
        )

    # --- the hosts

    def start(self, number: int, way: str, rng: random.Random) -> None:
        version, history = self.version, rng.choice(["", "", "", "", "none", *HISTORIES])
        if self.is_grown:
            history = rng.choice([*LATE_HISTORIES] if number >= self.plan.peers - LATE_HOSTS else ["", "", "none"])
        if self.plan.feed and len(self.main.current) == self.plan.peers - 1:
            history = rng.choice(["all", "all", "all", history])
        may_be_older = self.conditions.has_older_releases and way in ("genesis", "list", "address", "discovery")
        if may_be_older and rng.random() < 0.5:
            version = rng.choice(recent_releases()).name
        settings = {"retention_count": SMALL_LOG} if self.conditions.has_small_logs else {}
        if self.plan.feed:
            settings = {"retention_count": self.plan.feed.retention_count}
        options = self.world._register(version, **settings)
        if number in self.natted:
            peer = self.world.add(address=(f"192.168.{number}.1", PORT), home=f"20.0.{number}.1", **options)
        else:
            peer = self.world.add(address=self.addresses[number], **options)
        peer.boot = 1
        peer.near = [address for address in self.addresses if address != peer.address] if way == "discovery" else []
        if history:
            peer.history = module_of(version, "core.wire").History(*(HISTORIES | LATE_HISTORIES)[history])
        if self.conditions.has_wrong_clocks:
            peer.clock_error = rng.choice([0, 3, 100, 4000]) * rng.uniform(-1, 1)
        calls_join = way == "discovery" or (way != "genesis" and rng.random() < 0.5)
        contacts = [each for each in range(number or 1) if each not in self.natted]
        contact = contacts[-1] if self.is_grown else rng.choice(contacts)
        host = Host(number, way, version, history, calls_join, contact, peer, self.world.now)
        self.main.hosts.append(host)
        self.main.current[number] = host
        self.group.current.pop(number, None)
        self.launch(host)
        if not self.is_grown:
            self.world.callLater(rng.choice([0, 0.5, 12]), self.chatter, host, rng)
        elif number < 2 or rng.random() < 0.1:  # Many senders would be slow to simulate.
            self.world.callLater(0, self.chatter, host, rng)

    def launch(self, host: Host) -> None:
        contact, inviter = [self.addresses[host.contact]], self.main.current.get(host.contact)
        seeds = {
            "list": self.addresses,
            "name": [f"fleet.example:{PORT}"],
            "range": [f"{address}:{PORT}-{PORT + 1}" for address, _ in self.addresses],
            "seeded genesis": contact,
            "address": [] if host.calls_join else contact,
        }.get(host.way, [])
        process = host.process = SimProcess(host.peer)
        node = module_of(host.version, "nodes.node").Node(
            process.reactor,
            config=host.peer.own_config,
            shell=lambda clock, settings: process,
            genesis=host.way not in (*JOINERS, "discovery"),
            join=seeds,
        )
        self.watch(self.main, host, node)
        node.startService()
        if host.way == "invitation":
            # The simulator's shell creates only the checkout's invitations.
            can_invite = inviter is not None and inviter.version == CHECKOUT and self.is_active(inviter)
            joined = node.join_network(inviter.node.invite() if can_invite and host.ready_at == inf else contact)
            joined.addErrback(self.ignore_stop, host)
        elif host.calls_join:
            node.join_network(contact if host.way == "address" else None).addErrback(self.ignore_stop, host)
        node.when_ready().addCallbacks(lambda _: self.on_ready(host), self.ignore_stop, errbackArgs=(host,))

    def ignore_stop(self, failure: Any, host: Host) -> Any:
        return None if host.is_stopping else failure

    def watch(self, ledger: Ledger, host: Host, node: Any) -> None:
        host.node = node
        host.is_joined = host.is_stopping = False
        if host.ready_at == inf:
            host.started_at = self.world.now
        node.on_message(lambda message: host.messages.append((message, self.world.now)))
        node.on_gap(lambda gap: ledger.on_gap(host, gap))

    def on_ready(self, host: Host) -> None:
        host.is_joined = True
        host.ready_at = min(host.ready_at, self.world.now)
        if self.conditions.has_group:
            host.process.clock.callLater(0, self.join_group, host)

    def join_group(self, host: Host) -> None:
        if host.is_stopping:
            return
        node = host.node.group(GROUP, history=host.peer.history)
        if host.member is None:
            peer = host.peer.groups[GROUP]
            host.member = Host(host.number, GROUP_MEMBER, host.version, host.history, True, 0, peer, self.world.now)
            self.group.hosts.append(host.member)
            self.group.current[host.number] = host.member
        member = host.member
        self.watch(self.group, member, node)
        node.startService()

        def on_joined(_: None) -> None:
            member.is_joined = True
            member.ready_at = min(member.ready_at, self.world.now)

        def on_failed(failure: Any) -> None:
            if not host.is_stopping:  # No member was reachable.
                host.process.clock.callLater(2, join)

        def join() -> None:
            if not host.is_stopping:
                node.join_network().addCallbacks(on_joined, on_failed)

        join()

    def is_active(self, host: Host) -> bool:
        return host.peer.running and not (host.peer.frozen or host.is_stopping) and host.is_joined

    def chatter(self, host: Host, rng: random.Random) -> None:
        """Broadcast now and then, and more often soon after the start of any host."""
        if self.world.now < self.quiet_at and self.main.current[host.number] is host:
            if self.is_active(host):
                self.send(self.main, host)
                if host.member is not None and self.is_active(host.member):
                    self.send(self.group, host.member)
            pause = 0.7 if self.world.now < self.main.hosts[-1].started_at + 4 else 4
            self.world.callLater(rng.uniform(0.01, 2 * pause), self.chatter, host, rng)

    def send(self, ledger: Ledger, host: Host, padding: int = 0) -> None:
        value = len(ledger.sent)
        ledger.sent.append((host, inf))  # A crash may still lose it.

        def on_accepted(_: str) -> None:
            ledger.sent[value] = host, self.world.now
            if any(flow.live for flow in host.peer.core.eager_push.flows.values()):
                ledger.accompanied.add(value)

        after = {}
        if host.version == CHECKOUT and host.messages and self.is_reply(value):
            after["after"] = ledger.named[value] = host.messages[-1][0]
        host.node.broadcast([value, "x" * padding], **after).addCallback(on_accepted)

    def is_reply(self, value: int) -> bool:
        """Draw whether a message names the last one that its sender has received. This changes no other draw."""
        return random.Random(f"reply {self.world.seed} {value}").random() < draw_reply_share(self.world.seed)

    # --- the faults

    def disturb(self, number: int, fault: str, rng: random.Random) -> None:
        world, host, seconds = self.world, self.main.current.get(number), rng.choice([1, 4, 15, 80])
        if self.plan.feed:
            seconds = min(seconds, self.plan.feed.cover + 5)
        if host is None or not host.peer.running or host.peer.frozen or host.is_stopping:
            return
        if fault == "stop":
            self.stop(host, seconds, rng)
            return
        peer = host.peer
        is_reboot = fault in ("reboot", "restart") and self.counts_as_reboot(host, fault)
        self.outages.append(Outage(fault, number, world.now, world.now + seconds, is_reboot))
        if fault == "cut":  # from the hosts so far, so that only a younger one is reachable
            others = [other.peer for other in self.main.current.values() if other is not host and rng.random() < 0.8]
            world.partition([peer], others)
            world.callLater(seconds, world.heal, [peer], others)
        elif fault == "unplug":
            world.unplug(peer)
            world.callLater(seconds, world.plug, peer)
        elif fault == "stall":
            for each in peer, *peer.groups.values():
                each.freeze()
                world.callLater(seconds, each.thaw)
        else:
            self.end_process(host)
            peer.boot += fault == "reboot"
            self.start_again(host, seconds, rng, has_disk=fault != "replace")

    def stop(self, host: Host, seconds: float, rng: random.Random) -> None:
        """Stop a host gracefully, after a burst if the logs are small, and start it again."""
        if self.conditions.has_small_logs and self.is_active(host):
            for _ in range(BURST):
                self.send(self.main, host, BURST_BYTES)
        outage = Outage("stop", host.number, self.world.now, inf)
        self.outages.append(outage)
        has_disk = rng.random() < 0.5

        def on_stopped() -> None:
            ended, is_reboot = self.world.now + seconds, has_disk and self.counts_as_reboot(host, "stop")
            self.outages[self.outages.index(outage)] = attrs.evolve(outage, ended=ended, is_reboot=is_reboot)
            self.end_process(host)
            self.start_again(host, seconds, rng, has_disk)

        host.is_stopping, host.process.has_disk = True, has_disk
        host.node.stopService().addCallback(lambda _: self.world.callLater(0, on_stopped))

    def counts_as_reboot(self, host: Host, fault: str) -> bool:
        """Record and return whether only the wall clock can measure the downtime that now begins."""
        is_unconfirmed = (
            host.is_rebooted and host.version == CHECKOUT and not host.peer.core.restart_state.downtime.has_linked
        )
        host.is_rebooted = fault == "reboot" or is_unconfirmed
        return host.is_rebooted

    def end_process(self, host: Host) -> None:
        host.process.clock.is_killed = True
        if host.member is not None:
            host.member.is_joined = False
        for each in host.peer, *host.peer.groups.values():
            each.kill()
        host.process.end()

    def start_again(self, host: Host, seconds: float, rng: random.Random, has_disk: bool) -> None:
        if has_disk:
            self.world.callLater(seconds, lambda: (host.peer.forget_seeds(), host.peer.load(), self.launch(host)))
        else:
            self.world.callLater(seconds, self.start, host.number, host.way, rng)


def play(plan: FaultPlan, version: str = CHECKOUT) -> FuzzResult:
    """Run a plan, and check the hosts of `version`: the checkout, or a release."""
    fleet = Fleet(plan, version)
    fleet.play()
    violations = fleet.stalls + fleet.check_rule()
    if fleet.conditions.is_orderly and len(fleet.main.hosts) == plan.peers:
        violations += fleet.main.check_table() + fleet.main.check_history() + fleet.group.check_history()
    happened = Counter(step.what.split(" ", 1)[1] for step in plan.steps)
    happened.update({name: 1 for name, is_drawn in attrs.asdict(fleet.conditions).items() if is_drawn})
    happened.update({"behind NAT": len(fleet.natted), "over five hosts": int(plan.peers > 5)})
    happened["grown"], happened["feed"] = int(fleet.is_grown), int(plan.feed is not None)
    for ledger in fleet.main, fleet.group:
        violations += ledger.check_marks(happened) + ledger.false_gaps + ledger.check_senders() + ledger.check_replies()
        for host in ledger.hosts:
            replayed = sum(message.replayed for message, _ in host.messages)
            happened.update({host.version: 1, "gaps": len(host.gaps), "replayed": replayed})
    return FuzzResult(plan, violations, happened, fleet.world.events)


def releases_of(plan: FaultPlan) -> list[str]:
    return [each.name for each in recent_releases() if Conditions.of(plan.seed).has_older_releases]


if __name__ == "__main__":
    sys.exit(run_seeds("tests.sim.join_fuzz", __doc__, generate_plan, play, add_feed=add_feed, releases_of=releases_of))
