"""The queue of the Socket.IO events that wait for a server."""

import threading
from collections import deque

from twisted_p2p.contrib.process_peer import warn

MAX_QUEUED_BYTES = 32 * 2**20
"""The same as Redis's default limit for a subscriber."""
EVENT_OVERHEAD = 48
"""The bytes of memory that a queued event needs besides its payload."""


class EventQueue:
    """A thread-safe queue that drops the events beyond a total size, with a warning."""

    def __init__(self, max_bytes: int = MAX_QUEUED_BYTES) -> None:
        self._room = max_bytes
        self._events: deque[bytes] = deque()
        self._changed = threading.Condition()

    def __len__(self) -> int:
        return len(self._events)

    def put(self, payload: bytes) -> None:
        """Queue or drop an event. An empty queue takes one of any size."""
        size = len(payload) + EVENT_OVERHEAD
        with self._changed:
            if size <= self._room or not self._events:
                self._room -= size
                self._events.append(payload)
                self._changed.notify()
                return
        warn("Dropping Socket.IO events, because the server's queue is full with %d of them.", len(self))

    def get(self) -> str:
        """Wait for the next event. It is text, because old releases of python-socketio unpickle bytes."""
        with self._changed:
            self._changed.wait_for(lambda: self._events)
            payload = self._events.popleft()
            self._room += len(payload) + EVENT_OVERHEAD
        return payload.decode(errors="replace")
