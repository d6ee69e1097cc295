"""Reads type hints: resolves aliases and the defaults of type parameters, and lists the parts of a type."""

import dataclasses
import types
import typing
from collections.abc import Callable, Iterator, Mapping
from typing import Annotated, Any, ClassVar, Literal, TypeAliasType, TypeVar, TypeVarTuple

import attrs
import msgspec

_QUALIFIERS = Annotated, typing.Final, typing.Required, typing.NotRequired, typing.ReadOnly


def is_pydantic(kind: object) -> bool:
    """Return whether `kind` is a model or a dataclass of pydantic 2, without importing pydantic."""
    return isinstance(kind, type) and hasattr(kind, "__pydantic_validator__")


def is_typed_dict(kind: object) -> bool:
    """Return whether `kind` is a `TypedDict`. Unlike `typing.is_typeddict`, this includes `typing_extensions`."""
    return isinstance(kind, type) and issubclass(kind, dict) and hasattr(kind, "__total__")


def resolve(hint: Any, *, include_extras: bool = False) -> Any:
    """Replace each `type` alias and `NewType` in a hint with its value, and each omitted parameter with its default.

    A recursive alias is expanded once. Resolve its inner occurrence when a value reaches it.

    Args:
        include_extras: keep `Annotated` and qualifiers such as `Final`, as in `typing.get_type_hints`.

    Raises:
        NameError: an alias refers to an undefined name.
        TypeError: an alias has too many parameters.
    """

    def expand(hint: Any, bound: Mapping[Any, Any], outer: tuple[TypeAliasType, ...]) -> Any:
        if isinstance(hint, TypeVar):
            return bound.get(hint, hint)
        if isinstance(hint, typing.NewType):
            return expand(hint.__supertype__, {}, outer)
        origin, given = typing.get_origin(hint) or hint, typing.get_args(hint)
        if origin is Literal:
            return hint
        if given and origin in _QUALIFIERS:
            inner = expand(given[0], bound, outer)
            return _subscript(origin, (inner, *given[1:])) if include_extras else inner
        arguments: tuple[Any, ...] = ()
        for each in given:
            is_variadic = typing.get_origin(each) is typing.Unpack and typing.get_args(each)[0] in bound
            arguments += bound[typing.get_args(each)[0]] if is_variadic else (expand(each, bound, outer),)
        if isinstance(origin, TypeAliasType) and origin not in outer:
            value = types.NoneType if origin.__value__ is None else origin.__value__
            return expand(value, bind(origin, arguments, {}, outer), (*outer, origin))
        if isinstance(hint, type) and (found := bind(hint, (), bound, outer)):
            arguments = tuple(found.get(each, each) for each in _parameters_of(hint))
        return hint if arguments == given else _subscript(origin, arguments)

    def bind(
        generic: Any, arguments: tuple[Any, ...], bound: Mapping[Any, Any], outer: tuple[TypeAliasType, ...]
    ) -> dict[Any, Any]:
        """Return the value of each parameter that has an argument, a default, or a value in `bound`."""
        found: dict[Any, Any] = {}
        parameters, left = _parameters_of(generic), [*arguments]
        for index, each in enumerate(parameters):
            if isinstance(each, TypeVarTuple):
                if arguments:
                    length = max(len(left) - len(parameters[index + 1 :]), 0)
                    found[each], left = tuple(left[:length]), left[length:]
            elif left:
                found[each] = left.pop(0)
            elif each in bound:  # pydantic turns `Model[T]` into a class with the parameter T
                found[each] = bound[each]
            elif each.has_default():
                found[each] = expand(each.__default__, found, outer)
        if left:
            raise TypeError(f"{generic.__name__} has too many parameters")
        return found

    return expand(hint, {}, ())


def _parameters_of(generic: Any) -> tuple[Any, ...]:
    parameters = getattr(generic, "__type_params__" if isinstance(generic, TypeAliasType) else "__parameters__", ())
    return parameters if isinstance(parameters, tuple) else ()


def _subscript(origin: Any, arguments: tuple[Any, ...]) -> Any:
    return origin[arguments[0] if len(arguments) == 1 else arguments]


def has_type_variable(hint: Any) -> bool:
    """Return whether a resolved hint is generic, and lacks a parameter."""
    is_open = isinstance(hint, TypeVar) or bool(getattr(hint, "__parameters__", ()))
    return is_open or any(map(has_type_variable, typing.get_args(hint)))


def uses_default(hint: Any) -> bool:
    """Return whether a generic class or alias omits a parameter whose default is not `Any`."""
    omitted = _parameters_of(typing.get_origin(hint) or hint)[len(typing.get_args(hint)) :]
    return any(each.has_default() and each.__default__ not in (Any, object) for each in omitted)


def inherited_generic_fields(kind: type) -> list[str]:
    """Return the fields of a class whose type depends on a parameter that it passes to a base class."""
    passed = {
        parameter
        for base in _bases_of(kind)
        for parameter, given in zip(_parameters_of(typing.get_origin(base)), typing.get_args(base), strict=False)
        if given not in (parameter, Any)
    }
    hints = _hints_of(kind) if passed else {}
    return [name for name, hint in hints.items() if any(each in (hint, *_parameters_of(hint)) for each in passed)]


def parts_of(hint: Any, enters: Callable[[type], bool]) -> Iterator[Any]:
    """Yield a hint, and all hints and `Annotated` metadata in it, in its aliases and in the fields of its classes.

    The parts are as the program has written them, and not resolved.

    Args:
        enters: whether to include the fields of a class.
    """
    pending, seen = [hint], set[Any]()
    for part in pending:
        origin, arguments = typing.get_origin(part) or part, typing.get_args(part)
        if origin is ClassVar:
            continue
        yield part
        if origin is Annotated:
            yield from arguments[1:]
            pending += arguments[:1]
        elif origin is not Literal:
            pending += arguments
        if isinstance(origin, type | TypeAliasType | typing.NewType) and origin not in seen:
            seen.add(origin)
            if isinstance(origin, typing.NewType):
                pending.append(origin.__supertype__)
            elif isinstance(origin, TypeAliasType):
                pending.append(origin.__value__)
            elif enters(origin):
                pending += _declarations_of(origin)
        if isinstance(part, TypeVar) and part not in seen:
            seen.add(part)
            pending += filter(None, [part.__bound__, *part.__constraints__])


def _declarations_of(kind: Any) -> list[Any]:
    """Return the hints of a class's fields, and the generic base classes that give those their parameters."""
    if is_pydantic(kind):
        return [Annotated[field.annotation, field, *field.metadata] for field in kind.__pydantic_fields__.values()]
    is_declared = attrs.has(kind) or issubclass(kind, msgspec.Struct) or is_typed_dict(kind)
    if not (is_declared or dataclasses.is_dataclass(kind) or hasattr(kind, "_fields")):
        return []
    hints = _hints_of(kind)
    for name, field in getattr(kind, "__dataclass_fields__", {}).items():
        if name in hints and type(field.default).__module__.startswith("pydantic."):  # `count: int = Field(gt=0)`
            hints[name] = Annotated[hints[name], field.default]
    return [*hints.values(), *(base for base in _bases_of(kind) if _parameters_of(typing.get_origin(base) or base))]


def _hints_of(kind: type) -> dict[str, Any]:
    try:
        return typing.get_type_hints(kind, include_extras=True)
    except NameError:  # msgspec reports it, and pydantic may know the name
        return {}


def _bases_of(kind: type) -> list[Any]:
    """Return the base classes at all levels, with their parameters."""
    return [base for each in kind.__mro__ for base in types.get_original_bases(each)]
