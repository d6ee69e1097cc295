"""Plays one event in a network whose logs are full, and checks the peers while the senders continue.

A plan has three to eight nodes, of which up to three send. The logs hold 15 to 40 seconds of their traffic, or up to
80 with the WAN profile, and are limited by count, size, age or the share of one origin. The event is an early or late
return, a join with or without history, a suspension, a partition, a slow line, or the restart of a sender or a relay.
The steps before it are optional conditions: a group, NAT, unequal logs, limited bandwidth, replies, validators that
reject messages of a sender, and peers of the last two minor versions. Those peers are not checked.

    stall       Within the bound of "Catching up beside full logs" (delivery.md), each peer follows each sender.
    pause       A peer that returns or joins holds up a sender that has other neighbours at most for its download.
    order       Each bundle is delivered once and in order, or is inside a gap.
    needless    A gap covers little that a neighbour, or a peer that can be dialled, still holds.
    calls       `when_caught_up`, `who_has` and `stopService` succeed.
    cost        Few copies are fetched. Once all peers are live, there are few requests and buffered bundles.
"""

import gc
import random
import sys
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import accumulate, groupby
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.logger import formatEvent, globalLogBeginner, globalLogPublisher

from tests.sim.conditions.versions import CHECKOUT, GROUP, VersionedGroup, VersionedWorld, module_of
from tests.sim.feed_checks import count_held, is_needless
from tests.sim.seed_runner import recent_releases, run_seeds
from twisted_p2p import LAN, WAN
from twisted_p2p.core.actions import WriteLines
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep
from twisted_p2p.sim.feeds import MAX_LAG, STEADY_TIME, Feed, catch_up_limit, wait_until_live
from twisted_p2p.sim.fuzz import FuzzResult
from twisted_p2p.sim.node_shell import SimProcess
from twisted_p2p.sim.world import GARBAGE_THRESHOLD

EVENTS = (
    *("early return", "late return", "join", "join with history", "suspension", "partition", "slow line"),
    *("restart of a sender", "restart of a relay", "late return", "join with history"),
)
"""The seeds take these in turn. Those that always end with a gap occur twice."""
CONDITIONS = {
    "group": 0.25,
    "NAT": 0.3,
    "unequal logs": 0.4,
    "limited bandwidth": 0.5,
    "replies": 0.4,
    "validators": 0.25,
    "older peers": 0.25,
}
"""The share of plans that have each condition."""
LIMITS = "limit by count", "limit by count", "limit by size", "limit by age", "limit by share"
WAN_SHARE = 0.2
MAX_DELIVERIES = 2_000
"""The most bundles in all logs together. It keeps a seed at about two CPU seconds."""
BUNDLE_OVERHEAD, RECORD_BYTES = 400, 2**14
BAN_TIME, INVALID = 5.0, "invalid"


