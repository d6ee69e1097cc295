"""Seeded random schedules of membership changes and faults, after which the network must agree on its members.

python -m tests.nodes.members.long_schedules FIRST_SEED [LAST_SEED]
"""

import contextlib
import random
import sys
from collections import Counter

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.members.club import Club
from tests.scale import sized
from twisted_p2p import Kind
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.sim.invariants import AT_REST, is_at_rest, violations
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from

HOLDERS = ("ann", "bob")
"""The peers that may have the founder's key. They are never expelled."""
STEPS, MAX_PEERS = 30, 11
SETTLE_LIMIT = 400.0


@attrs.frozen
class IssuedInvitation:
    name: str
    line: str
    key: str
    serial: int
    is_multi_use: bool


class MembershipSchedule:
    """One run. It records what each peer was given and what the founders have acknowledged, to judge the result."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.club = club = Club(seed, behind_nat=rng.choice([0.0, 0.0, 0.5]))
        club.add("bob")
        self.holders = HOLDERS[: rng.choice([1, 2])]
        if "bob" in self.holders:
            club.copy_founder_key("bob")
        self.backups = [club.peers["ann"].roster.lists]
        self.issued: list[IssuedInvitation] = []
        self.given: dict[str, list[IssuedInvitation]] = {}
        self.expelled_at: Counter[str] = Counter()
        """The highest list version in which each peer was expelled."""
        self.revoked: set[str] = set()
        self.trace: list[str] = []

    def run(self) -> list[str]:
        """Perform the steps, repair all faults, and return the violations."""
        weights = {self.invite: 3, self.join: 5, self.expel: 2, self.revoke: 1, self.readmit: 2, self.partition: 2}
        weights |= {self.heal: 1, self.kill: 1, self.restart: 2, self.restore: 1}
        for step in self.rng.choices([*weights], [*weights.values()], k=STEPS):
            if (detail := step()) is not None:
                self.trace.append(f"{self.club.world.now % 10_000:.2f} {step.__name__} {detail}")
            senders = [peer for peer in self.club.world.running if peer.member_since is not None]
            broadcast_from(self.rng.sample(senders, min(1, len(senders))))
            self.club.run(self.rng.choice([0, 0.01, 0.5, 1.5, 1.5, 8]))
        return self.settle()

    # --- steps, which return None if they do not apply

    def pick(self, names: tuple[str, ...] = (), is_running: bool = True) -> str | None:
        peers = self.club.peers
        found = [name for name in names or peers if peers[name].running == is_running]
        return self.rng.choice(found) if found else None

    def public_peer(self) -> str:
        hidden = self.club.world.routers.public_ips
        return self.rng.choice([name for name, peer in self.club.peers.items() if peer not in hidden])

    def invite(self) -> str | None:
        if (by := self.pick(self.holders)) is None:
            return None
        name, is_multi_use = f"invitation {len(self.issued)}", self.rng.random() < 0.4
        line = self.club.invite(name, by, multi_use=is_multi_use)
        parsed = read_invitation(line)
        key = self.club.peers[by].signer_from_seed(parsed.ticket.key).peer
        self.issued.append(IssuedInvitation(name, line, key, parsed.list_version, is_multi_use))
        return f"{name} by {by}, serial {parsed.list_version}, multi-use {is_multi_use}"

    def join(self) -> str | None:
        if not self.issued or len(self.club.peers) >= MAX_PEERS:
            return None
        name, invitation, through = f"peer{len(self.club.peers)}", self.rng.choice(self.issued[-3:]), self.public_peer()
        self.given[name] = [invitation]
        self.club.start(name, invitation.line, through)
        return f"{name} with {invitation.name} through {through}"

    def expel(self) -> str | None:
        by = self.pick(self.holders)
        names = [name for name in self.given if by and self.club.peers[by].roster.admits(self.club.peers[name].peer)]
        if not names:
            return None
        name = self.rng.choice(names)
        with contextlib.suppress(ValueError):  # the founder has so far seen only a proof of this member
            self.club[by].expel(self.club.peers[name].peer)
            self.expelled_at[name] = max(self.expelled_at[name], self.club.peers[by].roster.version)
            return f"{name} by {by} in version {self.club.peers[by].roster.version}"
        return None

    def revoke(self) -> str | None:
        by = self.pick(self.holders)
        names = {member.name for member in self.club[by].members() if not member.peer} if by else ()
        if not names:
            return None
        invitation = self.rng.choice([each for each in self.issued if each.name in names])
        self.club[by].expel(invitation.name)
        self.revoked.add(invitation.key)
        return f"{invitation.name} by {by}"

    def readmit(self) -> str | None:
        name = self.pick((*self.given,)) if self.given else None
        if name is None or (detail := self.invite()) is None:
            return None
        self.given[name].append(self.issued[-1])
        self.club.peers[name].adopt(read_invitation(self.issued[-1].line))
        return f"{name} with {detail}"

    def partition(self) -> str:
        names = self.rng.sample([*self.club.peers], len(self.club.peers))
        left, right = " ".join(names[::2]), " ".join(names[1::2])
        self.club.network.heal()
        self.club.partition(left, right)
        return f"{left} | {right}"

    def heal(self) -> str:
        self.club.network.heal()
        return ""

    def kill(self) -> str | None:
        if (name := self.pick()) is not None:
            self.club.kill(name)
        return name

    def restart(self) -> str | None:
        if (name := self.pick(is_running=False)) is not None:
            self.club.restart(name)
        return name

    def restore(self) -> str | None:
        """Restart Ann with an old roster, in a partition, unless that would destroy the only copy of a list."""
        club, ann = self.club, self.club.peers["ann"]
        old, lists = ann.roster, self.rng.choice(self.backups)
        self.backups.append(old.lists)
        if not all(any(copy.supersedes(each) for copy in club.peers["bob"].roster.lists) for each in old.lists):
            return None
        club.kill("ann")
        ann.roster = Roster(old.peer, old.verifier, old.enrolment, old.stored_key, lists)
        club.partition("ann", " ".join(name for name in club.peers if name != "ann"))
        club.restart("ann")
        return f"version {ann.roster.version}"

    # --- the result

    def members(self) -> list[SimPeer]:
        return [peer for peer in self.club.peers.values() if self.club.peers["ann"].roster.admits(peer.peer)]

    def settle(self) -> list[str]:
        club, world = self.club, self.club.world
        club.network.heal()
        club.restart(*(name for name, peer in club.peers.items() if not peer.running))
        for peer in club.peers.values():
            if peer.member_since is None:  # its only address may belong to a peer that is no longer a member
                peer.join([club.peers["ann"].address])
        end = world.now + SETTLE_LIMIT
        while world.now < end and (self.disagreements() or not is_at_rest(world, self.members(), AT_REST)):
            club.run(5)
        broadcast_from(world.running if all(peer.member_since for peer in world.running) else self.members())
        while world.now < end + 60 and not is_at_rest(world, self.members(), AT_REST):
            club.run(1)
        return [*self.disagreements(), *self.unjustified_members(), *violations(world, self.members())]

    def disagreements(self) -> list[str]:
        club, members, found = self.club, self.members(), []
        reference = club.peers["ann"].roster
        for name, peer in club.peers.items():
            roster = peer.roster
            if peer in members:
                if (roster.heads, roster.pending) != (reference.heads[:1], {}):
                    found.append(f"{name} has {[head.version for head in roster.heads]}, {len(roster.pending)} pending")
            elif linked := [other for other in sorted(club.linked(name)) if club.peers[other] in members]:
                found.append(f"the non-member {name} has links to {linked}")
            elif attrs.evolve(reference, proven={}).denial(peer.peer, roster.credentials()) is None:
                found.append(f"{name} has a valid invitation, but is not a member")
        return found

    def unjustified_members(self) -> list[str]:
        """Check that each member holds an invitation that is not revoked, newer than its expulsions, and its alone."""
        roster, found, uses = self.club.peers["ann"].roster, [], Counter[str]()
        for name, given in self.given.items():
            peer = self.club.peers[name].peer
            if roster.admits(peer) and (entry := roster.entry(peer)) is not None:
                used = next((each for each in given if each.key == entry.via), None)
                if used is None or used.key in self.revoked or used.serial <= self.expelled_at[name]:
                    found.append(f"{name} is a member by {used and used.name}")
                elif not used.is_multi_use:
                    uses[used.name] += 1
        found += [f"{name} was told that it is expelled" for name in HOLDERS if self.club.changes(name, Kind.EXPELLED)]
        return found + [f"{name} has {count} members" for name, count in uses.items() if count > 1]


def failure_report(seed: int) -> str:
    """Run one schedule. Return its violations and steps, or "" if it has no violations."""
    schedule = MembershipSchedule(seed)
    command = f"To reproduce: python -m tests.nodes.members.long_schedules {seed}"
    try:
        found = schedule.run()
    except Exception as error:
        raise AssertionError(command) from error
    return "\n".join([command, *found, *schedule.trace]) if found else ""


class ScheduleTests(SynchronousTestCase):
    def test_members_agree_and_expulsions_hold_after_random_changes_and_faults(self) -> None:
        for seed in range(sized(20, 300)):
            if report := failure_report(seed):
                self.fail(report)


if __name__ == "__main__":
    failures = 0
    for number in range(int(sys.argv[1]), int(sys.argv[-1]) + 1):
        text = failure_report(number)
        failures += bool(text)
        print(text or f"seed {number} passed", flush=True)
    sys.exit(failures > 0)
