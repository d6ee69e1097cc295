"""Starts a peer for an asyncio task, and stops it again if that task is cancelled."""

import asyncio
import threading
from concurrent.futures import Future

from twisted_p2p.threaded.asyncio_bridge import in_thread
from twisted_p2p.threaded.lifecycle import ThreadedPeer


class LoopStarter:
    """Undoes a cancelled start, which cannot be interrupted, and whose caller will not call `stop`.

    A thread does that, because the task may be unable to wait: a cancel scope of AnyIO also cancels each further wait,
    and the event loop may end.
    """

    def __init__(self, peer: ThreadedPeer) -> None:
        self._peer = peer
        self._undone: threading.Event | None = None
        """Set once the latest cancelled start has been undone."""

    async def start(self, port: int | str | range | None) -> None:
        """Start the peer. `Network.start` describes the argument and the exceptions."""
        asyncio.get_running_loop()  # outside asyncio, as in Trio, raise before the peer runs
        has_started: Future[bool] = Future()
        earlier = self._undone
        try:
            await in_thread(lambda: self._start(port, earlier, has_started))
        except asyncio.CancelledError:
            undone = self._undone = threading.Event()
            await in_thread(lambda: self._undo(has_started, undone))
            raise

    def _start(self, port: int | str | range | None, earlier: threading.Event | None, result: Future[bool]) -> None:
        try:
            if earlier is not None:
                earlier.wait()  # or the caller would find the peer running, just before it stops
            self._peer.start(port)
        except BaseException:
            result.set_result(False)
            raise
        result.set_result(True)

    def _undo(self, has_started: Future[bool], undone: threading.Event) -> None:
        try:
            if has_started.result():  # otherwise, a running peer belongs to another call
                self._peer.stop()
        finally:
            undone.set()
