"""Lets ordinary threads block on calls in the reactor thread. `asyncio_bridge` is the asyncio equivalent."""

import queue
from collections.abc import Callable
from concurrent.futures import Future
from math import inf
from typing import Any

from twisted_p2p.system import machine
from twisted_p2p.threaded import interruptible_waits
from twisted_p2p.threaded.reactor_thread import PendingCall


def outcome[T](begun: PendingCall[T]) -> T:
    """Wait for the result of a call.

    If a signal handler interrupts the wait with an exception, as on Ctrl-C or `signal.alarm`, the call is cancelled.
    """
    future, cancel = begun
    try:
        return future.result()
    except BaseException:
        if not future.done():
            cancel()
        raise


def is_done_within(future: Future[Any], timeout: float | None) -> bool:
    """Wait at most `timeout` seconds for a call, and return whether it is done.

    An exception from a signal handler interrupts the wait and propagates, even if it is a TimeoutError.
    """
    until = inf if timeout is None else machine.monotonic_time() + timeout
    try:
        # A stream's handler may stop the peer, which closes that stream.
        with interruptible_waits.interrupted_by(None):
            future.result(timeout)
    except BaseException as error:
        is_result = future.done() and future.exception() is error
        is_timeout = isinstance(error, TimeoutError) and machine.monotonic_time() >= until
        if not (is_result or is_timeout):
            raise
    return future.done()


def follow[P, T](begin: Callable[[Callable[[P], object]], PendingCall[T]], progress: Callable[[P], object] | None) -> T:
    """Wait for the result of a call that reports its progress.

    Args:
        begin: starts the call, given the function to which the call reports its progress.
        progress: called in this thread with each report. If it raises an exception, the call is cancelled.
    """
    reports: queue.SimpleQueue[P | None] = queue.SimpleQueue()
    future, cancel = begin(reports.put)
    future.add_done_callback(lambda _: reports.put(None))
    try:
        while (report := interruptible_waits.next_of(reports)) is not None:
            if progress is not None:
                progress(report)
    except BaseException:
        cancel()
        raise
    return future.result()
