"""Graceful departure: ensures that our messages and responses have arrived, and that a neighbour knows of it.

The wait for confirmations ends as follows:

- While messages or responses keep being confirmed, however slowly, it lasts until all are. The exception is the
  messages of a peer with a data directory, which waits for them for at most `leave_timeout`, and never warns of them.
- A `timeout`, as from `p2p leave --timeout`, ends it after that many seconds, but not before `_MIN_WAIT`.
- A Ctrl-C during the wait, or a second SIGTERM, ends it at once. A signal within a second of the stop request (at most
  `leave_timeout`) counts as a copy of that request, and is ignored.
- A peer that is alone does not wait, or for up to three seconds if it is dialling a peer. With a data directory, it
  does so only if it knows a live member or has unsent messages. Without one, it first dials its last neighbours once
  for such messages.
- If all neighbours are stopping too, the peer spends up to three seconds asking the 32 oldest members that it can dial.
  If one stays, it gets the messages. If all are stopping, the peer warns only of what members with a data directory may
  lack, including those that left in the last two minutes. That warning does not change the exit code.
- If the last neighbour, or a caller, falls silent, the wait ends when its link closes: after six seconds
  (`ping_timeout`), or 22 if it is distant (`fade_timeout`). Meanwhile, the peer looks for another neighbour.
- If the last link breaks during a transfer, the wait ends three seconds later, unless another neighbour is found.
- If a neighbour with a data directory stops during the transfer, the peer dials it twice a second. The wait ends six
  seconds later (`ping_timeout`), unless that neighbour returns or one that stays takes the messages.
- If the neighbours have read everything but refuse the messages, it ends after nine seconds (`leave_timeout` plus
  `ping_timeout`), or 25 if one is distant, unless another stopping neighbour may still be sending them.
- If the other end stays connected but confirms nothing more, it ends after two minutes (`paused_timeout`), plus about
  twice the time for sending the next message to every neighbour at 64 kbit/s.
- In an ephemeral group, or if `keep_unsent` is 0, the wait for messages ends at the latest after `announce_age`, which
  is three seconds in an ephemeral group. The exit code stays 0.

A warning counts the unconfirmed messages. That number includes dictionary writes, unless the peer was alone, and what a
neighbour lacked that crashed or fell silent in the last two minutes. If the peer is left without a neighbour, and a
live member does not respond, it includes all messages of those two minutes. It excludes messages whose sender is still
running, and those that all neighbours have skipped by joining later, unless a member with a data directory has left
without them in the last two minutes.

A peer announces whether it has a data directory only when it leaves, so a crashed one is assumed to have one. It counts
as lacking everything since its last comparison with a neighbour, which may include messages that it has received. A
crash that is detected before the stop causes no wait, and its warning does not change the exit code.

If all members that a peer can dial are stopping or down, it cannot tell a restart from the end of the network. It then
reports messages that another stopping peer has confirmed only if a member with a data directory may lack them.

A response needs no PONG if its link has carried at most 4 KiB of payload since the last one. Apart from the waits
above, leaving takes at most `leave_timeout`. If no neighbour is left at the end, the links that have been silent for
that long are aborted instead of being closed.
"""

from math import inf

import attrs

from twisted_p2p.core.actions import Finished, Reason, UnsentAtLeave
from twisted_p2p.core.direct.channel import RequestChannel
from twisted_p2p.core.direct.send_queues import SendQueues
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.peer_entry import LEFT
from twisted_p2p.core.leaving.handoff import SLOWEST_UPLINK, GiveUp, Handoff, HandoffState
from twisted_p2p.core.links.link_manager import LinkManager
from twisted_p2p.core.links.link_state import Link
from twisted_p2p.core.overlay.active_view import Overlay
from twisted_p2p.core.overlay.membership_flood import MembershipFlood
from twisted_p2p.core.turn_context import TurnContext
from twisted_p2p.core.wire import SMALL_LINE_BYTES

_POLL_INTERVAL = 0.05
_MIN_WAIT = 0.5
"""The seconds that even a hurried departure may take, because messages often lack only their confirmation."""
_NOTICE_INTERVAL = 15.0
"""The seconds between two notices that the peer is still waiting."""


@attrs.define(eq=False, repr=False)
class ResponseDrain:
    """Waits for the application's responses while they make progress. A silent link ends with its ping timeout.

    Attributes:
        lost: The number of responses on the links that have failed.
    """

    turn: TurnContext
    links: LinkManager
    send_queues: SendQueues
    lost: int = 0
    _pending: dict[Link, int] = attrs.field(factory=dict)
    _progress_at: float = 0.0

    @property
    def unconfirmed(self) -> int:
        """The number of responses that would be lost now."""
        return self.lost + sum(self._pending.values())

    @property
    def is_pending(self) -> bool:
        """Whether responses are still worth waiting for."""
        config = self.turn.config
        timeout = config.paused_timeout + len(self._pending) * config.message_max / SLOWEST_UPLINK
        return bool(self._pending) and self.turn.now < self._progress_at + timeout

    def review(self) -> None:
        """Count the responses, and ask their callers to confirm those that have been written."""
        before, links = self._pending, [link for link in self.links.by_id.values() if link.end is None]
        self._pending = {link: count for link in links if (count := self.send_queues.count_results(link))}
        self.lost += sum(count for link, count in before.items() if link.end not in (None, Reason.LEAVING))
        if self._pending != before:
            self._progress_at = self.turn.now
        for link in self._pending:
            self.links.pings.confirm_responses(link)


