"""Keeps a command from losing a Ctrl-C that arrives during garbage collection.

Python runs a signal's handler in the next Python code of the main thread. If that is a finalizer or a weak reference's
callback, such as pyOpenSSL has for each connection, the KeyboardInterrupt is printed and discarded.

The `p2p` command detects that with `sys.unraisablehook`, and raises the exception again at the next Python function
call. The library leaves that process-wide hook to the application.
"""

import contextlib
import sys
from collections.abc import Iterator
from types import FrameType


@contextlib.contextmanager
def reraise_lost_interrupts() -> Iterator[None]:
    """Raise each KeyboardInterrupt that Python discards in the `with` block again, at the next Python function call."""
    previous = sys.unraisablehook

    def on_unraisable(unraisable: sys.UnraisableHookArgs) -> None:
        if unraisable.exc_type is KeyboardInterrupt:
            # A new signal would be handled inside this hook, whose exceptions are discarded too.
            sys.setprofile(_interrupt_call)
        else:
            previous(unraisable)

    sys.unraisablehook = on_unraisable
    try:
        yield
    finally:
        sys.unraisablehook = previous


def _interrupt_call(frame: FrameType, event: str, argument: object) -> None:
    """Raise at the start of a function, as a signal handler could. Python then unsets this profile function."""
    if event == "call":
        raise KeyboardInterrupt
