"""Detects that this package was replaced on disk while the process is running, for example by an upgrade.

Most features are imported at their first use. After a replacement, the process would combine modules of two releases,
which fails with errors that do not show their cause.
"""

import contextlib
import os
from collections.abc import Iterator

REPLACED = "The twisted_p2p package was replaced on disk after this peer had started, so some features may fail."
REMEDY = "Restart the peer. Stop it before the next upgrade."
_NOTE = f"{REPLACED} {REMEDY}"
_MIXTURE_ERRORS = ImportError, AttributeError, NameError, SyntaxError, TypeError
"""What a module raises if it uses a module of another release."""
_PACKAGE = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))


def _list_sources(folder: str) -> Iterator[tuple[str, int, int]]:
    """Yield the path, the size and the modification time of each source file."""
    # An installer may be deleting the folder, and a frozen program has none.
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), os.scandir(folder) as entries:
        for entry in entries:
            if entry.name.endswith(".py"):
                status = entry.stat()
                yield entry.path, status.st_size, status.st_mtime_ns
            elif entry.name != "__pycache__" and entry.is_dir():
                yield from _list_sources(entry.path)


def _fingerprint() -> int | None:
    """Return a hash of the state of all source files, or None if that is unknown, as without free descriptors."""
    try:
        return hash(frozenset(_list_sources(_PACKAGE)))
    except OSError:
        return None


_AT_START = _fingerprint()


def is_replaced() -> bool:
    """Return whether a source file has changed since this module was imported. This takes a few milliseconds."""
    return _AT_START is not None and _fingerprint() not in (_AT_START, None)


def with_replacement(text: str) -> str:
    """Extend the text of an unexpected error, if the package was replaced."""
    return f"{text.removesuffix('.')}. {_NOTE}" if is_replaced() else text


def note_replacement(error: BaseException) -> None:
    """Add a note to an exception, if the package was replaced and that may be the cause."""
    if isinstance(error, _MIXTURE_ERRORS) and _NOTE not in getattr(error, "__notes__", ()) and is_replaced():
        error.add_note(_NOTE)


@contextlib.contextmanager
def loads_feature() -> Iterator[None]:
    """Apply `note_replacement` to the exception of a block or a decorated function that imports a feature."""
    try:
        yield
    except Exception as error:
        note_replacement(error)
        raise
