"""Signal handling during start-up. It is installed before the other modules, which take half a second to import."""

import os
import signal
from types import FrameType

from twisted_p2p.run.exit_codes import EXIT_INTERRUPTED
from twisted_p2p.system import machine


def hold_signals() -> None:
    """Block signals until the peer can handle them. `SignalHandlers.install_shutdown_guard` unblocks them.

    Otherwise SIGHUP would terminate the process, and PID 1 in a container would miss SIGTERM and SIGQUIT, which the
    kernel drops if there is no handler.
    """
    stop_signals = ["SIGTERM", "SIGQUIT"] if os.getpid() == 1 else []
    machine.block_signals(["SIGHUP", *stop_signals])


def _exit_immediately(number: int, frame: FrameType | None) -> None:
    # An exception could be caught by the module that is being imported, so exit directly.
    os._exit(EXIT_INTERRUPTED)


def exit_on_interrupt() -> None:
    """Make Ctrl-C exit immediately and without a traceback, unless SIGINT is ignored."""
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, _exit_immediately)


def defer_interrupt() -> None:
    """Block Ctrl-C until the reactor is running, so that it causes a graceful leave."""
    if signal.getsignal(signal.SIGINT) is _exit_immediately:
        machine.block_signals(["SIGINT"])
        # The reactor installs its own handler only if the default handler is in place.
        signal.signal(signal.SIGINT, signal.default_int_handler)
