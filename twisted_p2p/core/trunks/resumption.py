"""Decides when tunnel connections move to another trunk, when to dial one, and when to give up.

The rules are specified in docs/internals/protocol/tunnels.md.

Keepalives are frequent only for a while after traffic (`trunk.BUSY_PERIOD`). An idle connection has the keepalives of
the profile, so the end that is not sending is slower to notice its new address. A relayed connection tries a direct
path every two minutes. Behind symmetric NAT, the first connection takes two seconds longer, for an attempt to punch a
hole.
"""

from collections.abc import Iterable
from typing import Protocol

import attrs

from twisted_p2p.core.trunks.trunk import Clock, Reset, Trunk
from twisted_p2p.core.trunks.tunnel_channel import ConnectionState, TunnelChannel
from twisted_p2p.core.trunks.tunnel_table import TunnelTable

CRASH_TIMEOUT = 12.0
"""The seconds that a peer has to return after it has closed a working trunk, while this peer is online."""
RECONNECT_TIME = 10.0
"""Added to the timeout, so that a connection survives an outage of that whole length."""
EAGER_PERIOD, SLOW_INTERVAL = 150.0, 10.0
"""After an interruption of this many seconds, attempts are this far apart."""
_REDIAL_TIME = 2.0
"""The seconds within which a closed trunk is dialled again. Until then, a recorded refusal may be an old one."""
_DIAL_ROUNDS, _SERVER_DIAL_ROUNDS = 2, 8
"""The client dials at every second check, which is the rate that a relay allows. The server rarely needs to dial."""


class Surroundings(Protocol):
    """The main network, as far as it concerns interrupted connections."""

    def repair_path(self, peer: str) -> None:
        """Check the links through which a peer reaches us, and replace the dead ones."""

    def dial(self, peer: str, only_directly: bool = False) -> None:
        """Start an attempt to get a trunk."""

    def reason_to_reset(self, peer: str, run: str) -> Reset | None:
        """Return why the connections with this run of a peer can never resume, if that is known."""

    def has_stayed_online(self, peer: str, seconds: float, was_relayed: bool) -> bool:
        """Return whether a neighbour link rules out an outage of ours, or of the relay, in the last `seconds`."""

    def is_port_closed(self, peer: str) -> bool:
        """Return whether a peer can be dialled directly, and has refused the last dial."""


class TrunkSource(Protocol):
    """The members of `TrunkPool` that resumption uses."""

    clock: Clock
    tunnels: TunnelTable
    trunks: dict[str, list[Trunk]]

    def trunk_to(self, peer: str) -> Trunk | None:
        """Return the best trunk to a peer."""


@attrs.define
class _Interruption:
    """The attempts to reach one peer."""

    due: float = 0.0
    rounds: int = 0


