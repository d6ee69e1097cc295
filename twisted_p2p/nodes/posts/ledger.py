"""Finds the receipts for this peer's posts in its log, which is the only place where either is stored.

A post counts as answered only on the evidence of a receipt. The table of open posts merely spares most searches.
"""

import contextlib
from collections import Counter, OrderedDict
from collections.abc import Callable, Generator
from typing import NamedTuple

import attrs
from twisted.internet.interfaces import IDelayedCall

from twisted_p2p.core import queries
from twisted_p2p.core.actions import CURSOR_BITS, Receipt
from twisted_p2p.errors import LogError
from twisted_p2p.nodes.codec.messages import Message
from twisted_p2p.nodes.posts.envelopes import (
    BadEnvelope,
    Envelopes,
    PostKey,
    address_text,
    envelopes_in,
    is_post,
    post_name,
    read_envelopes,
    recipient_of,
)
from twisted_p2p.nodes.posts.sealing import is_too_old
from twisted_p2p.nodes.reader import BATCH_BYTES, READ_RETRY_DELAY, LogWaiters

MAX_CACHED_ANSWERS = 50_000
READ_DELAY = 1.0
"""Seconds until new envelopes are read, unless a call waits for them."""
EXPULSION_CHECK_INTERVAL = 5.0
"""Seconds between two checks of the member list while a call waits. No event reports its changes."""


class _Place(NamedTuple):
    """Where a post is in the log."""

    number: int
    epoch: int
    seq: int


@attrs.define(eq=False)
class PostWatch:
    """The wait of one `who_has` call for the recipient of a post.

    Attributes:
        on_change: called once the log has been searched, and then whenever the receipt may have changed.
        is_ready: whether the log has been searched.
        is_accepted: the recipient's answer, or None.
    """

    key: PostKey
    on_change: Callable[[], object]
    is_ready: bool = False
    is_accepted: bool | None = None


