"""Exit hooks that stop all running peers when the process exits."""

import contextlib
import functools
import sys
import time
import weakref
from collections.abc import Callable
lazy from multiprocessing import parent_process, util


class _ProcessSentinel:
    """An object that lives as long as the process, to which finalizers can be attached."""


_process = _ProcessSentinel()
# Finalizers run at exit, newest first, so a peer's temporary data directory is removed after the peer has stopped. They
# all run in one exit handler, which the first finalizer registers. Exit handlers also run in reverse order, so handlers
# that the program registers after this line can still use its peers.
weakref.finalize(_process, bool)

_was_interrupted = False
"""Whether Ctrl-C was pressed while a peer was being stopped at exit."""


def call_at_exit(stop: Callable[[], object], end_wait: Callable[[], object] = bool) -> Callable[[], object]:
    """Register `stop` to be called when the process exits.

    It is not called if the process is killed or calls `os._exit`. Children of `multiprocessing` may end with
    `os._exit`, but once their threads have ended, they run finalizers of their own, which call `stop`.

    Args:
        end_wait: a quick substitute for `stop`, which is called if a signal has interrupted this or an earlier `stop`.

    Returns:
        A function that unregisters `stop`.
    """
    finalizer = weakref.finalize(_process, _stop, stop, end_wait)
    if "multiprocessing.util" in sys.modules and parent_process() is not None:
        # Run after the child's queues are flushed (priority -5), because other processes may be waiting for them.
        job = util.Finalize(None, finalizer, exitpriority=-10)

        def unregister() -> None:
            finalizer.detach()
            job.cancel()

        return unregister
    return finalizer.detach


@functools.cache
def exit_time() -> float:
    """Return the monotonic time of the first call, which the first hook makes. Later hooks may run minutes after it."""
    return time.monotonic()


def _stop(stop: Callable[[], object], end_wait: Callable[[], object]) -> None:
    """Call `stop`, unless the user has pressed Ctrl-C during an earlier stop and so does not want to wait."""
    global _was_interrupted  # process-wide, since a process exits only once
    if not _was_interrupted:
        try:
            stop()
        except KeyboardInterrupt, SystemExit:
            _was_interrupted = True
    if _was_interrupted:
        with contextlib.suppress(KeyboardInterrupt):
            end_wait()
