"""Gives each consumer of a message its own value, so that a change by one consumer does not reach the others."""

from __future__ import annotations

from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from twisted_p2p.nodes.messagecodec import Message

_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder().decode


class PackedMessage(NamedTuple):
    """A message that several queues can share. Decoded JSON would take up to 30 times as much memory.

    Attributes:
        message: its value is JSON text if `is_encoded`.
        size: the size of the value, in bytes.
        fallbacks: the messages that this one has replaced in a queue, the newest first.
    """

    message: Message
    size: int
    is_encoded: bool
    fallbacks: tuple[PackedMessage, ...] = ()

    def unpack(self) -> Any:
        """Return a new copy of the value. Raises RecursionError if it is nested too deeply."""
        return _decode(self.message.message) if self.is_encoded else self.message.message


def pack(message: Message) -> PackedMessage:
    """Return an immutable form of a message. Raises RecursionError if its value is nested too deeply."""
    value = message.message
    if isinstance(value, bytes) or (isinstance(value, str) and value.isascii()):
        return PackedMessage(message, len(value), False)
    encoded = _encode(value)
    return PackedMessage(replace(message, message=encoded), len(encoded), True)


def copy_message(message: Message) -> Message:
    """Return the message with a copy of its value, or the message itself if the value is immutable."""
    value = message.message
    if not isinstance(value, dict | list):
        return message
    try:
        copied = _decode(_encode(value))
    except RecursionError:  # a faulty sender has exceeded the nesting limit, and the stack is deeper than at decoding
        copied = _copy_without_recursion(value)
    return replace(message, message=copied)


def _copy_without_recursion(value: Any) -> Any:
    root = [value]
    unfinished: list[Any] = [root]
    while unfinished:
        container = unfinished.pop()
        for key, item in [*(container.items() if isinstance(container, dict) else enumerate(container))]:
            if isinstance(item, dict | list):
                container[key] = item.copy()
                unfinished.append(container[key])
    return root[0]
