"""Forwards this package's log events to Python's `logging`, unless the program has set up Twisted's logging."""

import functools
import logging
import sys
from collections.abc import Sequence
from typing import Any

from twisted.logger import (
    FilteringLogObserver,
    ILogObserver,
    LogLevel,
    LogLevelFilterPredicate,
    STDLibLogObserver,
    formatEvent,
    globalLogBeginner,
    globalLogPublisher,
)
from zope.interface import implementer

from twisted_p2p.net.logs import log_limits
from twisted_p2p.net.logs.log_limits import LOGGER_NAME
from twisted_p2p.net.logs.nonblocking_log import LogQueue, Write
from twisted_p2p.system.threads import is_reactor_thread

_OWN_NAMESPACES = LOGGER_NAME, "p2p"
"""The first components of this package's log namespaces."""
_LEVELS = {
    LogLevel.debug: logging.DEBUG,
    LogLevel.info: logging.INFO,
    LogLevel.warn: logging.WARNING,
    LogLevel.error: logging.ERROR,
    LogLevel.critical: logging.CRITICAL,
}
_FRAMES = 5
"""Stack depth of the logging call, seen from `_LoggingBridge`: two logger methods and two publishers lie in between."""

_log = logging.getLogger(LOGGER_NAME)
_queue = LogQueue(_log.warning)
"""Buffers the records of reactor threads, because a handler may block, for example on a terminal after Ctrl-S."""


@implementer(ILogObserver)
class _LoggingBridge:
    """Replaces the temporary observers that Twisted uses until a program sets up logging.

    Args:
        others: the replaced observers, which buffer recent events and print critical ones. They still receive the
            events of other packages.
    """

    def __init__(self, others: Sequence[ILogObserver]) -> None:
        self._others = others

    def __call__(self, event: dict[str, Any]) -> None:
        if not _is_ours(event) or len(_program_observers()) > 1:
            for other in self._others:
                if event.get("log_level") is LogLevel.critical:
                    _emit(functools.partial(other, event), 0)
                else:
                    other(event)
            return
        _forward(event, _FRAMES + 1)


def _forward(event: dict[str, Any], depth: int) -> None:
    """Pass an event to `logging`. The call that has logged it is `depth` frames up."""
    level = _LEVELS.get(event.get("log_level", LogLevel.info), logging.INFO)
    if log_limits.is_enabled(level):
        failure = event.get("log_failure")
        cause = failure and (failure.type, failure.value, failure.getTracebackObject())
        # Create the record here, so that it has the time, thread and source line of the event.
        caller, text = sys._getframe(depth), formatEvent(event)
        while caller.f_globals is vars(log_limits) and caller.f_back is not None:
            caller = caller.f_back
        code = caller.f_code
        record = _log.makeRecord(LOGGER_NAME, level, code.co_filename, caller.f_lineno, text, (), cause, code.co_name)
        _emit(functools.partial(_log.handle, record), len(text))


def _forward_unless_bridged(event: dict[str, Any]) -> None:
    """Forward our events although the program has set up Twisted's logging, unless that leads to `logging` too."""
    observers = _program_observers()
    is_bridged = observers == [getattr(globalLogBeginner, "_temporaryObserver", None)]
    if _is_ours(event) and not is_bridged and not any(isinstance(each, STDLibLogObserver) for each in observers):
        _forward(event, _FRAMES)


def _program_observers() -> list[object]:
    observers: Sequence[object] = _observers_of(globalLogPublisher)
    return [each for each in observers if each is not _forward_unless_bridged]


def _is_ours(event: dict[str, Any]) -> bool:
    return str(event.get("log_namespace", "")).partition(".")[0] in _OWN_NAMESPACES


def _emit(write: Write, characters: int) -> None:
    if is_reactor_thread():
        _queue.put(write, characters)
    else:
        write()


def flush_log() -> None:
    """Wait briefly until the handlers have received the records of the reactor threads."""
    _queue.flush()


def _observers_of(publisher: object) -> Sequence[ILogObserver]:
    return getattr(publisher, "_observers", None) or ()


def use_standard_log() -> None:
    """Log to `logging` from now on. Twisted's logging takes precedence if the program sets it up, before or later.

    The events that Twisted has only buffered so far are logged first.

    Twisted has no public API for this. If a later Twisted renames the private attributes, this function does nothing.
    """
    temporary: Any = getattr(globalLogBeginner, "_temporaryObserver", None)
    others = [*_observers_of(temporary)]
    if others and not isinstance(others[0], _LoggingBridge):
        bridge, earlier = _LoggingBridge(others), list[dict[str, Any]]()
        temporary.addObserver(bridge)
        for other in others:
            temporary.removeObserver(other)
            if hasattr(other, "replayTo") and len(_observers_of(globalLogPublisher)) == 1:
                other.replayTo(earlier.append)
        for event in earlier:
            # Twisted has printed the critical events already.
            if _is_ours(event) and event.get("log_level") is not LogLevel.critical:
                globalLogPublisher(event)


def always_use_standard_log() -> None:
    """Log to `logging` even if the program sets up Twisted's logging. Daphne sets it up to discard everything."""
    use_standard_log()
    observer: Any = _forward_unless_bridged
    globalLogPublisher.addObserver(observer)  # does nothing the second time


def set_log_level(level: Any, publisher: Any = globalLogPublisher) -> None:
    """Apply `--log-level` to the log observers that twistd or `p2p run` has installed."""
    logging.getLogger(LOGGER_NAME).setLevel(_LEVELS[level])
    for observer in [*_observers_of(publisher)] if level > LogLevel.info else ():
        # twist replaces the temporary observer later, and has a filter of its own.
        if observer is not getattr(globalLogBeginner, "_temporaryObserver", None):
            publisher.removeObserver(observer)
            publisher.addObserver(FilteringLogObserver(observer, [LogLevelFilterPredicate(level)]))