def generate_plan(seed: int) -> FaultPlan:
    """Draw a plan. Its feed is the traffic of all senders together, and its last step is the event."""
    rng, event = random.Random(f"feeds {seed}"), EVENTS[seed % len(EVENTS)]
    is_wan, peers = rng.random() < WAN_SHARE, rng.choice((3, 3, 4, 4, 5, 6, 8))
    cover = rng.choice((40, 70, 80) if is_wan else (15, 25, 25, 30, 40))
    rate = min(30, MAX_DELIVERIES // (cover * peers))
    # In most plans, a log drops at least one bundle in each round trip.
    rtt = min(0.6 if is_wan else 0.4, rng.choice((0.05, 0.5, 1.5, 2, 2, 3, 3, 5)) / rate)
    names = [rng.choice(LIMITS), *(name for name, share in CONDITIONS.items() if rng.random() < share)]
    steps = [FaultStep(0, name, rng.getrandbits(32)) for name in names]
    steps.append(FaultStep(cover, event, rng.getrandbits(32)))
    feed = Feed(rate, cover, (0.4 * rtt, 0.6 * rtt))
    return FaultPlan(seed, peers, WAN if is_wan else LAN, feed.latency, 0.0, 0.0, tuple(steps), feed=feed)


class RecordWorld(VersionedWorld):
    """With limited bandwidth, a long write arrives in parts, like TLS records. Its writer thus shows progress."""

    def write(self, peer: Any, action: Any) -> None:
        lines = action.lines
        if not self.bandwidth or sum(map(len, lines)) <= RECORD_BYTES:
            super().write(peer, action)
            return
        if action.link in peer.trunks:
            lines = [data[at : at + RECORD_BYTES] for data in lines for at in range(0, len(data), RECORD_BYTES)]
        starts = accumulate(map(len, lines), initial=0)
        for _, record in groupby(lines, lambda _: next(starts) // RECORD_BYTES):
            super().write(peer, WriteLines(action.link, [*record]))


class Host:
    """A host and its application, whose records survive a restart. `node` is the one that carries the feeds."""

    def __init__(self, run: Run, version: str, history: Any = None) -> None:
        self.run, self.version, self.history = run, version, history
        self.number, self.rate, self.has_validator = len(run.hosts), 0.0, False
        self.newest, self.next_seq = dict[str, float](), dict[tuple[str, int], int]()
        self.last_received = self.last_sent = None
        self.gap_at = dict[tuple[str, int], float]()
        self.longest_wait = 0.0
        """The longest time that a broadcast has waited for the send window."""
        self.peer = run.world.add(**run.world._register(version, **run.settings_of(self)))
        if history is not None and not run.has("group"):
            self.peer.history = history
        public = [each.peer.address for each in run.hosts if each.peer not in run.world.routers.public_ips]
        self.seeds = [run.rng.choice(public)] if public else []

    def __str__(self) -> str:
        return f"host {self.number}"

    @property
    def member(self) -> Any:
        """The simulated peer of `node`."""
        return self.peer.groups[GROUP] if self.run.has("group") else self.peer

    @property
    def is_checked(self) -> bool:
        return self.version == self.run.version

    @property
    def is_active(self) -> bool:
        return self.node is not None and self.peer.running and not self.peer.frozen

    def start(self) -> None:
        process = self.process = SimProcess(self.peer)
        self.node, self.main = (
            None,
            module_of(self.version, "nodes.node").Node(
                process.clock,
                config=self.peer.own_config,
                shell=lambda clock, settings: process,
                genesis=not self.seeds,
                join=self.seeds,
            ),
        )
        if self.run.has("group"):
            self.main.startService()
            self.main.when_ready().addCallback(lambda _: process.clock.callLater(0, self._open_group))
        else:
            self._attach(self.main)

    def _open_group(self) -> None:
        self._attach(self.main.group(GROUP, history=self.history, config=self.peer.own_config))
        self.node.join_network(timeout=None)

    def _attach(self, node: Any) -> None:
        self.node = node
        if self.has_validator:
            node.validate(lambda message: message.value[1] != INVALID)
        node.on_message(self._on_message)
        node.on_gap(self._on_gap)
        node.startService()

    def kill(self) -> None:
        self.process.clock.is_killed = True
        for each in self.peer, *self.peer.groups.values():
            each.kill()

    def restart(self) -> None:
        self.process.end()
        self.peer.load()
        self.start()

    def freeze(self) -> None:
        self.process.clock.is_frozen = True
        for each in self.peer, *self.peer.groups.values():
            each.freeze()

    def thaw(self) -> None:
        for each in self.peer, *self.peer.groups.values():
            each.thaw()
        self.process.clock.thaw()

    def send(self, text: str | None = None) -> None:
        run = self.run
        if self.is_active and self in run.senders:
            is_reply = run.has("replies") and self.is_checked and self is not run.senders[0]
            after = {"after": self.last_received} if is_reply else {}
            sending = self.node.broadcast([run.world.now, text or "x" * run.size], **after)
            sending.addCallback(self._on_sent, run.world.now)

    def _on_sent(self, message_id: str, called_at: float) -> None:
        self.last_sent, self.longest_wait = message_id, max(self.longest_wait, self.run.world.now - called_at)

    def _advance(self, item: Any, first: int, last: int) -> None:
        stream = item.origin, item.epoch
        expected = self.next_seq.get(stream, first)
        is_same_bundle = hasattr(item, "value") and first == expected - 1 and item.value[0] >= self.newest[item.origin]
        if first != expected and not is_same_bundle and self.is_checked:
            self.run.violations.append(f"order: {self} expected bundle {expected}, and got {first}")
        self.next_seq[stream] = last + 1

    def _on_message(self, message: Any) -> None:
        self.newest.setdefault(message.origin, 0.0)
        self._advance(message, message.seq, message.seq)
        self.newest[message.origin], self.last_received = message.value[0], message
        if self.has_validator and message.value[1] == INVALID:
            self.run.violations.append(f"order: {self} has delivered an invalid message")

    def _can_ask(self, other: Host) -> bool:
        """delivery.md: "The search cannot dial a peer behind NAT, so it finds that one only as a neighbour"."""
        is_hidden = other.peer in self.run.world.routers.public_ips
        return not is_hidden or other.peer.peer in self.member.core.overlay.active

    def _has_just_passed(self, stream: tuple[str, int]) -> bool:
        """`twisted_p2p.sim.feeds`: a peer "has passed a gap in the same stream up to a second earlier"."""
        return stream in self.gap_at and self.gap_at[stream] >= self.run.world.now - 1

    def _on_gap(self, gap: Any) -> None:
        run, stream = self.run, (gap.origin, gap.epoch)
        self._advance(gap, gap.first, gap.last)
        self.gap_at[stream] = run.world.now
        others = (each for each in run.hosts if each is not self and not each._has_just_passed(stream))
        holders = [each for each in others if each.is_active and self._can_ask(each)]
        held = count_held(gap, [each.member.log for each in holders])
        rate = next(each.rate for each in run.hosts if each.peer.peer == gap.origin)
        run.happened["gaps"] += 1
        if is_needless(held, rate) and self.is_checked:
            run.violations.append(
                f"needless: {self} has a gap from {gap.first} to {gap.last}, of which {held} are held"
            )


class Run:
    """One plan."""

    def __init__(self, plan: FaultPlan, version: str) -> None:
        self.version = version
        self.plan, self.feed, self.rng = plan, plan.feed, random.Random(f"feed run {plan.seed}")
        self.chances = {step.what: step.chance for step in plan.steps}
        self.event = next((name for name in self.chances if name in EVENTS), "")
        self.violations, self.happened = list[str](), Counter([*self.chances, "WAN" if plan.config is WAN else "LAN"])
        self.size = self.rng.choice((20, 20, 1_000, 20_000 if self.feed.rate * plan.peers <= 40 else 20))
        self.feed_bytes = self.feed.rate * (self.size + BUNDLE_OVERHEAD)
        at_home = 1.0 if self.event == "restart of a relay" else 0.5 * self.has("NAT")
        world = self.world = RecordWorld(plan.seed, network="p2p", latency=plan.latency, at_home=at_home)
        world.groups[GROUP] = VersionedGroup(world)
        world.relays_across_cuts, world.on_write = False, self._count_requests
        if self.has("limited bandwidth"):
            world.bandwidth = max(50_000, self.draw("limited bandwidth").choice((5, 20)) * self.feed_bytes)
        self.hosts, self.senders, self.requests = list[Host](), list[Host](), 0

    def has(self, condition: str) -> bool:
        return condition in self.chances

    def draw(self, step: str, subject: object = "") -> random.Random:
        """Return the generator of one step, so that shrinking a plan does not change its other steps."""
        return random.Random(f"{self.chances.get(step)} {subject}")

    def settings_of(self, host: Host) -> dict[str, Any]:
        """Return the settings in which a host differs from the LAN profile."""
        scale = self.draw("unequal logs", host.number).choice((0.5, 1, 1.5)) if self.has("unequal logs") else 1
        count = max(40, round(scale * self.feed.retention_count))
        if self.has("limit by age"):
            limit = {"retention_age": scale * self.feed.cover}
        elif self.has("limit by size"):
            limit = {"retention_bytes": max(70_000, count * (self.size + BUNDLE_OVERHEAD))}
        else:
            limit = {"retention_count": count}
        defaults = attrs.asdict(LAN)
        profile = {name: value for name, value in attrs.asdict(self.plan.config).items() if value != defaults[name]}
        return {**profile, **limit, "ban_time": BAN_TIME, "ban_max": 2 * BAN_TIME}

    def _count_requests(self, action: Any) -> None:
        self.requests += sum(line.startswith((b'{"title":"#GRAFT"', b'{"title":"#FLOOR"')) for line in action.lines)

    @property
    def checked(self) -> list[Host]:
        return [host for host in self.hosts if host.is_checked]

    def begin(self) -> None:
        """Start the hosts and their feeds. The last host is always checked, and is never the first sender."""
        for number in range(self.plan.peers):
            rng = self.draw("older peers", number)
            is_older = self.has("older peers") and number < self.plan.peers - 1 and rng.random() < 0.6
            self.hosts.append(Host(self, rng.choice(recent_releases()).name if is_older else self.version))
        count = min(self.rng.choice((1, 1, 2, 3)) + self.has("limit by share"), self.plan.peers - 1)
        first = self.rng.choice(self.hosts[:-1])
        self.senders = [first, *self.rng.sample([each for each in self.hosts if each is not first], count - 1)]
        for host in self.hosts:
            is_validating = self.has("validators") and self.draw("validators", host.number).random() < 0.7
            host.has_validator = is_validating and host is not first
            host.start()
            self.world.run(
                8 * self.plan.config.graft_timeout if host is self.hosts[-1] else 2 + 20 * self.plan.latency[1]
            )
        for host in self.senders:
            host.rate = self.feed.rate / count
            if self.has("limit by share"):
                host.rate = self.feed.rate if host is first else 0.5
            self.world.callLater(
                self.rng.random(), attrs.evolve(self.feed, rate=host.rate).start, self.world, host.send
            )

    def newest(self) -> dict[str, float]:
        """Return when the newest message of each sender at each host was sent, plus the sender's interval."""
        return {
            f"{host} reading {sender}": (at := host.newest.get(sender.peer.peer, 0.0)) and at + 1 / sender.rate
            for host in self.checked
            for sender in self.senders
            if host is not sender
        }

    # --- the event

    def play_event(self) -> Host:
        """Play the event, and return the host that it concerns most."""
        rng, cover = self.draw(self.event), self.feed.cover
        if self.event.startswith("join"):
            self.hosts.append(
                host := Host(
                    self,
                    self.version,
                    module_of(self.version, "core.wire").History() if "history" in self.event else None,
                )
            )
            host.has_validator = self.has("validators")
            host.start()
            return host
        host = rng.choice([each for each in self.checked if each is not self.senders[0]])
        host = {"restart of a sender": self.senders[0], "restart of a relay": self.hosts[0]}.get(self.event, host)
        begin, end = self._fault(host, rng)
        share = {"early return": rng.uniform(0.1, 0.9), "late return": rng.uniform(1.1, 2)}.get(self.event)
        begin()
        self.world.run(rng.uniform(0.5, 5) if "restart" in self.event else cover * (share or rng.uniform(0.2, 1.8)))
        end()
        return host

    def _fault(self, host: Host, rng: random.Random) -> tuple[Callable[[], object], Callable[[], object]]:
        world = self.world
        if self.event == "suspension":
            return host.freeze, host.thaw
        if self.event == "partition":
            side = {host, *rng.sample(self.checked, rng.randrange(1 + len(self.checked) // 2))}
            side = side if len(side) < len(self.hosts) else {host}
            sides = [[each.peer for each in self.hosts if (each in side) == is_in] for is_in in (True, False)]
            return partial(world.partition, *sides), world.heal
        if self.event == "slow line":
            rate = max(4_000, self.feed_bytes * rng.choice((0.1, 0.5)))
            return partial(world.shape, host.peer, 0, rate), partial(world.shape, host.peer, 0)
        return host.kill, host.restart

    # --- the checks

    def play(self) -> None:
        world, limit = self.world, catch_up_limit(self.plan.config)
        self.begin()
        world.run(self.feed.cover * (1.5 if self.has("unequal logs") else 1) - STEADY_TIME)
        if self.has("validators"):
            self.senders[0].send(INVALID)
        self.violations += [f"before the event: {each}" for each in wait_until_live(world, limit, self.newest)]
        if self.violations or not self.event:
            return
        host = self.play_event()
        ended, received = world.now, host.peer.traffic.bytes_in
        self.senders[0].longest_wait = 0.0
        world.run_until(lambda: host.node, limit)
        caught_up = results_of(host.node.when_caught_up(limit + STEADY_TIME))
        if stalls := wait_until_live(world, limit, self.newest):
            self.violations += stalls
            return
        copies = (host.peer.traffic.bytes_in - received) / (self.feed_bytes + 2_000)
        if copies > 3 * (world.now - ended + 1.5 * self.feed.cover):
            self.violations.append(f"cost: {host} has received {copies:.0f} seconds of traffic")
        sender = self.senders[0]
        # The send window waits for a tree link, on which the download may be ahead of new bundles.
        pause = MAX_LAG + (1.5 * self.feed.cover * self.feed_bytes / world.bandwidth if world.bandwidth else 0)
        if self.event.endswith(("return", "join", "history")) and sender.is_checked and sender.longest_wait > pause:
            self.violations.append(f"pause: {sender} has waited {sender.longest_wait:.0f} s to broadcast")
        self.check_steady_cost()
        self.check_calls(host, caught_up)

    def check_steady_cost(self) -> None:
        self.requests, seconds = 0, 3
        self.world.run(seconds)
        if self.requests > seconds * len(self.hosts) * (2 + self.feed.rate) and self.hosts == self.checked:
            self.violations.append(f"cost: {self.requests} requests in {seconds} s")
        held = max(each.member.core.eager_push.reorder_buffer.count for each in self.checked)
        if held > 10 + MAX_LAG * self.feed.rate:
            self.violations.append(f"cost: {held} buffered bundles")

    def check_calls(self, host: Host, caught_up: list[Any]) -> None:
        sender, readers = self.senders[0], {each.peer.peer for each in self.checked if each is not self.senders[0]}
        receipt = results_of(sender.node.who_has(sender.last_sent, 10))
        self.world.run_until(lambda: caught_up and receipt, 30)
        if caught_up != [None] and host.is_checked:
            self.violations.append(f"calls: when_caught_up of {host} gives {caught_up}")
        if not (receipt and readers <= {*getattr(receipt[0], "has", ())}):
            self.violations.append(f"calls: who_has gives {receipt}")
        for each in dict.fromkeys((host, sender)):
            self.senders = [other for other in self.senders if other is not each]
            stopped = results_of(each.main.stopService())
            if not self.world.run_until(partial(bool, stopped), 30) or stopped != [None]:
                self.violations.append(f"calls: stopService of {each} gives {stopped}")


def results_of(deferred: Deferred[Any]) -> list[Any]:
    """Return a list that will receive the result or the failure of a Deferred."""
    results = list[Any]()
    deferred.addBoth(results.append)
    return results


def play(plan: FaultPlan, version: str = CHECKOUT) -> FuzzResult:
    """Run a plan, and check the hosts of `version`: the checkout, or a release. A logged exception fails it."""
    run = Run(plan, version)

    def on_log(event: Any) -> None:
        if "log_failure" in event:
            run.violations.append(f"error: {formatEvent(event)} {event['log_failure']}")

    globalLogPublisher.addObserver(on_log)
    try:
        run.play()
    finally:
        globalLogPublisher.removeObserver(on_log)
    return FuzzResult(plan, run.violations, run.happened, run.world.events)


def releases_of(plan: FaultPlan) -> list[str]:
    return [each.name for each in recent_releases() if any(step.what == "older peers" for step in plan.steps)]


if __name__ == "__main__":
    gc.set_threshold(GARBAGE_THRESHOLD)
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False)
    sys.exit(run_seeds("tests.sim.feed_fuzz", __doc__, generate_plan, play, releases_of=releases_of))
