"""Broadcasts a receipt for each post that this peer has stored.

The log records up to which entry that is done. After a crash, the later entries are searched for posts that have no
receipt in the log.
"""

import contextlib
from collections.abc import Callable, Sequence
from itertools import batched

from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from twisted_p2p.core import queries
from twisted_p2p.core.actions import CURSOR_BITS, Gap
from twisted_p2p.core.directory.metadata import POST_MARKER, POST_TOPIC
from twisted_p2p.core.joining.restart_state import POSTS_SINCE
from twisted_p2p.core.wire.line_limits import LARGEST_MESSAGE
from twisted_p2p.errors import EncryptionError, LogError
from twisted_p2p.nodes.codec.messages import Message, MessageEncoder
from twisted_p2p.nodes.posts.envelopes import BadEnvelope, PostKey, is_post, post_name, read_envelopes, recipient_of
from twisted_p2p.nodes.posts.ledger import PostLedger
from twisted_p2p.nodes.posts.sealing import Posts
from twisted_p2p.nodes.reader import READ_RETRY_DELAY, Item, LogWaiters

RECEIPT_DELAY = 0.05
"""Seconds for which a receipt waits for further posts, and for a reply whose bundle it can share."""
MARK_ENTRIES = 10_000
"""The position is stored again after this many log entries, and at a stop."""
_ANSWERS_PER_RECEIPT = 1_000
_CONFIRMED, _OPEN = "confirmed", "open"
"""The marks beside `POSTS_SINCE`: the position, and `PostLedger.first_needed`."""

_log = Logger(namespace="p2p")


