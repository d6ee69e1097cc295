"""Checks and prepares the interpreter, before any other module of the package is imported."""

import sys
from importlib import import_module
from importlib.util import find_spec

_EAGER_MODULES = (
    "nacl.bindings",  # a submodule that is loaded late hides the function of the same name, such as `crypto_sign`
    "OpenSSL.crypto",  # suppresses a deprecation warning only during its import statement
    "twisted.internet.selectreactor",  # relies on an ImportError to skip a module for Windows, which would warn
)


class UnsupportedPlatform(SystemExit, Exception):
    """Unless it is caught, exits the program with a one-line message and no traceback."""


def unsupported_reason(system: str, implementation: str, has_locks: bool = True) -> str:
    """Return the reason why a platform is unsupported, or "" if it is supported.

    Args:
        system, implementation: The values from `sys`.
        has_locks: Whether the system can lock files, as POSIX systems and Windows can.
    """
    if not has_locks or system in ("emscripten", "wasi", "cygwin", "android", "ios"):
        return f"twisted_p2p requires Linux, macOS or Windows; {system} is not supported."
    if implementation != "cpython":
        return f"twisted_p2p requires CPython, but this is {implementation}."
    return ""


def check() -> None:
    """Raise UnsupportedPlatform if the package cannot run on this platform."""
    has_locks = sys.platform == "win32" or find_spec("fcntl") is not None
    why = unsupported_reason(sys.platform, sys.implementation.name, has_locks)
    if why:
        raise UnsupportedPlatform(why)


def import_eagerly() -> None:
    """Import the modules that `-X lazy_imports=all` would break.

    These include the exit hooks, which must be registered before those of the program.
    """
    if sys.get_lazy_imports() == "all":
        sys.set_lazy_imports("normal")
        try:
            for name in _EAGER_MODULES:
                import_module(name)
        finally:
            sys.set_lazy_imports("all")
    import_module("twisted_p2p.threaded.exit_hooks")
