"""Index of the local peer's own messages: finds the stream and bundle of a message id."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

import attrs
import msgspec

from twisted_p2p.core import wire
from twisted_p2p.core.interfaces import IMessageLog, Stream

KEPT = 10_000
"""The number of message groups in the index. Older groups are forgotten."""
_PREFIX = 48
"""The length of the id prefix that all messages of one sender share. The remaining digits are a counter."""
_decode = msgspec.json.Decoder(wire.Group[msgspec.Raw]).decode


@attrs.frozen
class Sent:
    """The location of a message group. `id` is its first message id; `moment` counts our earlier bundles."""

    id: bytes
    stream: Stream
    seq: int
    moment: int


@attrs.define(eq=False, repr=False)
class SentMessages:
    """The messages that the local peer has broadcast in this run."""

    log: IMessageLog
    _sent: deque[Sent] = attrs.field(factory=lambda: deque(maxlen=KEPT))

    def add(self, stream: Stream, seq: int, groups: Sequence[bytes], moment: int) -> None:
        """Index the message groups of a bundle."""
        self._sent.extend([Sent(group[wire.GROUP_ID], stream, seq, moment) for group in groups])

    @property
    def eldest(self) -> int:
        """The number of bundles that we had broadcast before the oldest indexed group."""
        return self._sent[0].moment if self._sent else 0

    def find(self, identity: str) -> tuple[Sent, bytes] | None:
        """Return a message's location and encoded bundle, or None if it is not ours or is no longer retained."""
        wanted, found = identity.encode(), None
        # Search backwards, so that a republished message is found at its newer location.
        for sent in reversed(self._sent):
            if sent.id == wanted:
                found = sent
                break
            is_before = sent.id < wanted and sent.id[:_PREFIX] == wanted[:_PREFIX]
            if is_before and (found is None or sent.id > found.id):
                found = sent
        held = [] if found is None else self.log.read(found.stream, found.seq, 1)
        if found is None or not held:
            return None
        place = int(wanted[_PREFIX:], 16) - int(found.id[_PREFIX:], 16)
        sizes = [len(_decode(group).values) for group in wire.groups_of(held[0]) if group[wire.GROUP_ID] == found.id]
        return (found, held[0]) if sizes and place < sizes[0] else None
