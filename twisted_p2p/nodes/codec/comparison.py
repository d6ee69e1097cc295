"""Finds the field in which a restored record differs from the record that is being sent, or is corrupted."""

import base64
import collections
import contextlib
import dataclasses
import datetime
import decimal
import enum
import functools
import math
import typing
import uuid
from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Any, Literal

import attrs
import msgspec

from twisted_p2p.nodes.codec.hints import is_pydantic, resolve
from twisted_p2p.nodes.codec.plain_json import DICT_TYPES
from twisted_p2p.nodes.codec.typed import BINARY_TYPES, MAX_CACHED_TYPES

_PARSED_TYPES = enum.Enum, uuid.UUID, decimal.Decimal, datetime.date, datetime.time, datetime.timedelta
_INTACT_TYPES = frozenset({int, bool, type(None)})
_EXTRA_FIELDS = "__pydantic_extra__"
MASK = b"**********"
"""What pydantic writes instead of a secret."""


@functools.lru_cache(MAX_CACHED_TYPES)
def is_record(kind: type) -> bool:
    """Return whether `kind` is a dataclass, an attrs class, a msgspec struct or a pydantic model."""
    return dataclasses.is_dataclass(kind) or attrs.has(kind) or issubclass(kind, msgspec.Struct) or is_pydantic(kind)


@functools.lru_cache(MAX_CACHED_TYPES)
def _compared_names(kind: Any) -> list[str]:
    if dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(kind) if field.compare]
    elif attrs.has(kind):
        names = [field.name for field in attrs.fields(kind) if field.eq and not field.name.startswith("_")]
    else:
        names = [*getattr(kind, "__pydantic_fields__" if is_pydantic(kind) else "__struct_fields__", ())]
    if is_pydantic(kind):
        names = [name for name in names if not getattr(kind.__pydantic_fields__.get(name), "exclude", False)]
    return names


def compared_fields(record: Any) -> dict[str, Any]:
    """Return the values of a record's fields, except those that its class excludes from comparison or sending."""
    kind: type = type(record)
    if _role_of(kind) == "model":
        # Reading an attribute of a model may warn of a deprecated field, or query an ORM's database.
        return {name: vars(record).get(name) for name in _compared_names(kind)} | (record.__pydantic_extra__ or {})
    return {name: getattr(record, name, None) for name in _compared_names(kind)}


def shape_of(record: Any) -> set[tuple[str, type]]:
    """Return which types occur in which of the fragile fields of a record, at any depth.

    Values that no serializer corrupts are left out, because their arrival proves nothing about other values: None,
    booleans, finite numbers, and empty strings, bytes and secrets.
    """
    shape: set[tuple[str, type]] = set()
    seen: dict[str, set[int]] = {}
    # All values of one field are examined together, which is several times quicker for a list of records.
    pending = _fragile_values(type(record), [record])
    for place, values in pending:
        kinds = {*map(type, values)}
        for kind in kinds:
            role, group = _role_of(kind), values if len(kinds) == 1 else [each for each in values if type(each) is kind]
            if role == "text":
                is_proof = any(map(_reveal, group))
            else:
                is_proof = not all(map(math.isfinite, group)) if kind is float else kind not in _INTACT_TYPES
            if not is_proof:
                continue
            if (place, kind) in shape:  # a field with its own serializer may have a cycle
                visited = seen.setdefault(place, set())
                group = [each for each in group if id(each) not in visited]
                visited.update(map(id, group))
            shape.add((place, kind))
            if role == "collection":
                items: Any = map(kind.values, group) if issubclass(kind, DICT_TYPES) else group
                pending.append((place, [*chain.from_iterable(items)]))
            elif role in ("model", "record"):
                pending += _fragile_values(kind, group)
    return shape


def _fragile_values(kind: type, records: list[Any]) -> list[tuple[str, list[Any]]]:
    """Return the key of each fragile field of a class, with the values that the records have in it."""
    return [
        (
            key,
            [each.__dict__.get(name) for each in records]
            if is_in_dict
            else [getattr(each, name, None) for each in records],
        )
        for name, key, is_in_dict in _fragile_fields(kind)
    ]


