"""Rejects unsupported platforms with a short message. It is imported first, so it must parse on old Python versions."""

import sys
from importlib.util import find_spec

MIN_PYTHON = (3, 15)


class UnsupportedPlatform(SystemExit, Exception):
    """Unless it is caught, exits the program with a one-line message and no traceback."""


def unsupported_reason(system: str, implementation: str, version: "tuple[int, int]", has_locks: bool = True) -> str:
    """Return the reason why a platform is unsupported, or "" if it is supported.

    Args:
        system, implementation, version: The values from `sys`.
        has_locks: Whether the system can lock files, as POSIX systems and Windows can.
    """
    if not has_locks or system in ("emscripten", "wasi", "cygwin", "android", "ios"):
        return f"twisted_p2p requires Linux, macOS or Windows; {system} is not supported."
    if implementation != "cpython" or version < MIN_PYTHON:
        name = {"cpython": "CPython", "pypy": "PyPy"}.get(implementation, implementation)
        required, found = (f"{major}.{minor}" for major, minor in (MIN_PYTHON, version))
        return f"twisted_p2p requires CPython {required} or later, but this is {name} {found}."
    return ""


def check() -> None:
    """Raise UnsupportedPlatform if the package cannot run on this platform."""
    has_locks = sys.platform == "win32" or find_spec("fcntl") is not None
    why = unsupported_reason(sys.platform, sys.implementation.name, sys.version_info[:2], has_locks)
    if why:
        raise UnsupportedPlatform(why)
