"""Measures the memory of decoded values, and the sizes of the containers in an object graph."""

import functools
import sys
from collections import deque
from collections.abc import Iterator
from typing import Any

import attrs
import msgspec

_TABLES = (dict, list, set, frozenset, deque, tuple)
_RAW = 64
_PLAIN = frozenset([str, bytes, int, float, bool, type(None)])


def memory(value: Any) -> int:
    """Return the deep size in bytes of a JSON or msgspec value."""
    total, rest = 0, [value]
    while rest:
        item = rest.pop()
        if isinstance(item, msgspec.Raw):
            # getsizeof does not include the buffer of a Raw.
            total += _RAW + len(bytes(item))
            continue
        total += sys.getsizeof(item)
        if isinstance(item, dict):
            rest += item.keys()
            rest += item.values()
        elif isinstance(item, (list, tuple)):
            rest += item
        elif isinstance(item, msgspec.Struct):
            rest += (getattr(item, field) for field in item.__struct_fields__)
    return total


def tables(root: Any, package: str) -> Iterator[tuple[str, int]]:
    """Yield the name (Class.attribute) and length of every container that is reachable from `root`.

    Args:
        package: Only instances of this package's classes are traversed.
    """
    seen, rest = {id(root)}, [root]
    while rest:
        item = rest.pop()
        kind = type(item)
        for name in _attributes(item):
            value = getattr(item, name, None)
            label = f"{kind.__name__}.{name}"
            for found in _within(value, label):
                if isinstance(found, tuple):
                    yield found
                elif id(found) not in seen and type(found).__module__.startswith(package):
                    seen.add(id(found))
                    rest.append(found)


def _attributes(item: Any) -> list[str]:
    fields = _fields(type(item))
    return fields or ([*vars(item)] if hasattr(item, "__dict__") else [])


@functools.cache
def _fields(kind: type) -> list[str]:
    return [field.name for field in attrs.fields(kind)] if attrs.has(kind) else []


def _within(value: Any, label: str) -> Iterator[Any]:
    """Yield (name, length) for a container and its nested containers, and the objects that they hold."""
    if not isinstance(value, _TABLES):
        yield value
        return
    if not isinstance(value, tuple):
        yield label, len(value)
    for item in value.values() if isinstance(value, dict) else value:
        if type(item) not in _PLAIN:
            yield from _within(item, f"{label}[]")
