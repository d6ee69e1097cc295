"""Indexes the sent and delivered messages of simulated peers by stream."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from itertools import islice
from weakref import WeakKeyDictionary

import attrs
import msgspec

from twisted_p2p.core.actions import Bundle
from twisted_p2p.core.interfaces import Stream
from twisted_p2p.sim.peer import SimPeer

_groups = msgspec.json.Decoder(list[msgspec.Raw])


@lru_cache(maxsize=4096)
def _messages(body: bytes) -> list[bytes]:
    return [bytes(message) for message in _groups.decode(body)]


def messages_of(body: msgspec.Raw) -> list[bytes]:
    """Return the encoded message groups in a bundle. In the simulator, each group has one message."""
    return _messages(bytes(body))


@attrs.define
class _DeliveryIndex:
    """An incremental index of one peer's delivered messages, by stream.

    `bundles` is the peer's own list of received bundles. The first `count` of them are indexed in `messages`.
    """

    bundles: list[Bundle]
    count: int = 0
    last: Bundle | None = None
    messages: dict[Stream, list[bytes]] = attrs.field(factory=dict)

    def is_of(self, bundles: list[Bundle]) -> bool:
        """Return whether `bundles` is the indexed list, and has only been appended to."""
        return self.bundles is bundles and (
            not self.count or (len(bundles) >= self.count and bundles[self.count - 1] is self.last)
        )

    def update(self) -> dict[Stream, list[bytes]]:
        """Index the bundles received since the last call, and return all messages by stream."""
        for bundle in islice(self.bundles, self.count, None):
            self.messages.setdefault((bundle.origin, bundle.epoch), []).extend(messages_of(bundle.messages))
            self.count, self.last = self.count + 1, bundle
        return self.messages


_indexes: WeakKeyDictionary[SimPeer, _DeliveryIndex] = WeakKeyDictionary()


def delivered(peer: SimPeer) -> dict[Stream, list[bytes]]:
    """Return a peer's delivered messages by stream, in delivery order. The caller must not modify the result."""
    known = _indexes.get(peer)
    if known is None or not known.is_of(peer.received):
        known = _indexes[peer] = _DeliveryIndex(peer.received)
    return known.update()


@attrs.define
class SentStream:
    """The messages that were broadcast in one stream.

    `is_forked` is true if two processes with one key both broadcast in the stream, or a process continued from an old
    copy of its log. Only then may two different bundles have the same sequence number.
    """

    origin: SimPeer
    sent: list[tuple[float, bytes]] = attrs.field(factory=list)
    is_forked: bool = False
    _taken: dict[int, object] = attrs.field(factory=dict)

    def add(self, at: float, message: bytes, place: tuple[Stream, range]) -> None:
        """Add a message. All messages of one call to broadcast have the same `place`."""
        self.sent.append((at, message))
        is_given_twice = any(self._taken.setdefault(seq, place) is not place for seq in place[1])
        self.is_forked |= is_given_twice and self.origin.is_old_copy


def sent_streams(peers: Sequence[SimPeer]) -> dict[Stream, SentStream]:
    """Return the messages that `peers` have broadcast, by stream."""
    found: dict[Stream, SentStream] = {}
    for peer in peers:
        for at, message in peer.sent:
            place = peer.places[message]
            of = found.setdefault(place[0], SentStream(peer))
            of.add(at, message, place)
            of.is_forked |= of.origin is not peer
    return found
