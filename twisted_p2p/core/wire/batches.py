"""Packs encoded messages into the batches that a bundle carries."""

from collections.abc import Iterable

BATCH_OVERHEAD = 120
"""The maximum number of bytes that a batch needs in addition to its values and its topic."""

type MessageFields = tuple[str, int, float, bytes, bytes]
"""The two parts of a message's id, its time, its value as JSON, and the further members of its batch."""


def pack_batches(messages: Iterable[MessageFields], batch_bytes: int) -> list[bytes]:
    """Pack messages into batches, preserving their order. The messages of a batch share their time and topic.

    Args:
        batch_bytes: The maximum size of a batch of several messages.
    """
    batches: list[bytes] = []
    values: list[bytes] = []
    first: MessageFields | None = None
    fits, size = None, 0
    for message in messages:
        prefix, number, time, value, topic = message
        size += len(value) + 1
        if (prefix, number, time, topic) != fits or size > batch_bytes:
            if first is not None:
                batches.append(_encode_batch(first, values))
            first, values, size = message, [], len(value) + len(topic) + BATCH_OVERHEAD
        values.append(value)
        fits = prefix, number + 1, time, topic
    if first is not None:
        batches.append(_encode_batch(first, values))
    return batches


def _encode_batch(first: MessageFields, values: list[bytes]) -> bytes:
    prefix, number, time, _, topic = first
    head = f'{{"id":"{prefix}{number:016x}","time":{time!r},'
    return b'%b%b"values":[%b]}' % (head.encode(), topic, b",".join(values))
