"""Validators and bans in simulated networks: helpers for scenarios, and the second phase of a fuzzer's plan."""

import random
import sys
from collections.abc import Sequence

import attrs

from twisted_p2p.core.actions import Bundle
from twisted_p2p.core.config import LAN
from twisted_p2p.sim.fault_plan import FaultStep, PlanRunner
from twisted_p2p.sim.faults import inject_fault
from twisted_p2p.sim.message_index import delivered
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from

INVALID_TEXT = "counterfeit"
"""The message that `is_valid` rejects."""
PLAN_SHARE = 0.25
"""The share of plans that have a validation phase."""
BAN_TIME = 10.0
"""The duration of a first ban in the validation phase, in seconds. It is short, so that streams resume often."""
_DURATION = 30.0
_SENDS_INVALID, _BANS, _LIFTS = "one sends invalid messages", "one bans another", "one lifts its bans"
_STEPS = (
    *([_SENDS_INVALID] * 4),
    *(_BANS, "one talks", "all talk", "all talk"),
    *("crash", "restart with the log", "newcomer", "newcomer with history", "freeze", "cut", "partition"),
    *(_LIFTS, "power failure", "power failure of many", "restore from a backup"),
)


def is_valid(bundle: Bundle) -> bool:
    """The validator of simulated peers."""
    return INVALID_TEXT.encode() not in bytes(bundle.messages)


def invalid_contained(peers: Sequence[SimPeer]) -> list[str]:
    """Check that no validating peer has delivered or stored another peer's invalid bundle."""
    found: list[str] = []
    for peer in peers:
        if peer.validation.check is None:
            continue
        if not all(map(is_valid, peer.received)):
            found.append(f"validation: {peer} has delivered an invalid message")
        stored = [entry.line or b"" for entry in peer.log.entries(0, sys.maxsize) if entry.stream[0] != peer.peer]
        if any(INVALID_TEXT.encode() in line for line in stored):
            found.append(f"validation: {peer} has stored an invalid message")
    return found


def valid_delivered(members: Sequence[SimPeer], origins: Sequence[SimPeer], since: float) -> list[str]:
    """Check that the members have every valid message that `origins` have broadcast after `since` and still store.

    Unlike `validity`, this accepts no gap in place of a message.
    """
    found: list[str] = []
    for origin in origins:
        for peer in members:
            if peer.peer == origin.peer or peer.member_since is None:
                continue
            has = {message for messages in delivered(peer).values() for message in messages}
            lacks = [
                message
                for at, message in origin.sent
                if at > max(since, peer.member_since) and message not in has and _is_stored_and_valid(origin, message)
            ]
            if lacks:
                found.append(f"validation: {peer} lacks {len(lacks)} valid messages of {origin}")
    return found


def _is_stored_and_valid(origin: SimPeer, message: bytes) -> bool:
    """Return whether an origin has never lost one of its messages, and no invalid message shares its bundle."""
    if message in origin.maybe_lost:
        return False
    stream, seqs = origin.places[message]
    lines = [line for seq in seqs for line in origin.log.read(stream, seq, 1)]
    return bool(lines) and not any(INVALID_TEXT.encode() in line for line in lines)


def draw_validation_steps(seed: int) -> tuple[FaultStep, ...]:
    """Return the steps of a seed's validation phase, if it has one. The rest of its plan does not depend on them."""
    rng = random.Random(f"validation {seed}")
    count = rng.randint(5, 25) if rng.random() < PLAN_SHARE else 0
    times = sorted(round(rng.uniform(0, _DURATION), 2) for _ in range(count))
    return tuple(FaultStep(at, rng.choice(_STEPS), rng.getrandbits(32)) for at in times)


@attrs.define(eq=False)
class ValidationPhase:
    """Gives some or all peers a validator, and mixes invalid messages and bans with other faults.

    Once the bans have ended, the whole contract must hold again: each dropped message is covered by a gap. Logs retain
    everything during this phase, so a valid message must not be dropped at all.
    """

    play: PlanRunner
    _equipped: int = 0
    """The number of peers for which the choice of a validator has been made."""
    _offenders: set[str] = attrs.field(factory=set)
    """The peers that have sent an invalid message, or that an application has banned."""
    _excused: set[str] = attrs.field(factory=set)
    """The peers that an application has banned, which skips their valid messages too."""
    _began: float = 0.0

    def run(self) -> None:
        """Run the plan's validation steps, and wait until their faults have ended."""
        world, plan = self.play.world, self.play.plan
        rng = random.Random(f"validators {plan.seed}")
        share, begin = rng.choice((0.3, 0.7, 1.0)), world.now
        self._began = begin
        self._equip(rng, share)
        for step in plan.validation_steps:
            world.run(max(0.0, begin + step.at - world.now))
            self._inject(step)
            self._equip(rng, share)
        self.play.kill_duplicates()
        world.run(31)
        if world.peers[0].address not in world.listening:
            self.play.replace_peer(world.peers[0], same_key=False)
            self._equip(rng, share)
        broadcast_from(world.honest)

    def resume_unreachable_offenders(self) -> bool:
        """Let the offenders behind NAT broadcast once more, and return whether there are any.

        A gap at the end of a stream needs a link to its origin. Without one, only the next bundle proves the gap.
        """
        offenders = [peer for peer in self.play.world.honest if peer.peer in self._offenders]
        unreachable = [peer for peer in offenders if peer.core.membership.reachability.is_hidden]
        broadcast_from(unreachable)
        return bool(unreachable)

    def _equip(self, rng: random.Random, share: float) -> None:
        """Shorten the bans and extend the retention of the new peers, and give `share` of them a validator."""
        for peer in self.play.world.peers[self._equipped :]:
            peer.config = peer.core.turn.config = peer.log.config = attrs.evolve(
                peer.config,
                ban_time=BAN_TIME,
                ban_max=4 * BAN_TIME,
                retention_count=LAN.retention_count,
                retention_age=LAN.retention_age,
            )
            if rng.random() < share:
                peer.validation.check = is_valid
        self._equipped = len(self.play.world.peers)

    def _inject(self, step: FaultStep) -> None:
        running, rng = self.play.world.running, random.Random(step.chance)
        if step.what == _LIFTS:
            for peer in rng.sample(running, len(running) // 2):
                for ban in peer.bans():
                    peer.lift(ban.subject)
        elif step.what not in (_SENDS_INVALID, _BANS):
            inject_fault(self.play, step)
        elif len(running) > 1:
            offender, other = rng.sample(running, 2)
            self._offenders.add(offender.peer)
            if step.what == _BANS:
                self._excused.add(offender.peer)
                other.run(lambda core, now: core.ban(offender.peer, "test", rng.uniform(0.1, 2 * BAN_TIME), now))
                return
            for _ in range(rng.choice((1, 1, 5))):
                broadcast_from([offender], rng.randint(0, 2))
                broadcast_from([offender], rng.choice((1, 1, 20)), INVALID_TEXT)

    def violations(self) -> list[str]:
        """Check that invalid messages were contained, that valid ones arrived, and that only offenders were banned."""
        peers, members = self.play.world.all_honest, self.play.world.honest
        origins = [peer for peer in members if peer.peer in self._offenders - self._excused]
        found = invalid_contained(peers) + valid_delivered(members, origins, self._began)
        return found + [
            f"validation: {peer} has banned {origin[:6]}, which has sent no invalid message"
            for peer in peers
            for origin in sorted(peer.banned_origins - self._offenders)
        ]