@functools.lru_cache(MAX_CACHED_TYPES)
def _fragile_fields(kind: Any) -> list[tuple[str, str, bool]]:
    """Return the fields that may hold bytes, a secret, or a record, whose class may differ from the declared one.

    Each has its name, a key that no other class has, and whether to read it from `__dict__`, as `compared_fields` does.
    """
    names, is_model = _compared_names(kind), _role_of(kind) == "model"
    config = kind.model_config if is_model else getattr(kind, "__pydantic_config__", {})
    hints: dict[str, Any] = {}
    with contextlib.suppress(NameError, TypeError):  # for example, a name that is imported only for type checking
        if is_pydantic(kind):
            hints = {name: resolve(field.annotation) for name, field in kind.__pydantic_fields__.items()}
        else:
            hints = {name: resolve(hint) for name, hint in typing.get_type_hints(kind).items()}
    if "ser_json_bytes" not in config:
        names = [name for name in names if _is_fragile(hints.get(name, object))]
    if is_model and config.get("extra") == "allow":
        names = [*names, _EXTRA_FIELDS]
    return [(name, f"{id(kind)}.{name}", is_model and name != _EXTRA_FIELDS) for name in names]


def _is_fragile(hint: Any) -> bool:
    """Return whether a resolved hint may allow bytes, a secret or a record. If in doubt, it does."""
    if arguments := typing.get_args(hint):
        origin = typing.get_origin(hint)
        is_transparent = origin in (typing.Union, list, tuple, set, frozenset, *DICT_TYPES)
        return origin is not Literal and (not is_transparent or any(map(_is_fragile, arguments)))
    is_scalar = isinstance(hint, type) and issubclass(hint, (str, int, float, type(None), *_PARSED_TYPES))
    return not is_scalar and hint is not ...


@functools.lru_cache(MAX_CACHED_TYPES)
def _role_of(kind: type) -> Literal["model", "record", "collection", "text", "other"]:
    """Classify a type. A model is a record of pydantic other than a dataclass; text includes bytes and secrets."""
    if is_record(kind):
        return "model" if hasattr(kind, "__pydantic_root_model__") else "record"
    if issubclass(kind, (*DICT_TYPES, list, tuple, set, frozenset, collections.deque)):
        return "collection"
    return "text" if kind is str or issubclass(kind, BINARY_TYPES) or hasattr(kind, "get_secret_value") else "other"


def _reveal(value: Any) -> Any:
    return value.get_secret_value() if hasattr(type(value), "get_secret_value") else value


def _leaves_of(value: Any, path: str = "", parents: tuple[int, ...] = ()) -> Iterator[tuple[str, Any]]:
    """Yield the path and the value of each part that is not a collection. A nested record yields its class."""
    kind: type = type(value)
    if _role_of(kind) in ("text", "other"):
        yield path, value
    elif id(value) not in parents:
        if is_record(kind):
            yield path, kind
        fields = compared_fields(value) if is_record(kind) else value
        for key, item in fields.items() if isinstance(fields, DICT_TYPES) else enumerate(fields):
            yield from _leaves_of(
                item, path + (f".{key}" if isinstance(key, str) else f"[{key!r}]"), (*parents, id(value))
            )


def find_corrupted_field(sent: Any, restored: Any, is_json: bool) -> tuple[str, str] | None:
    """Return the path of the first field that arrives corrupted, and a description of the damage.

    Args:
        is_json: whether `restored` is only the JSON of the record, in which base64 is correct.
    """
    before, after = dict(_leaves_of(sent)), {path: _reveal(leaf) for path, leaf in _leaves_of(restored)}
    # Aliases and sets move a value to another path, so look for its corrupted form among all that have changed.
    new = [leaf for path, leaf in after.items() if path not in before or not _compare(_reveal(before[path]), leaf)]
    texts = {_as_bytes(leaf) for leaf in new} - {b""}
    decoded = {_from_base64(text) for text in texts} - {b""}
    binary = {bytes(leaf) for leaf in new if isinstance(leaf, BINARY_TYPES)} - {b""}
    for path, leaf in before.items():
        value = _reveal(leaf)
        if path in after and _compare(value, after[path]):
            continue
        if value is not leaf and value and texts & {MASK, _as_bytes(str(leaf))}:
            return path, "A secret would arrive as asterisks. Exclude it, or reveal it in a field serializer"
        if is_json:
            continue
        # Pydantic writes a model that no field declares with its original settings. Elsewhere, null is deliberate.
        is_null = isinstance(value, float) and not math.isfinite(value) and after.get(path, value) is None
        if is_null and any(path.startswith(f"{outer}.") for outer in before.keys() - after.keys()):
            return path, f"The number {value} would arrive as null. Replace it"
        if isinstance(value, BINARY_TYPES) and bytes(value) in decoded:
            return (
                path,
                "Bytes would arrive as base64 text. Declare them as bytes, and let no validator encode the text",
            )
        if _from_base64(_as_bytes(value)) in binary:
            return path, "The value would be decoded as base64, and arrive as other bytes. Give it its declared type"
    return None


