"""Converts the signed line of a bundle to rows that users can query."""

from typing import NamedTuple

import msgspec

from twisted_p2p.core.actions import Bundle
from twisted_p2p.core.wire import read_bundle
from twisted_p2p.nodes.codec.messages import Message, decode

_encode = msgspec.json.Encoder().encode


class MessageRow(NamedTuple):
    """One message in the table `p2p_messages`.

    Attributes:
        place: the zero-based index among the decodable messages of its bundle.
        value: the value as JSON; for bytes, a base64 string.
    """

    place: int
    topic: str
    time: float
    value: str
    is_binary: bool


def messages_in(line: bytes) -> list[Message]:
    """Decode the messages of a bundle as an application receives them."""
    bundle = read_bundle(line)
    return decode(Bundle(bundle.origin, bundle.epoch, bundle.seq, bundle.messages, replayed=True))


def rows_of(line: bytes) -> list[MessageRow]:
    """Return the rows of the table `p2p_messages` for a bundle.

    NUL characters are removed from topics, because PostgreSQL text cannot contain them. Only other implementations send
    such topics.
    """
    return [
        MessageRow(
            place,
            message.topic.replace("\0", ""),
            message.time,
            _encode(message.message).decode(),
            isinstance(message.message, bytes),
        )
        for place, message in enumerate(messages_in(line))
    ]
