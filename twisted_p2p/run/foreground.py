"""Implements `p2p run`: runs a peer in the foreground, and exits with 0 after the peer has left without a loss.

twistd instead exits by the signal that stopped it (status 143), which systemd, Docker and Kubernetes report as an
error.
"""

import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import TextIO

from twisted.logger import (
    ILogObserver,
    LogEvent,
    LogLevel,
    formatEvent,
    globalLogBeginner,
)
from twisted.python import usage
from zope.interface import implementer

from twisted_p2p.net.reactor_selection import install_reactor
from twisted_p2p.nodes.user_text import sanitise_text
from twisted_p2p.run.exit_codes import EXIT_USAGE
from twisted_p2p.run.log_stream import error_line, non_blocking, text_log
from twisted_p2p.run.startup_messages import greeting, has_console
from twisted_p2p.run.startup_signals import hold_signals
from twisted_p2p.run.twistd_service import Options, PeerProcess, makeService
from twisted_p2p.system import machine


@implementer(ILogObserver)
class PlainLog:
    """A log observer for interactive use. It shows only user-facing messages, warnings and errors."""

    def __init__(self, out: TextIO) -> None:
        self._out = out

    def __call__(self, event: LogEvent) -> None:
        """Write a log event, if it is relevant to the user."""
        level = event.get("log_level", LogLevel.info)
        is_news = bool(event.get("is_news"))
        is_bad = level >= LogLevel.warn and not is_news
        if not (is_bad or is_news or event.get("log_namespace") == "p2p"):
            return
        text = sanitise_text(formatEvent(event))
        failure = event.get("log_failure")
        if failure is not None:
            text += f"\n{failure.getTraceback()}"
        at = f"{time.strftime('%H:%M:%S', time.localtime(event['log_time']))} !! " if is_bad else ""
        self._out.write(f"{at}{text}\n")
        self._out.flush()


def run(words: Sequence[str]) -> int:
    """Run `p2p run` with these options until the peer has left, and return the exit code."""
    hold_signals()
    options = Options()
    if not read_options(options, words, "run [options]"):
        return EXIT_USAGE
    return run_peer(options, is_plain=has_console(options))


def read_options(options: Options, words: Sequence[str], usage_line: str) -> bool:
    """Parse a command's options. On a usage error, print it and return False."""
    options.synopsis = f"Usage: p2p {usage_line}"  # type: ignore[attr-defined]  # read by `usage`
    try:
        options.parseOptions([*words])
    except usage.UsageError as error:
        print(error_line(f"{error} (Options: p2p {usage_line.split()[0]} --help)", sys.stderr), file=sys.stderr)
        return False
    return True


def run_peer(options: Options, is_plain: bool, attach: Callable[[PeerProcess], object] | None = None) -> int:
    """Run a peer until it leaves the network, and return the exit code.

    Args:
        is_plain: Log through `PlainLog` instead of Twisted's text format.
        attach: Called with the service once it has started.
    """
    observer = PlainLog(non_blocking(sys.stderr)) if is_plain else text_log(sys.stderr)
    globalLogBeginner.beginLoggingTo([observer], redirectStandardIO=False)
    machine.raise_open_files_limit()
    install_reactor()
    service = makeService(options)
    service.greet, reactor = partial(greeting, is_interactive=service.is_interactive), service.reactor
    service.privilegedStartService()
    service.startService()
    if attach is not None:
        attach(service)
    reactor.addSystemEventTrigger("before", "shutdown", service.stopService)
    reactor.run()
    return service.exit_code
