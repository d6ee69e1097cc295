"""Group commit: syncs a file's new writes in a background thread, so that one fsync covers many of them.

The first write after a pause is synced at once, and later ones every `SYNC_INTERVAL`. A caller that waits for the disk
ends that delay. The thread exists only while there are writes, so an idle peer makes no fsync.
"""

import contextlib
import errno
import os
import threading
from collections.abc import Callable

import attrs

from twisted_p2p.system.threads import new_thread

SYNC_INTERVAL = 2.0
"""The minimum seconds between two syncs that no caller waits for. On ext4, each writes about 15 kB of metadata."""


@attrs.define(eq=False, repr=False)
class GroupCommit:
    """Schedules the syncs of one store.

    Args:
        sync: Syncs all writes so far. Called in the background thread. Raises OSError, and is then called again later.
    """

    _sync: Callable[[], object]
    _interval: float = SYNC_INTERVAL
    _requests: int = 0
    _synced: int = 0
    """How many of the requests a successful sync has covered."""
    _waiters: list[Callable[[OSError | None], object]] = attrs.field(factory=list)
    _thread: threading.Thread | None = None
    _is_closing: bool = False
    _changed: threading.Condition = attrs.field(factory=threading.Condition)
    _spare_descriptor: int | None = None
    """Closed to open a file if the process has no free descriptor, which remote peers can cause."""

    def request(self) -> None:
        """Record a write, and have it synced within the interval."""
        with self._changed:
            self._requests += 1
            self._start()

    def hurry(self, notify: Callable[[OSError | None], object]) -> None:
        """Sync the recorded writes without delay. Then call `notify`, in any thread, with the error if there is one."""
        with self._changed:
            self._waiters.append(notify)
            if self._synced != self._requests:
                self._changed.notify()
                self._start()
            # Either no fsync is needed, or there is no thread, and a caller that waits justifies blocking the peer.
            if self._synced == self._requests or self._thread is None:
                self._sync_requested()

    def wait(self) -> None:
        """Finish the pending sync and release all resources, as is necessary before the files are closed."""
        with self._changed:
            thread, self._is_closing = self._thread, True
            self._changed.notify()
        if thread is not None:
            thread.join()
        self._release_spare()
        self._is_closing = False

    def _start(self) -> None:
        """Start the thread unless it is running, or the system refuses one. The caller holds the lock."""
        if self._thread is None:
            with contextlib.suppress(RuntimeError, MemoryError):
                thread = new_thread(self._run, name="p2p sync")
                thread.start()
                self._thread = thread

    def _run(self) -> None:
        while True:
            has_failed = not self._sync_requested()
            with self._changed:
                self._changed.wait_for(lambda: self._waiters or self._is_closing, self._interval)
                if not self._waiters and (self._synced == self._requests or (has_failed and self._is_closing)):
                    self._thread = None
                    return

    def _sync_requested(self) -> bool:
        """Sync the recorded writes, notify the callers that wait for them, and return whether that has succeeded."""
        with self._changed:
            requests, waiters, self._waiters = self._requests, self._waiters, []
        failure = None
        try:
            if requests != self._synced:
                self._sync_with_spare()
                self._synced = requests
        except OSError as error:
            failure = error
        for notify in waiters:
            notify(failure)
        return failure is None

    def _sync_with_spare(self) -> None:
        try:
            self._sync()
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):
                raise
            self._release_spare()
            self._sync()
        finally:
            if self._spare_descriptor is None:
                with contextlib.suppress(OSError):
                    self._spare_descriptor = os.open(os.devnull, os.O_RDONLY)

    def _release_spare(self) -> None:
        if self._spare_descriptor is not None:
            os.close(self._spare_descriptor)
            self._spare_descriptor = None
