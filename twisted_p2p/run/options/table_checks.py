"""The checks that the tables of tunnels and of followed folders in a configuration file have in common."""

import os
import unicodedata
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Any

from twisted_p2p.nodes.user_text import sanitise_text
from twisted_p2p.run.redaction import has_secret


@contextmanager
def located(label: str) -> Iterator[None]:
    """Prefix each ValueError of the block with the name of an entry or a key."""
    try:
        yield
    except ValueError as error:
        raise ValueError(f"{label}: {error}") from None


def shown(text: str) -> str:
    """Return a text from the file as an error may quote it."""
    return "(not shown, because it may be secret)" if has_secret(text) else sanitise_text(text[:80])


def check_path(key: str, word: str, resolved: str = "") -> None:
    r"""Raise ValueError if a path has a control character, as a Windows path in double quotes does: "data\new".

    Args:
        resolved: The full path. It is accepted if it exists, because a peer may already keep its data there, and a
            corrected path would give it a new identity.
    """
    if any(unicodedata.category(each) == "Cc" for each in word) and not os.path.lexists(os.path.expanduser(resolved)):
        raise ValueError(
            f"{key} contains a control character. Separate directories with forward slashes, or write a Windows path "
            "in single quotes."
        )


def check_keys(table: dict[str, Any], required: list[str], optional: list[str], options: Collection[str]) -> None:
    """Raise ValueError for an unknown or a missing key. `options` are the top-level keys of the file."""
    keys, missing = [*required, *optional], [key for key in required if key not in table]
    if unknown := [key for key in table if key not in keys]:
        # While a key is missing, the unknown one was probably meant in its place, as `port` for `listen`.
        is_option = unknown[0] in options and not missing
        advice = " The peer's options belong above the first table." if is_option else ""
        raise ValueError(f"Unknown key {shown(unknown[0])}. The keys are: {', '.join(keys)}.{advice}")
    if missing:
        raise ValueError(f"The key {missing[0]} is missing.")


def read_bool(table: dict[str, Any], key: str) -> bool:
    """Return the value of a key that is false by default. Raises ValueError."""
    if not isinstance(value := table.get(key, False), bool):
        raise ValueError(f"{key} must be true or false, without quotes.")
    return value
