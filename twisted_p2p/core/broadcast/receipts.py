"""Delivery receipts: finds out which peers have a message, among those that were members when it was broadcast."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator

import attrs

from twisted_p2p.core import wire
from twisted_p2p.core.actions import Receipt, Seen
from twisted_p2p.core.broadcast.push import EagerPush
from twisted_p2p.core.broadcast.sent import SentMessages
from twisted_p2p.core.broadcast.waves import BURST, RATE, TICK, Waves, short
from twisted_p2p.core.buckets import Bucket
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.presence import Presence
from twisted_p2p.core.directory.reachability import TALKS, level_of
from twisted_p2p.core.interfaces import IMessageLog, Stream
from twisted_p2p.core.links.link import Link
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn

AGAIN = 0.5
"""The seconds before the first repeat of a wave if a peer has not responded. Each further delay is twice as long."""
LONGEST = 10.0
"""The maximum delay between two waves, and the maximum timeout of a wave, in seconds."""
_SHORTEST = 1.0
"""The minimum timeout of a wave, in seconds."""
BELIEVED = 3
"""The number of echoes that must report that a peer will never have the bundle. A single echo may be false, and the
peer's own response may arrive later.
"""
_NAME = len(short("0" * 64))


@attrs.define(eq=False, repr=False)
class _Question:
    """The delivery state of one bundle, and the callers that are waiting for it."""

    place: wire.Place
    members: dict[str, str]
    """The peers that were members when the bundle was published, by the short ids that echoes use."""
    callers: dict[int, float] = attrs.field(factory=dict)
    """The deadline of each caller."""
    has: dict[str, None] = attrs.field(factory=dict)
    lost: Counter[str] = attrs.field(factory=Counter)
    """For each peer, the number of echoes that reported that it will never have the bundle."""
    others: dict[str, None] = attrs.field(factory=dict)
    """The short ids of peers that have the bundle but were not in our sample of the network."""
    pause: float = AGAIN
    due: float = 0.0
    """When the next wave is due."""
    receipt: Receipt | None = None
    is_news: bool = True
    """Whether an echo has arrived since the receipt was computed."""


@attrs.define(eq=False, repr=False)
class Receipts:
    """Finds out which peers have our messages, repeating waves until all have responded or no caller is waiting."""

    turn: Turn
    membership: Membership
    spread: EagerPush
    log: IMessageLog
    seek: Callable[[str], None]
    """Dials this peer, or another non-neighbour."""
    waves: Waves = attrs.field(init=False)
    sent: SentMessages = attrs.field(init=False)
    _questions: dict[wire.Place, _Question] = attrs.field(factory=dict)
    _pace: Bucket = attrs.field(factory=lambda: Bucket(BURST / 2, RATE / 2))
    """The rate limit on our own waves. It stays below the limit at which other peers drop waves."""
    _ticking: Timer | None = None

    def __attrs_post_init__(self) -> None:
        self.waves = Waves(self.turn, self.membership, self.spread, self._echoed)
        self.sent = SentMessages(self.log)

    @property
    def _presence(self) -> Presence:
        return self.membership.where.presence

    def published(self, stream: Stream, seq: int, groups: list[bytes]) -> None:
        """Index the message groups of a bundle that the local peer has published."""
        self.sent.add(stream, seq, groups, self._presence.said)
        self._presence.said += 1

    def ask(self, caller: int, message: str, timeout: float) -> None:
        """Find out which peers have a message. A `Seen` action reports the current state, and then each change."""
        found = self.sent.find(message)
        if found is None:
            self.turn.tell(Seen(caller, None))
            return
        sent, line = found
        place = (*sent.stream, sent.seq, wire.signature_of(line)[: wire.MARK])
        question = self._questions.get(place)
        if question is None:
            members = {short(peer): peer for peer in self._presence.at(sent.moment)}
            question = self._questions[place] = _Question(place, members, due=self.turn.now)
        question.callers[caller] = self.turn.now + timeout
        if question.receipt is not None:
            self.turn.tell(Seen(caller, question.receipt))
        self._go_on(question)
        self._tick_later()

    def cancel(self, caller: int) -> None:
        """Stop reporting to `caller`."""
        for question in self._questions.values():
            question.callers.pop(caller, None)

    def abandon(self) -> list[Seen]:
        """Return a final result for each caller. This core is stopping, and the next one will not know our messages."""
        return [Seen(caller, None) for question in self._questions.values() for caller in question.callers]

    def _echoed(self, place: wire.Place, has: str, lost: str) -> None:
        """Record the peers that have a bundle, and the peers that will never have it."""
        question = self._questions.get(place)
        if question is None:
            return
        question.is_news = True
        question.lost.update({question.members[name] for name in _split(lost) if name in question.members})
        for name in _split(has):
            if name in question.members:
                question.has[question.members[name]] = None
            elif self.membership.is_sample:
                question.others[name] = None

    def flush(self) -> None:
        """Notify the callers of the echoes received during this turn."""
        for question in [*self._questions.values()]:
            if question.is_news:
                self._look(question)

    def _look(self, question: _Question) -> None:
        """Recompute the receipt, and notify the callers if it has changed."""
        question.is_news = False
        receipt = self._receipt(question)
        if receipt != question.receipt:
            question.receipt = receipt
            for caller in question.callers:
                self.turn.tell(Seen(caller, receipt))
        if receipt.complete:
            self._questions.pop(question.place, None)

    def _receipt(self, question: _Question) -> Receipt:
        has, lost, waiting, gone, silent = (list[str]() for _ in range(5))
        entries, is_sample = self.membership.entries, self.membership.is_sample
        for peer in question.members.values():
            if peer in question.has:
                has.append(peer)
            elif self.membership.is_alive(peer):
                if question.lost[peer] >= BELIEVED:
                    lost.append(peer)
                else:
                    (waiting if level_of(entries[peer].record.more) >= TALKS else silent).append(peer)
            elif peer not in entries and self._presence.is_there(peer):
                waiting.append(peer)
            elif peer in entries or not is_sample:
                gone.append(peer)
        return Receipt(tuple(has), tuple(waiting), tuple(gone), tuple(silent), tuple(lost), len(question.others))

    def _go_on(self, question: _Question) -> None:
        """Send a wave if one is due: the first along the tree, and later ones on all links."""
        self._look(question)
        now = self.turn.now
        if question.place not in self._questions or question.due > now or self._pace.missing(now):
            return
        self._pace.spend(1, now)
        is_first = question.pause == AGAIN
        question.due, question.pause = now + question.pause, min(2 * question.pause, LONGEST)
        self.waves.begin(question.place, max(question.pause, _SHORTEST), is_all=not is_first)
        missing = [] if is_first or question.receipt is None else question.receipt.waiting
        near = {flow.link.peer for flow in self.spread.flows.values()}
        far = [peer for peer in missing if peer not in near]
        if far:
            self.seek(self.turn.rng.choice(far))

    def opened(self, link: Link) -> None:
        """Query the peer on a new link directly if it has not responded. It may be reachable only through older
        releases.
        """
        for question in self._questions.values():
            if question.receipt is not None and link.peer in question.receipt.waiting:
                self.waves.begin_on(link, question.place, _SHORTEST)

    def _tick_later(self) -> None:
        if self._ticking is None and self._questions:
            self._ticking = self.turn.timers.after(TICK, self._tick)

    def _tick(self) -> None:
        """Re-evaluate all open queries, because a missing peer may have left in the meantime."""
        self._ticking = None
        for place, question in [*self._questions.items()]:
            question.callers = {caller: until for caller, until in question.callers.items() if until > self.turn.now}
            if question.callers:
                self._go_on(question)
            else:
                del self._questions[place]
        self._tick_later()

    def expire(self) -> None:
        """Forget the peers that left before the oldest message that can still be queried."""
        self._presence.expire(self.sent.eldest, self.turn.config.max_peers)
        self.waves.expire()


def _split(names: str) -> Iterator[str]:
    """Split concatenated short ids."""
    return (names[begin : begin + _NAME] for begin in range(0, len(names), _NAME))
