"""Detects a peer's problems and describes each with advice. Used by status, doctor, the web page and the metrics."""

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
"""Every warning code, with the seconds that its condition must last before it is reported.

Programs depend on the codes, so they must not change.
"""
REMEMBERED = 3_600.0
"""Seconds for which a one-off event, such as a gap, remains a warning."""
_TOLD_WITHIN = 30.0
"""Seconds within which a restarted peer finds a neighbour, if any peer that it knows is running."""
_DAY = 86_400.0
_LATE = 1.0
_SLOW = 0.1
"""The commit time in seconds above which the disk counts as slow."""
_AHEAD = 5.0
_WRONG_KEY = (Objection.WRONG_KEY, Objection.NO_KEY, Objection.KEY_UNWANTED)
"""Excludes KEY_RETIRED, because members that connected with a removed key simply reconnect with the new key."""

Found = tuple[str, str, str]
"""A warning as (code, description, advice)."""


@attrs.define(eq=False, repr=False)
class Findings:
    """Checks a peer for problems once per second, and records when each problem started."""

    vitals: Vitals
    _since: dict[str, tuple[float, float]] = attrs.field(factory=dict)
    """The start of each current problem, on the node's clock and as Unix time."""
    _found: dict[str, Found] = attrs.field(factory=dict)
    _moments: dict[str, float] = attrs.field(factory=dict)
    """The time of the latest occurrence of each one-off event."""
    _refusal: str = ""
    """The reason that the last attempt to join failed."""
    _intruders: int = 0
    gaps: int = 0
    forks: int = 0
    _began: float = float("inf")
    others: list[Callable[[], Iterable[Found]]] = attrs.field(factory=list)
    """Functions that return warnings from other components of the process, such as an archive."""
    was_level: bool = False
    """Whether the peer has been joined and caught up at least once since it started."""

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

    # --- queries

    def warnings(self, at_once: Container[str] = ()) -> list[dict[str, Any]]:
        """Return the problems that have lasted long enough, and those whose code is in `at_once` regardless of age."""
        now = self.vitals.now
        return [
            {"code": code, "text": text, "do": do, "since": self._since[code][1]}
            for code, text, do in self._found.values()
            if now - self._since[code][0] >= CODES[code] or code in at_once
        ]

    def codes(self) -> list[str]:
        """Return the codes of the current warnings."""
        return [warning["code"] for warning in self.warnings()]

    @property
    def is_ready(self) -> bool:
        """Whether the peer has joined, and has caught up at least once since it started."""
        self.look()
        return self.was_level and self.vitals.state.is_member

    # --- checks

    def look(self) -> None:
        """Check for problems now."""
        state = self.vitals.state
        self._began = min(self._began, self.vitals.now)
        if not self.was_level:
            # After a grace period, the peer is ready even if no neighbour has reported its streams, because Kubernetes
            # may not start the other peers until this peer is ready.
            is_told_all = state.is_told or self.vitals.now - self._began > _TOLD_WITHIN
            self.was_level = state.is_member and not state.behind and is_told_all
        found = [*self._network(state), *self._jobs(), *self._disk(), *self._machine(), *self._keys(state)]
        self._found = {each[0]: each for each in (*found, *(each for look in self.others for each in look()))}
        now, date = self.vitals.now, self.vitals.date()
        self._since = {code: self._since.get(code, (now, date)) for code in self._found}

    def _network(self, state: State) -> Iterator[Found]:
        if self._log_failure is not None:
            # The peer has left its network because of a disk error, which is reported separately.
            return
        if not state.is_member:
            yield (
                "not-joined",
                f"This peer has not joined the network {state.network}.",
                self._refusal or "Give it the address of a running peer: --join HOST:PORT.",
            )
        elif state.unreached:
            # The peer cannot distinguish stopped peers from a failure of its own network connection.
            yield (
                "alone",
                "The only other known peer is not responding. It has stopped, or this machine has lost connectivity."
                if state.unreached == 1
                else f"None of the {state.unreached} other known peers is responding. They have stopped, or this "
                "machine has lost connectivity.",
                "Check whether other peers are running. If they are, check this machine's network connection.",
            )
        if state.behind:
            yield (
                "behind",
                f"This peer is {state.behind} messages behind other peers.",
                "It should catch up automatically. If it does not, this machine or its network is too slow.",
            )
        lost = self._moment("gap")
        if lost is not None:
            yield (
                "gap",
                f"This peer permanently missed some messages {span_text(lost)} ago.",
                "It was offline for longer than other peers retain messages. Increase their retention "
                "(docs/reference/configuration.md).",
            )
        if state.is_hidden:
            port, address = self.vitals.node.port, address_text(*self.vitals.node.address)
            at_home = f"Forward TCP port {port} to this machine on your router, or start the peer with --map-port."
            yield (
                "unreachable",
                f"{self._in_vain(state)} connect to {address}.",
                "Start the peer with --lan, or with --map-port to accept peers outside your local network."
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
                "Local data may be incomplete. Run p2p status on the named peers, and check the network path to them.",
            )

    def _in_vain(self, state: State) -> str:
        """Return the start of the "unreachable" warning, naming any neighbours whose dials failed."""
        node = self.vitals.node
        names = [short_name(peer, node.about(peer).get("nick", "")) for peer in state.in_vain]
        return f"{names_text(names)} cannot" if names else "Outside peers cannot"

    @property
    def _log_failure(self) -> Exception | None:
        """The error that prevents writing to the log, or None."""
        failure: Exception | None = getattr(self.vitals.node.shell, "failure", None)
        return failure

    def _disk(self) -> Iterator[Found]:
        disk = self.vitals.disk
        if self._log_failure is not None:
            yield (
                "log-failed",
                str(self._log_failure),
                "The peer is paused, and resumes automatically once the disk works again.",
            )
        left = disk.full_in(self.vitals.now)
        if disk.free is not None and (left < _DAY or disk.is_low):
            when = f" and will be full in {span_text(left)}" if left < _DAY else ""
            yield (
                "disk-full",
                f"The disk has {size_text(disk.free)} free{when}.",
                "Free some space, or move the data directory.",
            )
        took = self.vitals.commit_time
        if took > _SLOW:
            yield (
                "disk-slow",
                f"Each log commit takes {took:.1f} s.",
                "Move the data directory to a faster disk, or start the peer with --synchronous off.",
            )

    def _machine(self) -> Iterator[Found]:
        if self.vitals.lag.recent > _LATE:
            yield (
                "busy",
                f"The event loop lags by {self.vitals.lag.recent:.1f} s.",
                "Give the peer more CPU time, or check what else is loading this machine.",
            )
        ahead = self.vitals.ahead
        if ahead is not None and abs(ahead) > _AHEAD:
            how = "ahead of" if ahead > 0 else "behind"
            yield (
                "clock",
                f"This machine's clock is {span_text(abs(ahead))} {how} the clocks of other peers.",
                f"Correct the clock, preferably with NTP: {machine.SET_CLOCK}",
            )

    def _keys(self, state: State) -> Iterator[Found]:
        if state.lacks_key:
            yield (
                "no-key",
                "This peer previously used a network key but was started without one, so anyone can join and read "
                "its stored messages.",
                "Start it with --network-key-file FILE, or with a new --data-dir if the network should be open.",
            )
        if self._moment("key-copied") is not None:
            yield (
                "key-copied",
                "Another process is using this peer's identity key.",
                "Stop one of the two processes. A data directory and its copies must be used by only one process.",
            )
        refused = sum(count for why, count in self.vitals.node.shell.tally.refused.items() if why in _WRONG_KEY)
        if refused > self._intruders:
            self._intruders = refused
            self._moments["wrong-key"] = self.vitals.now
        if self._moment("wrong-key") is not None:
            yield (
                "wrong-key",
                "A client tried to connect with a wrong or missing network key.",
                "If it is one of your peers, give it the same --network-key-file. The log shows its address.",
            )

    def _moment(self, code: str) -> float | None:
        """Return the seconds since the one-off event with this code, or None if there was none in the last hour."""
        ago = self.vitals.now - self._moments.get(code, float("-inf"))
        return ago if ago < REMEMBERED else None
