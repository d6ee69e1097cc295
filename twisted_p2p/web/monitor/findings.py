"""Finds problems of a peer, each with its cause and what to do. Status, doctor, page and metrics use them."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any

import attrs

from twisted_p2p.core.actions import Changed, Fork, Gap, Kind, Objection
from twisted_p2p.core.hosts import address_text
from twisted_p2p.core.state import State
from twisted_p2p.nodes.names import short_name
from twisted_p2p.nodes.wording import is_local, names_text, readable, size_text, span_text, why_not_joined
from twisted_p2p.system import machine
from twisted_p2p.web.monitor.vitals import Vitals

CODES = {
    "not-joined": 10.0,
    "alone": 10.0,
    "behind": 30.0,
    "gap": 0.0,
    "sync-stalled": 0.0,
    "unreachable": 10.0,
    "log-failed": 0.0,
    "disk-full": 0.0,
    "disk-slow": 10.0,
    "archive-stuck": 0.0,
    "busy": 60.0,
    "clock": 10.0,
    "no-key": 0.0,
    "key-copied": 0.0,
    "wrong-key": 0.0,
}
"""All codes of problems, and for how many seconds each problem must last before it is shown.

Programs depend on the codes, so they never change.
"""
REMEMBERED = 3_600.0
"""Seconds for which a problem is shown that happens in one moment, such as a gap."""
_TOLD_WITHIN = 30.0
"""Seconds after its start within which a peer has a neighbour, if another peer that it knows is running."""
_DAY = 86_400.0
_LATE = 1.0
_SLOW = 0.1
"""Seconds for a commit to the log; a disk that needs more counts as slow."""
_AHEAD = 5.0
_WRONG_KEY = (Objection.WRONG_KEY, Objection.NO_KEY, Objection.KEY_UNWANTED)
"""Not KEY_RETIRED: when a key is removed, members whose connections were opened with it connect again with the new one.
"""

Found = tuple[str, str, str]
"""A problem: its code, what is wrong, and what to do."""


@attrs.define(eq=False, repr=False)
class Findings:
    """Looks for problems of a peer once a second, and remembers when each of them began."""

    vitals: Vitals
    _since: dict[str, tuple[float, float]] = attrs.field(factory=dict)
    """When each present problem began: on the clock of the node, and in seconds since 1970."""
    _found: dict[str, Found] = attrs.field(factory=dict)
    _moments: dict[str, float] = attrs.field(factory=dict)
    """When each problem that happens in one moment has happened last."""
    _refusal: str = ""
    """The reason for which the last attempt to join has failed."""
    _intruders: int = 0
    gaps: int = 0
    forks: int = 0
    _began: float = float("inf")
    others: list[Callable[[], Iterable[Found]]] = attrs.field(factory=list)
    """Functions that return problems of other parts of this process, such as an archive."""
    was_level: bool = False
    """Since its start, the peer has been in its network with all messages at least once."""

    def __attrs_post_init__(self) -> None:
        self.vitals.watch(self.look)
        node = self.vitals.node
        node.on_change(self._changed)
        node.on_gap(self._gap)
        node.on_fork(self._fork)
        node.outline.warn_by(self.codes)

    def _changed(self, changed: Changed) -> None:
        if changed.kind is Kind.RETRY:
            address = address_text(changed.ip_addr, changed.port)
            self._refusal = why_not_joined(address, changed.reason, self.vitals.state.network, changed.met)
        elif changed.kind is Kind.READY:
            self._refusal = ""

    def _gap(self, gap: Gap) -> None:
        self.gaps += 1
        self._moments["gap"] = self.vitals.now

    def _fork(self, fork: Fork) -> None:
        self.forks += 1
        if fork.origin == self.vitals.node.peer:
            self._moments["key-copied"] = self.vitals.now

    # --- reading

    def warnings(self, at_once: Container[str] = ()) -> list[dict[str, Any]]:
        """The present problems that have lasted long enough. With a code in `at_once`, a new problem is listed, too."""
        now = self.vitals.now
        return [
            {"code": code, "text": text, "do": do, "since": self._since[code][1]}
            for code, text, do in self._found.values()
            if now - self._since[code][0] >= CODES[code] or code in at_once
        ]

    def codes(self) -> list[str]:
        """The codes of the present problems that have lasted long enough."""
        return [warning["code"] for warning in self.warnings()]

    @property
    def is_ready(self) -> bool:
        """Whether the peer is in its network, and has had all messages at least once since its start."""
        self.look()
        return self.was_level and self.vitals.state.is_member

    # --- looking

    def look(self) -> None:
        """Look for problems now."""
        state = self.vitals.state
        self._began = min(self._began, self.vitals.now)
        if not self.was_level:
            # After a while a peer counts as ready though no neighbour has told it what there is. Kubernetes may start
            # the other peers only once this one is ready.
            is_told_all = state.is_told or self.vitals.now - self._began > _TOLD_WITHIN
            self.was_level = state.is_member and not state.behind and is_told_all
        found = [*self._network(state), *self._jobs(), *self._disk(), *self._machine(), *self._keys(state)]
        self._found = {each[0]: each for each in (*found, *(each for look in self.others for each in look()))}
        now, date = self.vitals.now, self.vitals.date()
        self._since = {code: self._since.get(code, (now, date)) for code in self._found}

    def _network(self, state: State) -> Iterator[Found]:
        if self._log_failure is not None:
            # The peer has left its network because of the disk, which is a problem of its own.
            return
        if not state.is_member:
            yield (
                "not-joined",
                f"It has not joined the network {state.network}.",
                self._refusal or "Give it the address of a peer that runs: --join HOST:PORT.",
            )
        elif state.unreached:
            # The peer can't find out whether the others have ended, or its own connection is cut.
            yield (
                "alone",
                "The one other that it knew does not answer: it has ended, or this machine is cut off."
                if state.unreached == 1
                else f"The {state.unreached} others that it knew do not answer: "
                "they have ended, or this machine is cut off.",
                "See whether others run. If so, look at this machine's network.",
            )
        if state.behind:
            yield (
                "behind",
                f"Others have {state.behind} messages that it has not got yet.",
                "It catches up by itself. If it does not, this machine or its network is too slow.",
            )
        lost = self._moment("gap")
        if lost is not None:
            yield (
                "gap",
                f"Messages were lost for this peer {span_text(lost)} ago.",
                "It was away for longer than others keep them: have them keep more (docs/reference/configuration.md).",
            )
        if state.is_hidden:
            port, address = self.vitals.node.port, address_text(*self.vitals.node.address)
            at_home = f"Have the router forward TCP port {port} to this machine, or start it with --map-port."
            yield (
                "unreachable",
                f"{self._in_vain(state)} connect to {address}.",
                "Start it with --lan, or for others than those at home with --map-port."
                if is_local(address)
                else at_home,
            )

    def _jobs(self) -> Iterator[Found]:
        """Report the oldest transfer that is stalled or fails repeatedly, and count the others."""
        problems = self.vitals.node.puller.health.problems()
        if problems:
            others = f" Other jobs that are stalled or failing: {len(problems) - 1}." if len(problems) > 1 else ""
            yield (
                "sync-stalled",
                readable(str(problems[0])) + others,
                "Local data may be incomplete. Check the named peers with p2p status there, and the network to them.",
            )

    def _in_vain(self, state: State) -> str:
        """Who can't connect to this peer: the neighbours that have tried it in vain, if there are any."""
        node = self.vitals.node
        names = [short_name(peer, node.about(peer).get("nick", "")) for peer in state.in_vain]
        return f"{names_text(names)} can't" if names else "Nobody outside can"

    @property
    def _log_failure(self) -> Exception | None:
        """The reason why the log can't be written; None if it can."""
        failure: Exception | None = getattr(self.vitals.node.shell, "failure", None)
        return failure

    def _disk(self) -> Iterator[Found]:
        disk = self.vitals.disk
        if self._log_failure is not None:
            yield (
                "log-failed",
                str(self._log_failure),
                "The peer stands still, and goes on by itself once the disk works.",
            )
        left = disk.full_in(self.vitals.now)
        if disk.free is not None and (left < _DAY or disk.is_low):
            when = f", and will be full in {span_text(left)}" if left < _DAY else ""
            yield "disk-full", f"{size_text(disk.free)} are free{when}.", "Make room, or move the data directory."
        took = self.vitals.commit_time
        if took > _SLOW:
            yield (
                "disk-slow",
                f"The disk takes {took:.1f} s for each write.",
                "Move the data directory to a faster disk, or start the peer with --synchronous off.",
            )

    def _machine(self) -> Iterator[Found]:
        if self.vitals.lag.recent > _LATE:
            yield (
                "busy",
                f"It is late by {self.vitals.lag.recent:.1f} s with all that it does.",
                "Give it more of a processor, or see what else keeps this machine busy.",
            )
        ahead = self.vitals.ahead
        if ahead is not None and abs(ahead) > _AHEAD:
            how = "ahead of" if ahead > 0 else "behind"
            yield (
                "clock",
                f"Its clock is {span_text(abs(ahead))} {how} those of others.",
                f"Set this machine's clock, best by NTP: {machine.SET_CLOCK}",
            )

    def _keys(self, state: State) -> Iterator[Found]:
        if state.lacks_key:
            yield (
                "no-key",
                "Strangers can join, and read what it has kept: the network had a key, and it was started without one.",
                "Start it with --network-key-file FILE; if the network is to be open, with a new --data-dir.",
            )
        if self._moment("key-copied") is not None:
            yield (
                "key-copied",
                "A second process has the key of this peer.",
                "Stop one of the two: each data directory, and each copy of it, is for one process.",
            )
        refused = sum(count for why, count in self.vitals.node.shell.tally.refused.items() if why in _WRONG_KEY)
        if refused > self._intruders:
            self._intruders = refused
            self._moments["wrong-key"] = self.vitals.now
        if self._moment("wrong-key") is not None:
            yield (
                "wrong-key",
                "Somebody with another network key, or with none, has tried to connect.",
                "If it is one of yours, give it the same --network-key-file. The log says where it comes from.",
            )

    def _moment(self, code: str) -> float | None:
        """How many seconds ago the problem with this code has happened; None if it was not within the last hour."""
        ago = self.vitals.now - self._moments.get(code, float("-inf"))
        return ago if ago < REMEMBERED else None