def _as_bytes(value: Any) -> bytes:
    """Return the content of text or bytes. Any other value has none."""
    if isinstance(value, str):
        return value.encode(errors="replace")
    return bytes(value) if isinstance(value, BINARY_TYPES) else b""


def _from_base64(text: bytes) -> bytes:
    """Decode either alphabet of base64. Invalid text has no content."""
    try:
        return base64.b64decode(text.strip().translate(bytes.maketrans(b"-_", b"+/")), validate=True)
    except ValueError:
        return b""


def find_changes(sent: Any, restored: Any, skipped: frozenset[str] = frozenset()) -> Iterator[tuple[str, str]]:
    """Yield the path of each field that differs between two records, such as ".items[2].name".

    If the field holds a record that arrives as another type, the name of its class follows the path; otherwise "".
    """
    if _compare(sent, restored):
        return
    if type(sent) is not type(restored):
        yield "", type(sent).__name__
        return
    kind, received = type(sent), compared_fields(restored)
    # A converter does not run at the receiver, so it cannot turn a list into a tuple again.
    converted = [field.name for field in attrs.fields(kind) if field.converter] if attrs.has(kind) else []
    for name, value in compared_fields(sent).items():
        if name in skipped:
            continue
        if name not in received or (name in converted and isinstance(value, tuple) and type(received[name]) is list):
            yield f".{name}", ""
            continue
        if declared := getattr(kind, "__pydantic_fields__", {}).get(name):
            if isinstance(value, enum.Enum) and _compare(value.value, received[name]):
                continue  # use_enum_values
            has_changed_type = _is_declared_form(value, received[name])
            if has_changed_type and type(value) in typing.get_args(resolve(declared.annotation)):
                yield f".{name}", ""  # another choice of a union
        for path, lost in _find_value_changes(value, received[name]):
            yield f".{name}{path}", lost


def _find_value_changes(sent: Any, restored: Any) -> Iterator[tuple[str, str]]:
    """Like `find_changes`, for any value. The path of the whole value is "". A tuple may become a list."""
    kind: type = type(sent)
    if is_record(kind):
        yield from find_changes(sent, restored)
        return
    is_equal = _compare(sent, restored)
    if is_equal or _is_declared_form(sent, restored):
        return
    restored_kind: type = type(restored)
    if isinstance(sent, Mapping) and is_record(restored_kind):
        restored = {name: value for name, value in compared_fields(restored).items() if name in sent}
    if isinstance(sent, list | tuple) and isinstance(restored, list | tuple):
        sent, restored = dict(enumerate(sent)), dict(enumerate(restored))
    if isinstance(sent, Mapping) and isinstance(restored, Mapping) and sent.keys() == restored.keys():
        for key, item in sent.items():
            for path, lost in _find_value_changes(item, restored[key]):
                yield f"[{key!r}]{path}", lost
    elif is_equal is not None or kind is not restored_kind:
        yield "", ""


def _is_declared_form(sent: Any, restored: Any) -> bool:
    """Return whether a value has only taken the type of its field, as a string does in a field declared as UUID."""
    with contextlib.suppress(TypeError, msgspec.ValidationError):  # an unhashable item, or a format of pydantic's
        if type(sent) in (str, int, float) and isinstance(restored, _PARSED_TYPES):
            return bool(msgspec.convert(sent, type(restored)) == restored)
        if type(sent) is str and not isinstance(restored, str):
            return str(restored) in (sent, f"{sent}/")  # a path, an address, or a URL with the slash that pydantic adds
        if {type(sent), type(restored)} in ({list, set}, {list, frozenset}, {tuple, set}, {tuple, frozenset}):
            return len(sent) == len(restored) and set(sent) == set(restored)
    return False


def _compare(sent: Any, restored: Any) -> bool | None:
    """Return whether two values are equal, or None if their class cannot tell, as with NumPy arrays and NaN."""
    try:
        if sent == restored:
            return True
        if isinstance(sent, datetime.datetime):
            # In the hour that daylight saving time repeats, == is false between any two time zones.
            is_comparable = isinstance(restored, datetime.datetime) and sent.tzinfo and restored.tzinfo
            return bool(is_comparable and sent.timestamp() == restored.timestamp())
        has_identity_only = not isinstance(sent, enum.Enum) and not any(
            "__eq__" in vars(each) for each in type(sent).__mro__[:-1]
        )
        return None if has_identity_only or (sent != sent and restored != restored) else False
    except Exception:  # noqa: BLE001 - the application's `__eq__` may raise anything
        return None
