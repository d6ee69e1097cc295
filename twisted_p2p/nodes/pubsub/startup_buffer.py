"""Holds the first events of a run for the callbacks and subscriptions that the program has not added yet."""

import contextlib
from collections import deque
from collections.abc import Callable

from twisted_p2p.core.actions import CURSOR_BITS, Fork, Gap
from twisted_p2p.nodes.codec.messages import Message, PackedMessage, pack

MAX_HELD = 10_000
"""Events held during start-up. A program that never ends its setup keeps them while it runs, so the limit is low."""
MAX_HELD_BYTES = 8 * 1024 * 1024
"""Bytes of JSON in the held messages."""


class StartupBuffer[E: Gap | Fork]:
    """Keeps copies of events until it is full.

    Attributes:
        dropped: the number of events that did not fit.
        overflow: the log entries of those events, or None if all have fitted.
    """

    def __init__(self) -> None:
        self.items: deque[PackedMessage | E] = deque()
        self._bytes = self.dropped = 0
        self.overflow: Gap | None = None

    def add(self, event: Message | E) -> None:
        """Hold an event, or record that it did not fit."""
        if len(self.items) >= MAX_HELD or self._bytes >= MAX_HELD_BYTES:
            self.dropped += 1
            if isinstance(event, Message | Gap):
                entry = event.cursor >> CURSOR_BITS
                self.overflow = Gap("", 0, entry if self.overflow is None else self.overflow.first, entry)
        elif not isinstance(event, Message):
            self.items.append(event)
        else:
            with contextlib.suppress(RecursionError):  # no consumer could read the value either
                self.items.append(packed := pack(event))
                self._bytes += packed.size

    def remove(self, is_delivered: Callable[[PackedMessage | E], bool]) -> None:
        """Offer each item to `is_delivered`, in order, and keep only those for which it returns False."""
        for _ in range(len(self.items)):
            item = self.items.popleft()
            if not is_delivered(item):
                self.items.append(item)
            elif isinstance(item, PackedMessage):
                self._bytes -= item.size
