"""Converts received values to the types that the application asks for with `type=`."""

from __future__ import annotations

import functools
import types
import typing
from collections.abc import Callable, Hashable, Iterator
from typing import Any, TypeVar, overload

import msgspec
from twisted.logger import Logger

from twisted_p2p.errors import TypeMismatch

TypeExpression = types.UnionType | None
"""What `type=` accepts besides a class. Type checkers do not derive the value's type from it."""

MAX_REASON_LENGTH = 300
"""The most characters of a validation error that are kept. It may quote what a peer has sent."""
MAX_CACHED_TYPES = 1_024
BINARY_TYPES = bytes, bytearray, memoryview
"""The types that are sent as bytes."""

_DEFAULT_TAKES_SELF = (
    "an attrs default that depends on the instance (@field.default or takes_self=True) is not supported. Give that "
    "field a plain default, and compute its value in __attrs_post_init__"
)
_log = Logger()


@overload
def restore[T](value: Any, type: type[T]) -> T: ...
@overload
def restore(value: Any, type: Any) -> Any: ...
def restore(value: Any, type: Any) -> Any:
    """Convert a received value, which is JSON or bytes, to `type`. If `type` is None, return the value unchanged.

    The parts of the result that are declared as `Any` are not copied.

    Raises:
        TypeMismatch: the value does not match the type, or one of the type's validators rejects it.
        TypeError: the type is not supported.
    """
    if type is None:
        return value
    convert = _converter_for(type)
    try:
        restored = convert(value)
    except (msgspec.ValidationError, TypeMismatch) as error:
        raise _mismatch(type, str(error)) from None
    except Exception as error:  # the application's validators may raise anything
        raise _mismatch(type, f"its validation raised {error.__class__.__name__}") from error
    if isinstance(value, str) and isinstance(restored, BINARY_TYPES):
        # Many words are valid base64, but only the fields of typed values are sent as unmarked base64.
        raise _mismatch(type, "Expected `bytes`, got `str`")
    return restored


def check_type(type: Any) -> None:
    """Raise TypeError unless `restore` supports `type`."""
    if type is not None:
        _converter_for(type)
        _warn_of_type_variables(type)


def is_supported(kind: type) -> bool:
    """Return whether `restore` supports a class."""
    try:
        _converter_for(kind)
    except Exception:  # noqa: BLE001 - msgspec and pydantic reject a class with various exceptions
        return False
    return True


def has_type_variable(hint: Any) -> bool:
    """Return whether a type is generic, and lacks a parameter."""
    is_open = isinstance(hint, TypeVar) or bool(getattr(hint, "__parameters__", ()))
    return is_open or any(map(has_type_variable, typing.get_args(hint)))


@functools.lru_cache(MAX_CACHED_TYPES)
def _warn_of_type_variables(kind: Any) -> None:
    """Warn once per type. The sender cannot check these fields, because it does not know the receiver's parameters."""
    if has_type_variable(kind):
        _log.warn(
            "type={name} lacks a type parameter, so its generic fields stay plain JSON: bytes and dates in them arrive "
            "as strings. Add the parameter, as in Box[bytes] or Box[Any].",
            name=type_name(kind),
        )


def is_pydantic(kind: object) -> bool:
    """Return whether `kind` is a model or a dataclass of pydantic 2, without importing pydantic."""
    return isinstance(kind, type) and hasattr(kind, "__pydantic_validator__")


def type_name(kind: Any) -> str:
    """Return the name of a class or a type expression, for error messages."""
    return kind.__name__ if isinstance(kind, type) and not typing.get_args(kind) else repr(kind)


def _mismatch(kind: Any, reason: str) -> TypeMismatch:
    return TypeMismatch(f"The value does not match the type {type_name(kind)}: {reason[:MAX_REASON_LENGTH]}.")


def _converter_for(kind: Any) -> Callable[[Any], Any]:
    if not isinstance(kind, Hashable):
        raise _unsupported(kind, "it is not a type")
    return _build_converter(kind)


@functools.lru_cache(MAX_CACHED_TYPES)
def _build_converter(kind: Any) -> Callable[[Any], Any]:
    try:
        if _needs_pydantic(kind):
            from twisted_p2p.nodes.codec.pydantic_models import PydanticCodec  # imported lazily: pydantic is optional

            return PydanticCodec(kind).restore
    except (TypeError, NameError) as error:
        raise _unsupported(kind, str(error)) from None
    except NotImplementedError as error:
        raise _unsupported(kind, _DEFAULT_TAKES_SELF if "takes_self" in str(error) else str(error)) from None
    return functools.partial(msgspec.convert, type=kind, str_keys=True, dec_hook=_restore_field)


def _restore_field(kind: type, value: Any) -> Any:
    """Restore a field of a type that msgspec does not know: `object`, or a pydantic model."""
    return value if kind is object else _build_converter(kind)(value)


def _needs_pydantic(kind: Any) -> bool:
    """Return whether pydantic must convert the whole value. Raises TypeError or NameError for an unsupported type."""
    if _names_pydantic(kind):
        return True
    import msgspec.inspect  # imported lazily: it slows down the start

    parts = [*_parts_of(msgspec.inspect.type_info(kind), set())]
    # msgspec would create a pydantic dataclass without running its validators.
    if any(isinstance(part, msgspec.inspect.DataclassType) and is_pydantic(part.cls) for part in parts):
        return True
    for part in parts:
        if isinstance(part, msgspec.inspect.CustomType) and part.cls is not object:
            if not is_pydantic(part.cls):
                raise TypeError(f"{type_name(part.cls)} cannot be restored from JSON")
            _build_converter(part.cls)
    return False


def _names_pydantic(kind: Any) -> bool:
    return is_pydantic(typing.get_origin(kind) or kind) or any(map(_names_pydantic, typing.get_args(kind)))


def _parts_of(info: object, seen: set[int]) -> Iterator[object]:
    """Yield all nodes of a type description from `msgspec.inspect`, which may be cyclic."""
    if isinstance(info, tuple):
        for each in info:
            yield from _parts_of(each, seen)
    elif isinstance(info, msgspec.inspect.Field):
        yield from _parts_of(info.type, seen)
    elif isinstance(info, msgspec.inspect.Type) and id(info) not in seen:
        seen.add(id(info))
        yield info
        yield from _parts_of(msgspec.structs.astuple(info), seen)


def _unsupported(kind: Any, reason: str) -> TypeError:
    return TypeError(
        f"Cannot use type={type_name(kind)}: {reason.rstrip('.')}. Pass a dataclass, an attrs class, a msgspec struct, "
        "a pydantic model, bytes, or a type such as list[int]."
    )
