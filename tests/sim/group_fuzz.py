"""Fuzz three overlapping groups, one of them private, with one fault plan per seed.

Each plan has five peers, which are real nodes, because `Node` has the logic that joins and merges groups. Its limits,
latency and NAT are those of the `fuzz` plan with the same seed. It injects three to eight faults: crashes, pauses,
power failures, restores, partitions, leaving and rejoining, joins without an invitation, and expulsions from the
private group or from the network. The members of a public group may create it simultaneously. Every third plan has a
fourth, ephemeral group, whose members keep broadcasting during the faults.

Three quarters of the plans have a second phase, with up to three further faults: a public or private namesake
(docs/internals/protocol/groups.md), also after an absence of three days; an invitation to a member of a namesake; a
moved archive; a founder that is restored into a namesake; and a restore of the private group's directory from an old
copy, without its log, or with only its log, only its keys or nothing. These faults delete data, so the delivery and
split checks precede them.

The command exits with 1 if a check fails:

- Delivery: The contract holds in the main network, and in each group from the return of `join_network`.
- Leaks: No connection carries a group's messages to a non-member, except through it as a relay. An expelled peer
  receives nothing that was sent after all members knew of its expulsion.
- Secrecy: Each message, dictionary value, `about` and member name of a private group has a marker of its founder. No
  uninvited peer receives one on any connection, and none is logged. No peer's log, dictionaries, directory or archive
  has the markers of two groups, or of another group than the one that it serves. A marked file, shared at the end of
  the second phase, cannot be fetched in a namesake or in the main network.
- Lock-outs: After the second phase, each peer with a confirmed member list has resumed its group.
- Splits: Within 150 s after the faults, every member has joined, and lists exactly the other members.
- Ephemeral group: The checks above hold, with each return as a new member that starts a new stream. After the faults, a
  broadcast reaches every member without a gap. Five seconds later, each log has only the newest bundle of each stream.
  The group has no data directory and no files.
- Exceptions: No failure is logged, and `join_network` fails only with its documented errors.

A plan rolls back at most one member list, because several old lists confirm each other. `PlantedLeakTests` disables
each protection in turn, and shows that the secrecy check then fails.

Standard output depends only on the arguments. The fixed scenarios are in `long_groups.py`.
"""

import gc
import random
import sys
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import attrs
from twisted.logger import LogEvent, formatEvent, globalLogPublisher

from tests.sim import ephemeral_checks
from tests.sim.group_hosts import EPHEMERAL, PRIVATE, GroupHost, HostWorld, owner_of, owners_in
from tests.sim.group_secrecy import INVITATION_DAYS, SECRECY_FAULTS, SecrecyPhase
from tests.sim.seed_runner import run_seeds
from twisted_p2p import LAN
from twisted_p2p.core.queries import is_expelled, is_list_unconfirmed
from twisted_p2p.sim import fuzz
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep, PlanRunner
from twisted_p2p.sim.faults import FAULTS
from twisted_p2p.sim.fuzz import draw_compression, draw_reply_share
from twisted_p2p.sim.invariants import AT_REST, is_at_rest, violations
from twisted_p2p.sim.nat_routers import NatPortPolicy
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import GARBAGE_THRESHOLD, World

PEERS, PLAN_DURATION = 5, 15.0
PUBLIC = ("video", "chat")
FRAME_INTERVAL, STREAM_DURATION = 0.7, 2 * PLAN_DURATION
"""Members of the ephemeral group keep broadcasting, so that messages expire during a fault."""
LEAVE_DELAY = 30.0
"""Seconds after which no member sends to a peer that has left. Its CLOSE has arrived, or the trunk has timed out."""
OPERATOR_DELAY = 60.0
HOST_FAULTS = (
    *("crash", "restart with the log", "restart of all with their logs", "freeze", "restore from a backup"),
    *("power failure", "power failure of many", "reboots while a reader is away"),
    *("partition", "cut", "cut one way", "flapping link", "unplug", "long delays", "narrow links"),
)
"""The faults of the main fuzzer that apply to a peer together with its groups."""