class ResumptionMonitor:
    """Watches the resumable connections of a pool.

    Args:
        timeout: The length of the longest outage that a connection survives, in seconds.
    """

    def __init__(self, pool: TrunkSource, surroundings: Surroundings, timeout: float) -> None:
        self._pool, self._surroundings, self._timeout = pool, surroundings, timeout
        self.interruptions: dict[str, _Interruption] = {}

    def check(self) -> None:
        """Move, reset or redial as necessary. Call this about once a second."""
        now = self._pool.clock.seconds()
        self._pool.tunnels.expire_endings(now - self._timeout - RECONNECT_TIME)
        by_peer = {peer: list[TunnelChannel]() for peer in (*self._pool.trunks, *self.interruptions)}
        for channel in self._pool.tunnels.resumable.values():
            by_peer.setdefault(channel.trunk.peer, []).append(channel)
        for peer, channels in by_peer.items():
            self._move(peer, channels)
            waiting = [channel for channel in channels if self._keeps_waiting(channel, now)]
            if waiting or self._trunks_with_stuck_opens(peer):
                self._reconnect(peer, waiting, now)
            else:
                self.interruptions.pop(peer, None)

    def on_trunk_ready(self, peer: str) -> None:
        """Use a new trunk at once. The remote end may still trust the old one, and close one that is unused."""
        self._move(peer, [each for each in self._pool.tunnels.resumable.values() if each.trunk.peer == peer])

    def is_peer_gone(self, trunk: Trunk) -> bool:
        """Return whether a peer has closed its direct trunk and its port refuses connections, as after a kill."""
        if trunk.is_relayed or trunk.abandoned_at is None:
            return False
        has_redialled = self._pool.clock.seconds() >= trunk.abandoned_at + _REDIAL_TIME
        return has_redialled and self._surroundings.is_port_closed(trunk.peer)

    def _working_trunk(self, peer: str) -> Trunk | None:
        best = self._pool.trunk_to(peer)
        return best if best is not None and best.is_responsive else None

    def _trunks_with_stuck_opens(self, peer: str) -> list[Trunk]:
        return [each for each in self._pool.trunks.get(peer, ()) if each.repeatable_opens() and not each.is_responsive]

    def _move(self, peer: str, channels: Iterable[TunnelChannel]) -> None:
        if (best := self._working_trunk(peer)) is None:
            return
        for channel in channels:
            is_ours = not (channel.is_inbound or channel.is_closed)
            if (
                is_ours
                and channel.trunk is not best
                and (best.rank > channel.trunk.rank or not channel.trunk.is_responsive)
            ):
                channel.move(best)
        for trunk in self._trunks_with_stuck_opens(peer):
            trunk.repeat_opens(best)

    def _keeps_waiting(self, channel: TunnelChannel, now: float) -> bool:
        """Return whether a connection is interrupted, and may still resume. Reset it if it cannot."""
        if channel.is_closed or (channel.state is ConnectionState.ATTACHED and channel.trunk.is_responsive):
            channel.waiting_since = None
            return False
        if channel.waiting_since is None:  # Not the time of the last frame: a peer that has slept still asks.
            channel.waiting_since = now
        reason = self._surroundings.reason_to_reset(channel.trunk.peer, channel.remote_run)
        if reason is None and self._has_crashed(channel, now):
            reason = Reset.TRUNK_LOST
        is_overdue = now - channel.waiting_since > self._timeout + RECONNECT_TIME
        # A silent trunk has its own timeout, which may be longer.
        if reason is None and is_overdue and channel.state is not ConnectionState.ATTACHED:
            reason = Reset.EXPIRED
        if reason is not None:
            channel.give_up(reason)
        return reason is None

    def _has_crashed(self, channel: TunnelChannel, now: float) -> bool:
        """Return whether there is positive evidence of a crash. In doubt, the connection waits for its timeout."""
        trunk = channel.trunk
        if trunk.abandoned_at is None:
            return False
        others = self._pool.trunks.get(trunk.peer, ())
        if any(each.is_ready and each.opened_at >= trunk.abandoned_at for each in others):
            trunk.abandoned_at = None  # The peer has outlived that socket.
            return False
        seconds = now - trunk.abandoned_at
        if seconds < CRASH_TIMEOUT or self._working_trunk(trunk.peer) is not None:
            return False
        return self.is_peer_gone(trunk) or self._surroundings.has_stayed_online(trunk.peer, seconds, trunk.is_relayed)

    def _reconnect(self, peer: str, waiting: list[TunnelChannel], now: float) -> None:
        interruption = self.interruptions.setdefault(peer, _Interruption())
        is_opening = bool(self._trunks_with_stuck_opens(peer))
        is_eager = is_opening or any(now - (each.waiting_since or 0.0) < EAGER_PERIOD for each in waiting)
        if not is_eager and now < interruption.due:
            return
        interruption.due, interruption.rounds = now + SLOW_INTERVAL, interruption.rounds + 1
        best = self._working_trunk(peer)
        # An idle trunk with rare keepalives may be dead too, unless it was heard during the interruption.
        if best is None or any(best.heard_at < (each.waiting_since or 0.0) for each in waiting):
            self._surroundings.repair_path(peer)
        if is_eager and (interruption.rounds - 1) % _DIAL_ROUNDS:
            return
        if best is None:
            is_client = is_opening or not all(each.is_inbound for each in waiting)
            is_servers_turn = (interruption.rounds + 1) % _SERVER_DIAL_ROUNDS == 0
            self._surroundings.dial(peer, only_directly=not (is_client or is_servers_turn))
            return
        for channel in waiting:
            if channel.is_inbound:
                channel.query(best)
