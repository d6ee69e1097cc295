"""Decides when to confirm a direct message that waits for a handler thread or an event loop."""

import threading

from twisted_p2p.nodes.direct_messaging import PendingDelivery
lazy from twisted_p2p.net.reactor_interface import IPeerReactor

START_TIMEOUT = 0.05
"""Seconds for which a confirmation waits for the handler to start. A free thread or loop needs far less."""


class Confirmation:
    """Confirms a direct message when its handler starts, or after `START_TIMEOUT` if it is still queued.

    The wait must be bounded, because the sender may be the cause: it may block the recipient's event loop, or an
    earlier handler may be waiting for the sender. A message that is confirmed in the queue must not be dropped.

    Attributes:
        is_owed: whether a stop waits for the message: it is confirmed and queued, or has started during the stop.
    """

    def __init__(self, reactor: IPeerReactor, delivery: PendingDelivery) -> None:
        """Start the timeout. Called in the reactor thread; unless noted, the methods may be called in any thread."""
        self._reactor, self._delivery = reactor, delivery
        self._lock = threading.Lock()
        self._is_confirmed = self._is_refused = self._has_started = self.is_owed = False
        delivery.is_owed, delivery.abandon = lambda: self.is_owed, self._abandon
        self._timer = reactor.callLater(START_TIMEOUT, self._on_timeout)

    def on_started(self, is_owed: bool) -> None:
        """Confirm the message, because its handler is about to be called."""
        with self._lock:
            is_new = not (self._is_confirmed or self._is_refused)
            self._is_confirmed, self._has_started, self.is_owed = True, True, is_owed
        if is_new:
            self._reactor.callFromThread(self._send)

    def try_refuse(self) -> bool:
        """Prevent the confirmation. Return False if it is too late, in which case the handler must still be called."""
        with self._lock:
            self._is_refused = not self._is_confirmed
            return self._is_refused

    def cancel(self) -> None:
        """Stop the timeout of a message that was never queued. Called in the reactor thread."""
        self._timer.cancel()

    def _abandon(self) -> None:
        with self._lock:
            self.is_owed &= not self._has_started

    def _on_timeout(self) -> None:
        with self._lock:
            if self._is_confirmed or self._is_refused:
                return
            self._is_confirmed = self.is_owed = True
        self._send()

    def _send(self) -> None:
        if self._timer.active():
            self._timer.cancel()
        self._delivery.on_started()