@attrs.define(eq=False)
class GroupRunner(PlanRunner):
    """The state of a running plan.

    Attributes:
        folder: The parent of the data directories in a plan with an ephemeral group.
        staff: The peers that belong in the private group. The first is its founder.
        expelled: Each expelled peer and the group, or "" for the network, with the time by which all members knew.
        left: When each peer left a group that it has not joined again.
    """

    folder: Path = attrs.field(kw_only=True)
    hosts: list[GroupHost] = attrs.field(factory=list)
    staff: list[GroupHost] = attrs.field(factory=list)
    expelled: dict[tuple[GroupHost, str], float | None] = attrs.field(factory=dict)
    left: dict[tuple[GroupHost, str], float] = attrs.field(factory=dict)
    _admitted: set[tuple[GroupHost, str]] = attrs.field(factory=set)
    _pending: int = 0
    _is_streaming: bool = True

    @property
    def has_ephemeral(self) -> bool:
        """Whether the plan has an ephemeral group."""
        return self.plan.seed % 3 == 2

    @property
    def public(self) -> tuple[str, ...]:
        """The groups that any peer may join."""
        return (*PUBLIC, EPHEMERAL) if self.has_ephemeral else PUBLIC

    def begin(self) -> None:
        """Start the peers, and schedule their joins. Each group has three members, and shares some with the others."""
        assert isinstance(self.world, HostWorld)
        rng = random.Random(f"members {self.plan.seed}")
        self.world.routers.usual = rng.choice([*NatPortPolicy])
        self.hosts = self.world.launch(self.plan.peers, self.folder if self.has_ephemeral else None)
        self.world.run_until(lambda: all(host.member_since for host in self.hosts), 30)
        for name in self.public:
            spread = rng.choice((0.0, 3.0, PLAN_DURATION))
            self.happened["simultaneous creation"] += not spread
            for host in rng.sample(self.hosts, 3):
                self.later(rng.uniform(0, spread), partial(self.enter, host, name))
        self.staff = rng.sample(self.hosts, 3)
        self.enter(self.staff[0], PRIVATE)
        self.world.run_until(lambda: PRIVATE in self.staff[0].joined, 30)
        self.world.owner = owner_of(self.staff[0].groups[PRIVATE])
        for host in self.staff[1:]:
            host.entitlements.add(self.world.owner)
            host.invitations[PRIVATE] = (
                self.staff[0].joined[PRIVATE].invite(INVITATION_DAYS, name=self.member_name(host))
            )
            self.later(rng.uniform(0, 3), partial(self.enter, host, PRIVATE))
        if self.has_ephemeral:
            for frame in range(int(STREAM_DURATION / FRAME_INTERVAL)):
                self.world.callLater(frame * FRAME_INTERVAL, self._send_frames)

    def member_name(self, host: GroupHost) -> str:
        """Return a peer's name on the private group's list, which is a private value too."""
        return f"{host.name} {host.marker(self.world.owner)}"

    def _send_frames(self) -> None:
        if self._is_streaming:
            for host in self.hosts:
                host.broadcast_in(EPHEMERAL)

    def later(self, seconds: float, call: Callable[[], object]) -> None:
        def run() -> None:
            self._pending -= 1
            call()

        self._pending += 1
        super().later(seconds, run)

    def enter(self, host: GroupHost, name: str) -> None:
        """Make a peer join a group, now or once it is running."""
        is_staff = name == PRIVATE and host in self.staff
        if name != PRIVATE or is_staff:
            self._admitted.add((host, name))
        self.left.pop((host, name), None)
        host.wanted[name] = is_staff
        host.join_groups()

    def leave(self, host: GroupHost, name: str) -> None:
        if name in host.wanted:
            host.leave_group(name)
            self.left[host, name] = self.world.now

    def members(self, name: str = "") -> list[GroupHost]:
        """Return the peers that are entitled to a group, or to the network, and want to be in it."""
        hosts = self.staff if name == PRIVATE else self.hosts
        return [host for host in hosts if not self._is_expelled(host, name) and (not name or name in host.wanted)]

    def _is_expelled(self, host: GroupHost, name: str) -> bool:
        return (host, name) in self.expelled or (host, "") in self.expelled

    def inject(self, step: FaultStep) -> None:
        for host in self.hosts:
            if len(self.world.running) < 3:
                self.restart_peer(host)
        self.happened[step.what] += 1
        rng = random.Random(f"{self.plan.seed} {step.chance}")
        (GROUP_FAULTS.get(step.what) or FAULTS[step.what])(self, rng)

    def talk(self) -> None:
        """Broadcast everywhere."""
        self.note_expulsions()
        broadcast_from(self.world.running)

    def note_expulsions(self) -> None:
        """Note which expulsions all members know of."""
        for (host, name), known_at in self.expelled.items():
            hosts = [other for other in (self.staff if name else self.hosts) if not self._is_expelled(other, name)]
            peers = [other.groups.get(name) if name else other for other in hosts]
            if known_at is None and all(peer is not None and peer.roster.is_removed(host.peer) for peer in peers):
                self.expelled[host, name] = self.world.now

    def finish(self) -> list[str]:
        """Wait until the faults have ended, restart the crashed peers, and return the violations."""
        while self._pending:
            self.world.run_until(lambda: not self._pending, 5)
            self.talk()
        for host in self.hosts:
            self.restart_peer(host)
        self._accept_lists()
        self._is_streaming = False
        if not (found := self._settle()):
            self.talk()
            self.world.run(1)
            found = self._settle() or self._check_ephemeral()
        return [*self.leaks(), *self._late_starts(), *found]

    def _accept_lists(self) -> None:
        """Act as the operator of a restored founder, which then confirms the other members.

        Only two things may keep it from a quorum: expelled peers, and listed newcomers that have no list to show yet.
        """
        for host, name in ((self.hosts[0], ""), (self.staff[0], PRIVATE)):
            peer = host.groups.get(name) if name else host

            def is_confirmed(peer: SimPeer | None = peer) -> bool:
                return peer is None or not is_list_unconfirmed(peer.core)

            if self.world.run_until(is_confirmed, OPERATOR_DELAY) or peer is None:
                continue
            newcomers = (other.groups[name] for other in self.staff if name in other.groups)
            if self.expelled or any(peer.roster.entry(each.peer) and not each.roster.lists for each in newcomers):
                self.happened["member lists accepted"] += 1
                peer.run(lambda core, now: core.accept_member_list(now))

    # --- checks

    def _parts(self) -> list[tuple[World, Sequence[SimPeer]]]:
        groups = [
            (world, [host.groups[name] for host in self.members(name) if name in host.groups])
            for name, world in self.world.groups.items()
        ]
        return [(self.world, self.members()), *groups]

    def _settle(self) -> list[str]:
        def limit() -> float:
            """A last member has no witness, so it takes minutes to declare the others failed. It lists none of them."""
            members = (peer for _, peers in self._parts() for peer in peers)
            return fuzz.SETTLE_LIMIT * (4 if any(peer.core.membership.is_cut_off for peer in members) else 1)

        began = self.world.now
        while self.world.now < began + limit() and (
            self._splits() or not all(is_at_rest(*part, AT_REST) for part in self._parts())
        ):
            self.world.run(1)
        return [
            *self._splits(),
            *(f"{part[0].network}: {each}" for part in self._parts() for each in violations(*part)),
        ]

    def _check_ephemeral(self) -> list[str]:
        """Check the ephemeral group, in which each member has broadcast once since the network first settled."""
        if EPHEMERAL not in self.world.groups:
            return []
        members = [host.groups[EPHEMERAL] for host in self.members(EPHEMERAL)]
        self.world.run(ephemeral_checks.EXPIRY_DELAY)
        return [
            *ephemeral_checks.streams_distinct(self.world.groups[EPHEMERAL]),
            *ephemeral_checks.live_messages_delivered(members),
            *ephemeral_checks.no_backlog(members),
            *ephemeral_checks.nothing_stored(self.hosts),
        ]

    def _splits(self) -> list[str]:
        """Check that each group is whole, and that a peer which knows of its expulsion is in no group."""
        found = [
            f"expulsion: {host} still has groups" for host in self.hosts if is_expelled(host.core) and host.node.groups
        ]
        for name in (*self.public, PRIVATE):
            members = self.members(name)
            for host in members:
                info = host.joined[name].info if name in host.joined else None
                if info is None:
                    found.append(f"split: {host} has not joined {name}")
                elif (info.state, info.members, info.unreachable) != ("joined", len(members), {}):
                    report = f"{info.state}, {info.members} members, unreachable: {info.unreachable}"
                    found.append(f"split: {name} has {len(members)} members, but {host} reports: {report}")
        return found

    def leaks(self) -> list[str]:
        """Check what has arrived on each peer's connections, whether or not the peer has delivered it."""
        found = []
        for host in self.hosts:
            for (name, sender), sent in host.arrivals.items():
                known = [self.expelled.get((host, scope)) for scope in (name, "")]
                if name != PRIVATE and (host, name) not in self._admitted:
                    found.append(f"leak: the non-member {host} has received a message of {name}")
                elif any(at is not None and at <= sent for at in known) and not self._is_outcast(sender, name):
                    found.append(f"leak: the expelled {host} has received a later message of {sender} in {name}")
                elif sent > self.left.get((host, name), sent) + LEAVE_DELAY:
                    found.append(f"leak: {host} has received a message of {name} after leaving it")
        return found

    def _is_outcast(self, sender: str, name: str) -> bool:
        """Return whether a sender is itself expelled or uninvited, and so need not know of expulsions."""
        [host] = (host for host in self.hosts if host.name == sender)
        return self._is_expelled(host, name) or (name == PRIVATE and host not in self.staff)

    def _late_starts(self) -> list[str]:
        """Check that the delivery checks count from the return of `join_network`, even after a restart."""
        return [
            f"validity: {host} has restarted as a newcomer to {name}"
            for name in (*self.public, PRIVATE)
            for host in self.members(name)
            if name in host.first_joined and (host.groups[name].member_since or 0.0) > host.first_joined[name]
        ]


