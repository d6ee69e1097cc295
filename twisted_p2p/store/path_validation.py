"""Validates and resolves the paths that users give in options and arguments."""

import os
import sys
from collections.abc import Callable

from twisted_p2p.store.safe_filenames import invalid_windows_component
from twisted_p2p.system import machine
lazy from twisted_p2p.core.redaction import is_credential, redact_name

AnyPath = str | os.PathLike[str]


class BadPath(ValueError):
    """A path cannot be resolved. The message gives the cause and advice."""


def full_path(path: AnyPath) -> str:
    """Make a path absolute, and expand `~` and `~name` to home folders. Raises BadPath.

    Call this once, where the path enters the program, because the working directory may change later. A shell expands
    `~` only at the start of a word, so not in `--data-dir=~/x`. Systemd units and configuration files do not expand it.

    An invitation or a URL with a password is refused unless that path exists, because logs and errors would show it.
    """
    text = os.fsdecode(path)
    if not text:
        raise BadPath("the path is empty; give the name of a file or folder.")
    if is_credential(text) and is_credential(_missing_part(text)):
        raise BadPath("the value is an invitation or a URL with a password, not a path.")
    if "\0" in text:
        raise BadPath(f"{shown_path(text)!r} is not a valid path: it contains a null character.")
    # On Windows, Python only guesses the home folders of other users.
    is_other = sys.platform == "win32" and text[:1] == "~" and text[1:2] not in ("", "/", "\\")
    expanded = text if is_other else os.path.expanduser(text)
    # `~name` alone may be a file of that name, but `~name/x` must have meant a user's home folder.
    if expanded == text and text.startswith("~") and (text == "~" or os.path.dirname(text)):
        user = shown_path(text[1:].partition("/")[0])
        cause = f"there is no user {user!r}" if user else "this user has no home folder"
        raise BadPath(f"{shown_path(text)!r} cannot be resolved, because {cause}. Give {machine.ABSOLUTE_PATH_HINT}.")
    if sys.platform == "win32" and (part := invalid_windows_component(expanded)):
        name = repr(part) if shown_path(text) == text else "a part of it"
        raise BadPath(
            f"{shown_path(text)!r} is not a valid path: Windows treats {name} as a device or an alternate data stream."
        )
    try:
        return os.path.abspath(expanded)
    except OSError:
        raise BadPath(
            f"{shown_path(text)!r} cannot be resolved, because the working directory was removed. "
            f"Give {machine.ABSOLUTE_PATH_HINT}."
        ) from None


def shown_path(path: AnyPath) -> str:
    """Return a path for an error message. The part that does not exist is hidden if it could be a misplaced secret.

    Do not chain the OSError to such a message, because it has the whole path.
    """
    text = os.fsdecode(path)
    missing = _missing_part(text)
    name = missing.replace("\0", "")  # UTF-16 that was read as UTF-8
    return text if redact_name(name) == name else text.removesuffix(missing) + redact_name(name)


def _missing_part(path: str) -> str:
    """Return the rest of a path after the last component that exists."""
    present = path
    while not os.path.lexists(os.path.expanduser(present) if "\0" not in present else ""):
        if os.path.dirname(present) == present:
            return path
        present = os.path.dirname(present)
    return path[len(present) :].lstrip("/\\")


def find_data_dir(path: AnyPath) -> str:
    """Return the absolute path of a data directory, as `find_path` does. Every entry point resolves it this way.

    Raises:
        BadPath
    """
    return find_path(path, _holds_peer_data)


def find_path(path: AnyPath, is_present: Callable[[str], bool] = os.path.isfile) -> str:
    """Like `full_path`, but fall back to the unexpanded path if the data exists only there.

    The Python API of release 1.1.0 did not expand `~`, so data for `~/x` may be in `./~/x`. This function only reads.

    Args:
        is_present: returns whether an absolute path holds the data.
    Raises:
        BadPath: the path is invalid, or both locations hold data.
    """
    text = os.fsdecode(path)
    literal = unexpanded_path(text)
    if literal is None or not is_present(literal):
        return full_path(text)
    try:
        expanded = full_path(text)
    except BadPath:
        return literal
    if not is_present(expanded):
        return literal
    if os.path.samefile(expanded, literal):
        return expanded
    # Suggest no shell command: a mistyped removal of the folder "~" deletes the home folder.
    raise BadPath(
        f"{text!r} is ambiguous: both {expanded} and {literal} hold data, because release 1.1.0 did not expand '~'. "
        "Neither was changed. Give the full path of the one to use."
    )


def unexpanded_path(text: str) -> str | None:
    """Return the absolute path with a leading `~` taken literally; None if `full_path` would not replace a `~`."""
    if "\0" in text or not text.startswith("~"):
        return None
    if text != "~" and not os.path.dirname(text) and os.path.expanduser(text) == text:
        return None
    try:
        return os.path.abspath(text)
    except OSError:  # the working directory was removed
        return None


def _holds_peer_data(folder: str) -> bool:
    return any(os.path.exists(os.path.join(folder, name)) for name in ("version", "key"))