class PostConfirmer:
    """Answers the posts of other peers, and tells the ledger where this peer's own posts and their receipts are.

    Args:
        publish: commits encoded batches to the log. Raises LogError.
        on_published: called after receipts were published on their own.
    """

    def __init__(
        self,
        readers: LogWaiters,
        posts: Posts,
        ledger: PostLedger,
        date: Callable[[], float],
        publish: Callable[[Sequence[bytes]], object],
        on_published: Callable[[], object],
    ) -> None:
        self._readers, self._shell, self._posts, self._ledger = readers, readers.shell, posts, ledger
        self._date, self._publish, self._on_published = date, publish, on_published
        # Receipts are sent even if the application has lowered `message_max`.
        self._encoder = MessageEncoder(LARGEST_MESSAGE, self._shell.core.config.bundle_bytes)
        self._due: dict[str, dict[bytes, bool]] = {}
        """The answers that have not been broadcast yet, by the sender of the posts."""
        self._read = self._start = self._since = 0
        """The entries between `_read` and `_start` are from earlier runs, and may have unconfirmed posts."""
        self._unanswered: dict[PostKey, bool] = {}
        """The answers to the posts before `_read` for which the log has shown no receipt so far."""
        self._unopened: dict[PostKey, int] = {}
        """Likewise, the cursors of the posts that an older release has stored."""
        self._marks: dict[str, int | None] | None = None
        """The stored marks; None without a data directory."""
        self._next_mark = 0
        self._timer: IDelayedCall | None = None
        self._is_running = False

    def start(self) -> None:
        """Confirm the posts that an earlier run has stored, but may not have confirmed."""
        self._is_running = True
        self._read = self._start = first_open = self._readers.log.last
        if self._shell.delivered is not None:
            marks = queries.stored_post_marks(self._shell.core)
            self._marks, self._read = {**marks}, marks.get(_CONFIRMED, 0)
            self._since = marks.get(POSTS_SINCE, self._start)
            self._store({POSTS_SINCE: self._since})
            first_open = marks.get(_OPEN, self._read or self._since)
        self._next_mark = self._start + MARK_ENTRIES
        self._ledger.start(first_open)
        if self._read < self._start:
            self._schedule(0.0)

    def end(self) -> None:
        """Send the last receipts. The next run confirms the posts that arrive during the stop."""
        if self._is_running:
            self._is_running = False
            if self._timer is not None:
                self._timer.cancel()
            with contextlib.suppress(LogError):  # reported by the shell
                self._flush()
                if not self._shell.is_in_turn:  # The turn may have further posts.
                    self._store_position()
            self._ledger.end()

    def on_log_grown(self) -> None:
        """Store the position now and then."""
        if self._readers.log.last > self._next_mark:
            self._schedule(RECEIPT_DELAY)

    def on_received(self, messages: list[Message], items: Sequence[Item]) -> None:
        """Handle the envelopes among other peers' messages. `items` is the result of `Posts.select` for those."""
        own, rejected = self._shell.peer, {each.cursor for each in items if isinstance(each, Gap)}
        envelopes = [each for each in messages if recipient_of(each) == own]
        for each in filter(is_post, envelopes):
            self._due.setdefault(each.origin, {})[post_name(each.id)] = each.cursor not in rejected
        if self._due:
            self._schedule(RECEIPT_DELAY)
        if (receipt := next((each for each in envelopes if not is_post(each)), None)) is not None:
            self._ledger.on_envelopes((receipt.cursor >> CURSOR_BITS) - 1)

    def publish(self, batches: Sequence[bytes]) -> None:
        """Commit the application's batches, together with the receipts that are due. Raises LogError."""
        if not (self._due or self._posts.has_posted):
            self._publish(batches)
            return
        due, self._due, before = self._due, {}, self._readers.log.last
        try:
            if encoded := [*batches, *self._encode(due)]:
                self._publish(encoded)
        except LogError:
            self._due = due
            raise
        if any(POST_MARKER in each for each in batches):
            self._ledger.on_envelopes(before)

    def _encode(self, due: dict[str, dict[bytes, bool]]) -> list[bytes]:
        now, receipts = round(self._date(), 3), list[bytes]()
        for sender, answers in due.items():
            # A crafted key can sign bundles although it allows no key exchange. Its owner gets no receipt.
            with contextlib.suppress(EncryptionError):
                parts = batched(answers.items(), _ANSWERS_PER_RECEIPT, strict=False)
                receipts += (self._posts.envelopes.seal_receipt(sender, dict(part)) for part in parts)
        return self._encoder.groups(self._encoder.prepare(each, now, POST_TOPIC) for each in receipts)

    # --- background work

    def _schedule(self, delay: float) -> None:
        if self._timer is None and self._is_running:
            self._timer = self._shell.clock.callLater(delay, self._on_timer)

    def _on_timer(self) -> None:
        try:
            if is_behind := self._read < self._start:
                self._confirm_earlier()
            self._flush()
            if is_behind or self._readers.log.last > self._next_mark:
                self._store_position()
        except LogError as error:
            self._readers.on_background_error(error)
            delay = READ_RETRY_DELAY
        else:
            delay = 0.0
        self._timer = None
        if self._due or self._read < self._start:
            self._schedule(delay)

    def _flush(self) -> None:
        if self._due:
            self.publish([])
            self._on_published()

    def _confirm_earlier(self) -> None:
        """Read a batch of the earlier runs' entries. A second answer to a post could contradict the first."""
        own, hidden = self._shell.peer, queries.hidden_from(self._shell.core)
        envelopes, self._read = read_envelopes(self._readers.log, self._read, own, has_own=True)
        for each in envelopes:
            number, key = each.cursor >> CURSOR_BITS, (each.origin, post_name(each.id))
            if each.origin == own:
                self._forget_answered(each)
            elif not is_post(each) or number > self._start or (each.replayed and number >= hidden):
                continue
            elif number > self._since:
                self._unanswered[key] = not isinstance(self._posts.select([each])[0], Gap)
            else:
                self._unopened[key] = each.cursor
        if self._read >= self._start:
            for (sender, name), is_accepted in self._unanswered.items():
                self._due.setdefault(sender, {})[name] = is_accepted
            self._unanswered = {}

    def _forget_answered(self, own_envelope: Message[bytes]) -> None:
        with contextlib.suppress(BadEnvelope):  # also for a post
            sender = recipient_of(own_envelope)
            for name in self._posts.envelopes.open_receipt(own_envelope):
                self._unanswered.pop((sender, name), None)
                self._unopened.pop((sender, name), None)

    def _store_position(self) -> None:
        """Record that all posts in the log are confirmed, if that is so. Raises LogError."""
        last = self._readers.log.last
        self._next_mark = last + MARK_ENTRIES
        if self._read < self._start or self._due:
            return
        if self._unopened:
            _log.warn(
                "This peer has stored posts while it ran an older release ({count} in all). Its consumers may have "
                "passed them, and their senders get no receipt. Read them with messages(after={cursor}).",
                count=len(self._unopened),
                cursor=min(self._unopened.values()) - 1,
            )
            self._unopened = {}
        self._store({_CONFIRMED: last, _OPEN: self._ledger.first_needed})

    def _store(self, marks: dict[str, int | None]) -> None:
        if self._marks is not None and any(self._marks.get(name) != value for name, value in marks.items()):
            with contextlib.suppress(LogError):  # reported by the shell
                self._shell.run(lambda core, now: core.store_post_marks(marks, now))
                self._marks |= marks