def _join_a_group(play: GroupRunner, rng: random.Random) -> None:
    play.enter(rng.choice(play.hosts), rng.choice(play.public))


def _leave_a_group(play: GroupRunner, rng: random.Random, returns: bool = False) -> None:
    """Leave a group. An invited peer needs the founder, so the founder always returns."""
    name = rng.choice((*play.public, PRIVATE))
    if members := [host for host in play.members(name) if not host.frozen]:
        host = rng.choice(members)
        play.leave(host, name)
        if returns or name == PRIVATE:
            play.later(rng.choice((0.0, 0.3, 3.0, 15.0)), partial(play.enter, host, name))


def _intrude(play: GroupRunner, rng: random.Random) -> None:
    """Join the private group without an invitation. If no member is visible, this creates a public namesake."""
    host = rng.choice([host for host in play.hosts if host not in play.staff])
    play.enter(host, PRIVATE)
    play.later(rng.uniform(1, 15), partial(play.leave, host, PRIVATE))


def _expel_from_the_group(play: GroupRunner, rng: random.Random) -> None:
    founder, host = play.staff[0], rng.choice(play.staff[1:])
    group = founder.joined.get(PRIVATE)
    is_able = group and not (founder.frozen or group.is_stopped or is_list_unconfirmed(group.shell.core))
    if group and is_able and (host, PRIVATE) not in play.expelled:
        group.expel(play.member_name(host))
        play.expelled[host, PRIVATE] = None
        play.happened["peers expelled from the group"] += 1


