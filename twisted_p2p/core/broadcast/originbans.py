"""Bans on the broadcasts of an origin, after an invalid message or at the application's request.

Streams have no holes, so a single bundle cannot be dropped. During a ban, the origin's streams stall instead. After
it, the bundles that the origin sent until then are skipped. Otherwise each invalid bundle of a backlog would cause
another ban.
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs
import msgspec

from twisted_p2p.core.directory.hashtree import bucket_of
from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.core.links.penalties import PenaltyTracker
from twisted_p2p.core.tokenbuckets import TokenBuckets
from twisted_p2p.core.turncontext import TurnContext
from twisted_p2p.core.wire import Broadcast

INVALID_MESSAGE = "invalid-message"
"""The reason of a ban that a validator has caused."""
_PREFIX = "banned "
"""The prefix of the log key that stores the end of a ban, in ms since 1970. The origin follows."""
_LISTED_BURST, _LISTED_INTERVAL = 100, 1.0
"""The rate limit on adding offenders to the ban list. Keys are free to create, and each addition costs fsyncs."""


class _DatedGroup(msgspec.Struct):
    time: float


_decode_dates = msgspec.json.Decoder(list[_DatedGroup]).decode


@attrs.define(eq=False, repr=False)
class OriginBans:
    """The origins whose bundles are ignored. `PenaltyTracker` bans their links for the same time."""

    turn: TurnContext
    penalties: PenaltyTracker
    log: IMessageLog
    ends: dict[str, float] = attrs.field(factory=dict)
    """The monotonic time at which each origin's last ban ends or ended. At most `bans_max` are kept."""
    recent: dict[str, None] = attrs.field(factory=dict)
    """The origins that were banned in this turn."""
    _resumed_at: dict[str, float] = attrs.field(factory=dict)
    """When the first bundle of each origin arrived after its ban."""
    _listings: TokenBuckets = attrs.field(factory=lambda: TokenBuckets(_LISTED_BURST, _LISTED_INTERVAL))

    def is_banned(self, origin: str) -> bool:
        """Return whether the bundles of `origin` are currently ignored."""
        return origin in self.ends and self.ends[origin] > self.turn.now

    def buckets(self) -> set[int]:
        """Return the digest buckets of the banned origins."""
        return {bucket_of(origin) for origin, end in self.ends.items() if end > self.turn.now}

    def ban(self, origin: str, reason: str, seconds: float | None = None) -> None:
        """Ban an origin and its links. By default, the duration is that of a ban for protocol violations."""
        self._begin(origin, self.penalties.ban(origin, reason, seconds))
        self.log.require_sync()

    def on_invalid_message(self, origin: str) -> None:
        """Ban an origin that has signed an invalid message."""
        if self._listings.try_take("", self.turn.now):
            self.ban(origin, INVALID_MESSAGE)
        else:
            self._begin(origin, self.turn.now + self.turn.config.ban_time)

    def take_recent(self) -> dict[str, None]:
        """Return the origins that were banned since the last call."""
        recent, self.recent = self.recent, {}
        return recent

    def _begin(self, origin: str, end: float) -> None:
        if len(self.ends) >= self.turn.config.bans_max and origin not in self.ends:
            self._forget(min(self.ends, key=self.ends.__getitem__))
        self._resumed_at.pop(origin, None)
        self.recent[origin] = None
        self._set_end(origin, end)

    def _set_end(self, origin: str, end: float) -> None:
        self.ends[origin] = end
        self.log.keep(_PREFIX + origin, max(0, int((end + self.turn.ahead) * 1000)))

    def _forget(self, origin: str) -> None:
        del self.ends[origin]
        self._resumed_at.pop(origin, None)
        self.log.keep(_PREFIX + origin, None)

    def predates_end(self, frame: Broadcast) -> bool:
        """Return whether a bundle was sent before the end of its origin's last ban, by the origin's clock.

        That clock may be wrong, or the origin may backdate its messages to avoid the next ban. So the rule applies only
        for `ban_time` seconds after the origin's first bundle has arrived.
        """
        origin, now = frame.origin, self.turn.now
        if origin not in self.ends:
            return False
        if now > self._resumed_at.setdefault(origin, now) + self.turn.config.ban_time:
            self._forget(origin)
            return False
        try:
            groups = _decode_dates(frame.messages)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return True
        return any(group.time < self.ends[origin] + self.turn.ahead for group in groups)

    def load(self, values: Mapping[str, int]) -> None:
        """Restore the bans from the log's values."""
        for name, date in values.items():
            if name.startswith(_PREFIX):
                origin = name.removeprefix(_PREFIX)
                self.ends[origin] = date / 1000 - self.turn.ahead
                if self.is_banned(origin):
                    self.penalties.banned[origin] = self.ends[origin]

    def follow_ban_list(self) -> None:
        """Apply a new ban list, in which the user may have lifted or changed bans."""
        for origin in [*filter(self.is_banned, self.ends)]:
            self._set_end(origin, max(self.turn.now, self.penalties.banned.get(origin, 0.0)))
