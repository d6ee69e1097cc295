"""Converts values that applications broadcast to plain JSON values."""

from __future__ import annotations

import math
from typing import Any

from twisted_p2p.errors import NotJSON

MAX_NESTING_DEPTH = 200
"""The maximum nesting depth of the lists and dicts in a message."""


def to_plain_json(value: Any) -> Any:
    """Convert a value to one that consists only of JSON's built-in types.

    Subclasses of str, int, float, list and dict, such as StrEnum members, named tuples and defaultdicts, become the
    built-in types. So do NumPy scalars.

    Raises:
        NotJSON: the value cannot be represented as JSON.
    """
    return value if _is_plain(value, MAX_NESTING_DEPTH) else _convert(value, MAX_NESTING_DEPTH)


def _is_plain(value: Any, depth: int) -> bool:
    """Return whether a value needs no conversion. This fast path covers almost all values."""
    kind = type(value)
    if kind is str or kind is int or kind is bool or value is None:
        return True
    if kind is float:
        return math.isfinite(value)
    if depth == 0:
        return False
    if kind is list or kind is tuple:
        for item in value:  # noqa: SIM110  # a generator takes twice as long
            if not _is_plain(item, depth - 1):
                return False
        return True
    if kind is dict:
        for key, item in value.items():  # noqa: SIM110  # as above
            if type(key) is not str or not _is_plain(item, depth - 1):
                return False
        return True
    return False


def _convert(value: Any, depth: int) -> Any:
    if isinstance(value, list | tuple | dict):
        if depth == 0:
            raise NotJSON(f"The value has lists and dicts that are nested more than {MAX_NESTING_DEPTH} levels deep.")
        if isinstance(value, dict):
            return {_key(key): _convert(item, depth - 1) for key, item in value.items()}
        return [_convert(item, depth - 1) for item in value]
    found = _scalar(value)
    if isinstance(found, float) and not math.isfinite(found):
        raise NotJSON(f"JSON cannot represent the number {found}.")
    return found


def _key(key: Any) -> str:
    if not isinstance(key, str):
        raise NotJSON(f"A dict has the key {key!r}, but JSON keys must be strings.")
    return str.__str__(key)


def _scalar(value: Any) -> str | int | float | bool | None:
    kind = type(value)
    if kind.__module__ == "numpy" and getattr(value, "ndim", None) == 0:
        value = value.item()
    if isinstance(value, bool) or value is None:
        return value
    # Use the methods of the built-in types, because a subclass may have overridden them.
    for ordinary, make in ((str, str.__str__), (int, int.__int__), (float, float.__float__)):
        if isinstance(value, ordinary):
            return make(value)  # type: ignore[arg-type]  # each function matches its paired type
    name = kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"
    raise NotJSON(f"JSON cannot represent the type {name}. {NotJSON.__doc__}")