def _expel_from_the_network(play: GroupRunner, rng: random.Random) -> None:
    """Create the network's member list, and expel one peer. The private group keeps its founder."""
    founder, host = play.hosts[0], rng.choice([host for host in play.hosts[1:] if host is not play.staff[0]])
    knows_all = all(other.peer in founder.core.membership.entries for other in play.hosts[1:])
    is_able = founder.running and not (founder.frozen or is_list_unconfirmed(founder.core))
    if is_able and knows_all and play.members() == play.hosts:
        founder.node.invite(name="spare")
        founder.node.expel(host.peer, not_enforcing="keep")  # No member has received the list yet.
        play.expelled[host, ""] = None
        play.happened["peers expelled from the network"] += 1


GROUP_FAULTS: dict[str, Callable[[GroupRunner, random.Random], None]] = {
    "join a group": _join_a_group,
    "leave a group": _leave_a_group,
    "leave and rejoin": partial(_leave_a_group, returns=True),
    "intrude": _intrude,
    "expel from the group": _expel_from_the_group,
    "expel from the network": _expel_from_the_network,
}


def generate_plan(seed: int) -> FaultPlan:
    """Return a plan with the limits and the network of the main fuzzer's plan for `seed`, and with its own steps."""
    base, rng = fuzz.generate_plan(seed, PEERS), random.Random(f"groups {seed}")
    steps = [
        FaultStep(round(rng.uniform(0, PLAN_DURATION), 2), rng.choice(names), rng.getrandbits(32))
        for names in rng.choices((HOST_FAULTS, [*GROUP_FAULTS]), (3, 2), k=rng.randint(3, 8))
    ]
    config = attrs.evolve(base.config, departed_keep=LAN.departed_keep)
    steps.sort(key=lambda step: step.at)
    for number, what in enumerate(rng.choices([*SECRECY_FAULTS], k=rng.choice((0, 1, 1, 3))), 1):
        steps.append(FaultStep(PLAN_DURATION + number, what, rng.getrandbits(32)))
    return FaultPlan(seed, PEERS, config, base.latency, base.bandwidth, base.loss, tuple(steps), base.at_home)