@attrs.define(eq=False, repr=False)
class MessageDrain:
    """Waits for the application's direct messages while they make progress, with the timeouts of the `Handoff`."""

    turn: TurnContext
    links: LinkManager
    channels: dict[str, RequestChannel]
    _arrivals: dict[int, float] = attrs.field(factory=dict)
    """When a PONG has shown that a large message has arrived, by its key; infinite until then."""

    def count_pending(self, started_at: float) -> int:
        """Return the number of messages that are still worth waiting for."""
        now = self.turn.now
        return sum(each.count_messages() for each in self.channels.values() if now < self._deadline(each, started_at))

    def _deadline(self, channel: RequestChannel, started_at: float) -> float:
        config, link = self.turn.config, channel.link
        if link is None:
            has_dial_failed = channel.reconnect_timer is not None
            return -inf if has_dial_failed else channel.progress_at + config.leave_timeout
        idle_since = max(started_at, channel.progress_at)
        for message in channel.messages_in_flight()[:1]:
            if (size := len(message.value)) > SMALL_LINE_BYTES and self.turn.now > idle_since + _MIN_WAIT:
                latest = idle_since + len(self.channels) * size / SLOWEST_UPLINK
                idle_since = max(idle_since, min(latest, self._arrival_of(message.key, link)))
        # Any hop of a relayed link may fade.
        peers = [link.peer] if link.id > 0 else [each.peer for each in self.links.by_id.values()]
        fade = max(map(self.links.pings.fades.silence_timeout, peers), default=0.0)
        return idle_since + config.leave_timeout + max(config.ping_timeout, fade)

    def _arrival_of(self, key: int, link: Link) -> float:
        """Tell a slow line from a stuck handler. A relayed link has no pings, and always counts as slow."""
        if key not in self._arrivals and not link.congested:
            self._arrivals[key] = inf
            self.links.pings.ping(link, lambda: self._arrivals.update({key: self.turn.now}))
        return self._arrivals.get(key, inf)