class PostLedger:
    """The posts of one node that await a receipt, and the latest answers. Use it only in the reactor thread."""

    def __init__(self, readers: LogWaiters, envelopes: Envelopes) -> None:
        self._readers, self._shell, self._envelopes = readers, readers.shell, envelopes
        self._open = OrderedDict[PostKey, _Place]()
        self._counts = Counter[str]()
        """The number of open posts for each recipient."""
        self._answers = OrderedDict[PostKey, bool]()
        self._read = self._until = 0
        """The log entries between these two may have envelopes that were not read yet."""
        self._start = self._recovered = self._list_version = 0
        self._watches: dict[PostKey, list[PostWatch]] = {}
        self._unready: dict[PostWatch, int] = {}
        """The calls that wait until the log has been read up to an entry."""
        self._searches: dict[str, tuple[Generator[None], list[PostWatch]]] = {}
        """By recipient, a search of its streams, and the calls that wait for its end."""
        self._timer: IDelayedCall | None = None
        self._due, self._is_running = 0.0, False

    def start(self, after: int) -> None:
        """Read the log from an entry that precedes all open posts."""
        self._is_running, self._start = True, self._readers.log.last
        self.on_envelopes(after)

    def end(self) -> None:
        """Stop reading, because the peer stops."""
        self._is_running = False
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None

    def on_envelopes(self, after: int) -> None:
        """Record that the log has gained own posts or their receipts after an entry."""
        self._read = min(self._read, after) if self._read < self._until else after
        self._until = self._readers.log.last
        if self._read < self._until:
            self._schedule(0.0 if self._watches else READ_DELAY)

    @property
    def first_needed(self) -> int | None:
        """The entry after which the next run must read to find the open posts; None if there are none."""
        self._drop_expired()
        numbers = [next(iter(self._open.values())).number - 1] if self._open else []
        return min([*numbers, self._read] if self._read < self._until else numbers, default=None)

    def count_open(self) -> dict[str, int]:
        """Return the number of retained posts without a receipt, for each recipient that is still a member."""
        core = self._shell.core
        if (recovered := queries.last_recovered(core)) > self._recovered:  # Such bundles are never delivered.
            self._recovered = recovered
            self.on_envelopes(self._start)
        with contextlib.suppress(LogError):  # The timer's next attempt reports it.
            self._read_new()
        self._drop_expired()
        return {peer: count for peer, count in self._counts.items() if not queries.roster_of(core).is_removed(peer)}

    # --- calls of `who_has`

    def watch(self, line: bytes, message: str, on_change: Callable[[], object]) -> PostWatch | None:
        """Wait for the answer to a message in one of this peer's bundles. Return None if it is no post."""
        posts = (each for each in envelopes_in(self._shell.peer, line) if each.id == message and is_post(each))
        if (post := next(posts, None)) is None:
            return None
        watch = PostWatch((recipient_of(post), post_name(message)), on_change)
        watch.is_accepted = self._answers.get(watch.key)
        self._watches.setdefault(watch.key, []).append(watch)
        self._unready[watch] = self._until
        self._schedule(0.0)
        return watch

    def unwatch(self, watch: PostWatch) -> None:
        """End a wait."""
        self._unready.pop(watch, None)
        self._watches[watch.key].remove(watch)
        if not self._watches[watch.key]:
            del self._watches[watch.key]

    def receipt(self, watch: PostWatch, carriers: Receipt) -> Receipt:
        """Return the receipt of a post, which names only its recipient, given that of its bundle."""
        core, peer = self._shell.core, watch.key[0]
        others = len(carriers.has) - (peer in carriers.has) + carriers.others
        if watch.is_accepted is not None:
            return Receipt(has=(peer,), others=others) if watch.is_accepted else Receipt(lost=(peer,), others=others)
        if peer in carriers.has and is_too_old(core, peer):
            return Receipt(silent=(peer,), others=others)
        if queries.roster_of(core).is_removed(peer):
            return Receipt(gone=(peer,), others=others, only_copy=carriers.only_copy)
        return Receipt(waiting=(peer,), others=others, only_copy=carriers.only_copy)

    # --- reading the log

    def _schedule(self, delay: float) -> None:
        due = self._shell.clock.seconds() + delay
        if self._is_running and (self._timer is None or due < self._due):
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._due = self._shell.clock.callLater(delay, self._step), due

    def _step(self) -> None:
        """Read one batch, and schedule the next."""
        self._timer = None
        if (version := queries.roster_of(self._shell.core).version) != self._list_version:
            self._list_version = version
            self._set_ready([each for watches in self._watches.values() for each in watches if each.is_ready])
        try:
            self._read_new()
            self._begin_searches()
            self._continue_search()
        except LogError as error:
            self._readers.on_background_error(error)
            self._set_ready([*self._unready])  # Their posts stay `waiting`, so that the timeouts apply.
            self._schedule(READ_RETRY_DELAY)
        else:
            if self._read < self._until or self._searches:
                self._schedule(0.0)
            elif self._watches:
                self._schedule(EXPULSION_CHECK_INTERVAL)

    def _read_new(self) -> None:
        if not (self._is_running and self._read < self._until):
            return
        own = self._shell.peer
        envelopes, self._read = read_envelopes(self._readers.log, self._read, own, has_own=True)
        for each in envelopes:
            if each.origin != own:
                self._read_receipt(each)
            elif is_post(each):
                self._add_open(each)
        self._drop_expired()

    def _add_open(self, post: Message[bytes]) -> None:
        key = recipient_of(post), post_name(post.id)
        if key not in self._answers and key not in self._open:
            self._open[key] = _Place(post.cursor >> CURSOR_BITS, post.epoch, post.seq)
            self._counts[key[0]] += 1

    def _close(self, key: PostKey) -> None:
        if self._open.pop(key, None) is not None:
            self._counts[key[0]] -= 1
            if not self._counts[key[0]]:
                del self._counts[key[0]]

    def _drop_expired(self) -> None:
        with contextlib.suppress(LogError):
            while self._open:
                key, place = next(iter(self._open.items()))
                if self._readers.log.floor((self._shell.peer, place.epoch), place.seq) == place.seq:
                    return
                self._close(key)

    def _read_receipt(self, envelope: Message[bytes]) -> None:
        try:
            answers = self._envelopes.open_receipt(envelope)
        except BadEnvelope:
            return
        for name, is_accepted in answers.items():
            key = envelope.origin, name
            self._answers[key] = is_accepted
            if len(self._answers) > MAX_CACHED_ANSWERS:
                self._answers.popitem(last=False)
            self._close(key)
            for watch in [*self._watches.get(key, ())]:
                watch.is_accepted = is_accepted
                self._set_ready([watch])

    # --- searching for older answers

    def _begin_searches(self) -> None:
        for watch in [each for each, until in self._unready.items() if min(until, self._until) <= self._read]:
            if watch.is_accepted is not None or watch.key in self._open:
                self._set_ready([watch])
            elif self._unready.pop(watch, None) is not None:
                self._searches.setdefault(watch.key[0], (self._search(watch.key[0]), []))[1].append(watch)

    def _continue_search(self) -> None:
        if (peer := next(iter(self._searches), None)) is not None:
            steps, watches = self._searches[peer]
            try:
                next(steps)
            except StopIteration:  # also after a LogError
                del self._searches[peer]
                self._set_ready(watches)

    def _search(self, peer: str) -> Generator[None]:
        """Read the receipts in a recipient's streams, in steps."""
        own, address, size = self._shell.peer, address_text(self._shell.peer), 0
        for epoch in sorted(queries.positions_of(self._shell.core).epochs_of(peer)):
            seq = 1
            while seq := self._readers.log.floor((peer, epoch), seq):
                lines = self._readers.log.read((peer, epoch), seq, BATCH_BYTES)
                for envelope in (each for line in lines if address in line for each in envelopes_in(peer, line)):
                    if recipient_of(envelope) == own:
                        self._read_receipt(envelope)
                seq, size = seq + max(1, len(lines)), size + sum(map(len, lines))
                if size >= BATCH_BYTES:
                    size = 0
                    yield

    def _set_ready(self, watches: list[PostWatch]) -> None:
        for watch in watches:
            self._unready.pop(watch, None)
            watch.is_ready = True
            watch.on_change()