def play(plan: FaultPlan) -> fuzz.FuzzResult:
    """Run a plan, and check the main network and each group once they have settled."""
    network = {name: getattr(plan, name) for name in ("config", "latency", "bandwidth", "loss", "at_home")}
    world, failures = HostWorld(plan.seed, network="p2p", **network), list[str]()
    world.compresses, world.reply_share = draw_compression(plan.seed), draw_reply_share(plan.seed)

    def note_failure(event: LogEvent) -> None:
        if "log_failure" in event:
            failures.append(f"exception: {formatEvent(event)} {event['log_failure'].getTraceback()}")
        elif owners_in(formatEvent(event).encode()):
            failures.append(f"leak: a private value is logged: {formatEvent(event)}")

    folder = tempfile.TemporaryDirectory()
    runner = GroupRunner(world, plan, folder=Path(folder.name))
    secrecy = SecrecyPhase(runner)
    globalLogPublisher.addObserver(note_failure)
    try:
        runner.begin()
        begin = world.now
        for step in (step for step in plan.steps if step.what not in SECRECY_FAULTS):
            world.run(max(0.0, begin + step.at - world.now))
            secrecy.back_up()
            runner.talk()
            runner.inject(step)
        found = runner.finish()
        secrecy.back_up()
        if not found and (steps := [step for step in plan.steps if step.what in SECRECY_FAULTS]):
            found = [*secrecy.run(steps), *runner.leaks()]
        errors = (error for host in runner.hosts for error in host.errors)
        found = [*secrecy.violations(), *found, *errors]
    finally:
        secrecy.database.close()
        globalLogPublisher.removeObserver(note_failure)
        folder.cleanup()
    ephemeral = world.groups[EPHEMERAL].peers if EPHEMERAL in world.groups else []
    runner.happened.update(
        {
            "failed joins": sum(host.failed_joins for host in runner.hosts),
            "group messages seen in transit": sum(len(host.arrivals) for host in runner.hosts),
            "gaps in groups": sum(len(member.gaps) for group in world.groups.values() for member in group.peers),
            "ephemeral members": len(ephemeral),
            "returns to the ephemeral group": sum(member.earlier_key_users for member in ephemeral),
            "gaps in the ephemeral group": sum(len(member.gaps) for member in ephemeral),
            "peers behind NAT": len(world.routers.public_ips),
            "relayed trunks at the end": sum(
                trunk.is_relayed for host in runner.hosts for trunk in host.trunks.values()
            ),
            "messages after an expulsion": sum(at is not None for at in runner.expelled.values()),
        }
    )
    return fuzz.FuzzResult(plan, [*failures, *found], runner.happened, world.events)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line, and return the exit code."""
    return run_seeds("tests.sim.group_fuzz", __doc__, generate_plan, play, argv)


if __name__ == "__main__":
    gc.set_threshold(GARBAGE_THRESHOLD)
    sys.exit(main())