@attrs.define(eq=False, repr=False)
class GracefulLeave:
    """The state of a graceful departure.

    Attributes:
        has_started: Whether the departure has started.
        is_finished: Whether the departure is complete.
        is_acknowledged: Whether the handoff is complete. Once a peer with a data directory has finished, only its own
            broadcasts count.
        is_hurried: Whether the user has ended the wait. It may be set between turns, and before the start.
        is_waiting: Whether the departure waits for the `handoff`, `responses` or `directs`, however long they take.
        waited_at: When that was last checked.
        discarded: The number of messages that were lost by finishing.
        unconfirmed: That number without those that only a stopped peer misses, and only if it starts again.
    """

    turn: TurnContext
    membership: Membership
    links: LinkManager
    overlay: Overlay
    flood: MembershipFlood
    handoff: Handoff
    responses: ResponseDrain
    directs: MessageDrain
    has_started: bool = False
    is_finished: bool = False
    is_acknowledged: bool = False
    is_hurried: bool = False
    is_waiting: bool = False
    waited_at: float = 0.0
    discarded: int = 0
    unconfirmed: int = 0
    _prepared_at: float = inf
    _prepared_links: list[Link] = attrs.field(factory=list)
    """The neighbour links at that time."""
    _started_at: float = 0.0
    _deadline: float = inf
    """When to finish, unless the departure is waiting."""
    _notice_at: float = inf

    def prepare(self) -> None:
        """Ping the neighbours ahead of the start. If all stay silent until then, that time counts as waiting."""
        if self._prepared_at == inf:
            self._prepared_at, self._prepared_links = self.turn.now, [*self.overlay.active.values()]
            for link in self._prepared_links:
                self.links.pings.ping(link)

    def start(self, is_volatile: bool = False) -> None:
        """Start leaving. The departure finishes within `leave_timeout`, plus any wait for bundles and responses.

        Args:
            is_volatile: Whether the log ends with this run, so that the bundles in it would be lost.
        """
        now, timeout = self.turn.now, self.turn.config.leave_timeout
        self.has_started = True
        self._started_at = now
        self._notice_at = now + timeout
        links = [*self._prepared_links, *self.overlay.active.values()]
        has_heard = any(link.timing.received_at > self._prepared_at for link in links)
        silent_since = now if has_heard else min(now, self._prepared_at)
        idle_since = min(now, max(silent_since, now + _MIN_WAIT - timeout))
        self._deadline = idle_since + timeout
        self.handoff.start(idle_since, silent_since, is_volatile)
        self._poll()

    def review(self) -> None:
        """Announce the departure if the last confirmation has arrived in this turn."""
        if self.membership.own.state == LEFT or self.is_finished:
            return
        handoff = self.handoff
        handoff.review()
        self.is_acknowledged = handoff.state is HandoffState.COMPLETE
        if is_handing_off := handoff.is_volatile and handoff.is_pending and not handoff.failure:
            self._deadline = self.turn.now + self.turn.config.leave_timeout
        if self.is_acknowledged:
            self.responses.review()
        is_sending = self.responses.is_pending or self.directs.count_pending(self._started_at) > 0
        was_waiting, self.is_waiting = self.is_waiting, is_handing_off or is_sending
        if self.is_acknowledged and not self.is_waiting:
            if was_waiting:
                self._deadline = self.turn.now + self.turn.config.leave_timeout
            self._announce_departure()

    def on_link_lost(self) -> None:
        """Finish if the departure has been announced and no neighbour remains to acknowledge it."""
        if self.has_started and not self.overlay.active and self.membership.own.state == LEFT:
            self._finish()

    def _poll(self) -> None:
        """Continue the departure, and check again shortly."""
        if self.is_hurried and self.turn.now >= self._started_at + _MIN_WAIT:
            self._finish(GiveUp.HURRIED)
        if not self.is_finished and self.membership.own.state != LEFT:
            self._seek_confirmation()
        if not self.is_waiting and self.turn.now >= self._deadline:
            self._finish()
        if not self.is_finished:
            time_left = inf if self.is_waiting else self._deadline - self.turn.now
            self.turn.timers.after(min(_POLL_INTERVAL, max(time_left, _POLL_INTERVAL / 50)), self._poll)

    def _seek_confirmation(self) -> None:
        """Ask for the outstanding confirmations.

        Without neighbours, look for one first: a member whose departure goes unnoticed is declared failed.
        """
        overlay, handoff, now = self.overlay, self.handoff, self.turn.now
        overlay.set_leaving(bool(overlay.active))
        has_hope = bool(overlay.active) or (self._needs_neighbour and overlay.search())
        has_hope |= handoff.is_redialling
        if not handoff.failure:
            handoff.poll(has_hope)
        self.responses.review()
        self.review()
        if self.is_waiting:
            self.waited_at = now
            if now >= self._notice_at:
                self._notice_at = now + _NOTICE_INTERVAL
                self._report(handoff.count_messages())
        elif not self.is_acknowledged and (handoff.failure or not has_hope):
            self._finish()

    @property
    def _needs_neighbour(self) -> bool:
        """Whether a dial is worth waiting for. One to a departed peer is not, unless we may have something for it."""
        has_bundles = self.handoff.is_volatile or bool(self.handoff.backlog.bundles.unconfirmed_streams())
        return self.overlay.own in self.membership.entries and (has_bundles or self.membership.living > 0)

    def _announce_departure(self) -> None:
        """Announce the departure, and wait for a neighbour to acknowledge it."""
        if self.membership.own.state != LEFT:
            self.overlay.set_leaving(True)
            self.membership.leave()
            self.flood.forward(None)
            for link in self.overlay.active.values():
                self.links.pings.ping(link, self._linger)
            if not self.overlay.active:
                self._finish()

    def _linger(self) -> None:
        """Keep accepting dials while the announcement spreads, so that probing peers do not suspect us."""
        self.turn.timers.after(self.turn.config.leave_linger, self._finish)

    def _report(self, messages: int, cause: str = "") -> None:
        directs = 0 if cause else self.directs.count_pending(self._started_at)
        if messages or directs or self.responses.unconfirmed:
            self.turn.notify(UnsentAtLeave(messages, cause, self.responses.unconfirmed, directs))

    def _finish(self, cause: GiveUp = GiveUp.ALONE) -> None:
        """Close all links. `cause` explains why any unconfirmed messages are discarded, if the handoff does not."""
        if not self.is_finished:
            self.is_finished = True
            self.is_waiting = False
            self.is_acknowledged |= not self.handoff.is_volatile and self.handoff.has_passed_on_own
            self.handoff.finish()
            self.discarded = self.handoff.count_messages()
            self.unconfirmed = self.handoff.count_messages(with_unstored=False)
            cause = GiveUp.UNSTORED if self.discarded and not self.unconfirmed else self.handoff.failure or cause
            self._report(self.discarded, cause.value)
            self._announce_departure()
            self.handoff.antientropy.confirm_received()
            for link, is_silent in [(each, self._is_unresponsive(each)) for each in self.links.by_id.values()]:
                self.links.hang_up(link, Reason.LEAVING, is_silent)
            self.turn.notify(Finished())

    def _is_unresponsive(self, link: Link) -> bool:
        """Return whether closing a link gracefully would only add another timeout to a wait that has failed."""
        last_active = max(link.timing.received_at, min(self._prepared_at, self._started_at))
        return not self.overlay.active and self.turn.now >= last_active + self.turn.config.leave_timeout
