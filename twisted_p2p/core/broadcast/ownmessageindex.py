"""Index of the local peer's own messages: finds the stream and bundle of a message id."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

import msgspec

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core import wire
from twisted_p2p.core.interfaces import IMessageLog, Stream

MAX_INDEXED_GROUPS = 10_000
"""The number of message groups in the index. Older groups are forgotten."""
_ID_PREFIX_LENGTH = 48
"""The length of the id prefix that all messages of one sender share. The remaining digits are a counter."""
_decode = msgspec.json.Decoder(wire.Group[msgspec.Raw]).decode


@attrs.frozen
class SentGroup:
    """The location of a message group. `id` is its first message id; `moment` counts our earlier bundles."""

    id: bytes
    stream: Stream
    seq: int
    moment: int


@attrs.define(eq=False, repr=False)
class SentMessages:
    """The messages that the local peer has broadcast in this run."""

    log: IMessageLog
    _sent: deque[SentGroup] = attrs.field(factory=lambda: deque(maxlen=MAX_INDEXED_GROUPS))

    def add(self, stream: Stream, seq: int, groups: Sequence[bytes], moment: int) -> None:
        """Index the message groups of a bundle."""
        self._sent.extend([SentGroup(group[wire.GROUP_ID], stream, seq, moment) for group in groups])

    @property
    def oldest_moment(self) -> int:
        """The number of bundles that we had broadcast before the oldest indexed group."""
        return self._sent[0].moment if self._sent else 0

    def find(self, message_id: str) -> tuple[SentGroup, bytes] | None:
        """Return a message's location and encoded bundle, or None if it is not ours or is no longer retained."""
        wanted, found = message_id.encode(), None
        # Search backwards, so that a republished message is found at its newer location.
        for sent in reversed(self._sent):
            if sent.id == wanted:
                found = sent
                break
            is_before = sent.id < wanted and sent.id[:_ID_PREFIX_LENGTH] == wanted[:_ID_PREFIX_LENGTH]
            if is_before and (found is None or sent.id > found.id):
                found = sent
        held = [] if found is None else self.log.read(found.stream, found.seq, 1)
        if found is None or not held:
            return None
        offset = int(wanted[_ID_PREFIX_LENGTH:], 16) - int(found.id[_ID_PREFIX_LENGTH:], 16)
        sizes = [len(_decode(group).values) for group in wire.groups_of(held[0]) if group[wire.GROUP_ID] == found.id]
        return (found, held[0]) if sizes and offset < sizes[0] else None
