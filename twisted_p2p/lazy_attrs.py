"""The part of attrs that this package uses, with the same behaviour and a shorter import time.

attrs compiles the methods of each class when the class is defined. For the hundreds of classes that a peer imports,
that would be a quarter of its start-up time, although most have one instance or none. Here a class gets only its slots
at first. attrs generates its methods when one of them is needed, or when the class has had more than a few instances.

Use it as `from twisted_p2p import lazy_attrs as attrs`. Type checkers see attrs itself. A class that uses a feature
that is not known here is passed to attrs at once.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Generic

import attrs
from attrs import NOTHING, Factory, asdict, astuple, evolve, fields, fields_dict, setters, validators

__all__ = [
    "Factory",
    "asdict",
    "astuple",
    "define",
    "evolve",
    "field",
    "fields",
    "fields_dict",
    "frozen",
    "setters",
    "validators",
]

INTERPRETED_INSTANCES = 20
"""The instances of a class that are initialised without generated code. That code is faster, but must be compiled."""
_CLASS_OPTIONS = frozenset(["eq", "frozen", "repr"])
_FIELD_OPTIONS = frozenset(["default", "eq", "factory", "init", "kw_only", "repr"])
_SPECIAL_MEMBERS = frozenset(
    f"__{name}__"
    for name in (
        "attrs_init_subclass",
        "attrs_pre_init",
        "delattr",
        "eq",
        "getstate",
        "hash",
        "init",
        "ne",
        "setattr",
        "setstate",
        "slots",
    )
)
"""Members of a class body that change what attrs generates."""


class _Field:
    """The arguments of a call to `attrs.field`."""

    def __init__(self, **options: Any) -> None:
        self.options = options

    def default(self, method: Callable[[Any], object]) -> Callable[[Any], object]:
        """Decorate the method that returns the default value."""
        self.options["default"] = Factory(method, takes_self=True)
        return method

    def initial_value(self, instance: object) -> object:
        """Return the default value for a new instance, or NOTHING."""
        if "factory" in self.options:
            return self.options["factory"]()
        default: Any = self.options.get("default", NOTHING)
        if type(default) is not Factory:
            return default
        factory: Any = default
        return factory.factory(instance) if factory.takes_self else factory.factory()


class _Recipe:
    """Creates a class with slots from a class statement, and later adds the members that attrs generates."""

    def __init__(self, statement: type, options: dict[str, Any]) -> None:
        self._name, self._bases, self._options = statement.__name__, statement.__bases__, options
        self._body = {name: value for name, value in vars(statement).items() if name not in ("__dict__", "__weakref__")}
        self._body["__qualname__"] = statement.__qualname__
        self._statement, self._instances = statement, 0
        self._fields: dict[str, _Field] = {}
        for name, annotation in self._body.get("__annotations__", {}).items():
            if not str(annotation).startswith(("ClassVar", "typing.ClassVar")):
                value = self._body.get(name, NOTHING)
                self._fields[name] = value if type(value) is _Field else _Field(default=value)

    def create(self) -> type:
        """Return the class."""
        if not self._can_defer():
            for name, value in self._body.items():
                if type(value) is _Field:
                    setattr(self._statement, name, attrs.field(**value.options))
            return attrs.define(self._statement, **self._options)
        body = {name: value for name, value in self._body.items() if name not in self._fields}
        body["__slots__"] = (*self._fields, "__weakref__")
        if self._options.get("eq", True):
            body["__hash__"] = None
        self._members = self._generated_names()
        self.cls = type(self._name, self._bases, body | {name: _Pending(self, name) for name in self._members})
        del self._statement
        return self.cls

    def _can_defer(self) -> bool:
        """Return whether the class uses only features that are known here."""
        return (
            self._bases in ((object,), (Generic,))
            and "__annotations__" in self._body
            and _CLASS_OPTIONS.issuperset(self._options)
            and _SPECIAL_MEMBERS.isdisjoint(self._body)
            and all(_FIELD_OPTIONS.issuperset(each.options) for each in self._fields.values())
            and not any(_needs_attrs(value) for name, value in self._body.items() if name not in self._fields)
        )

    def _generated_names(self) -> list[str]:
        """Return the members that some version of attrs adds to the class."""
        names = ["__attrs_attrs__", "__getstate__", "__init__", "__match_args__", "__replace__", "__setstate__"]
        has_eq, is_frozen = self._options.get("eq", True), self._options.get("frozen", False)
        names += ["__attrs_props__"] * hasattr(attrs, "inspect")
        names += ["__repr__"] * self._options.get("repr", True) + ["__eq__", "__ne__"] * has_eq
        names += ["__delattr__", "__setattr__"] * is_frozen + ["__hash__"] * (has_eq and is_frozen)
        return [name for name in names if name not in self._body]

    def generate(self) -> None:
        """Replace the pending members with those that attrs generates. Several threads may do this at once."""
        body = {
            name: attrs.field(**each.options) if type(each) is _Field else each for name, each in self._body.items()
        }
        generated = vars(attrs.define(type(self._name, self._bases, body), **self._options))
        for name in self._members:
            if name in generated:
                setattr(self.cls, name, generated[name])
            else:
                with suppress(AttributeError):
                    delattr(self.cls, name)

    def initialise(self, instance: Any, /, *args: object, **kwargs: object) -> None:
        """Do what the generated `__init__` does. Leave invalid arguments to it, so that the error is the same."""
        self._instances += 1
        given = self._bind(args, kwargs) if self._instances <= INTERPRETED_INSTANCES else None
        if given is None:
            self.generate()
            vars(self.cls)["__init__"](instance, *args, **kwargs)
            return
        for name, each in self._fields.items():
            value = given[name] if name in given else each.initial_value(instance)
            if value is not NOTHING:
                object.__setattr__(instance, name, value)
        if "__attrs_post_init__" in self._body:
            instance.__attrs_post_init__()

    def _bind(self, args: tuple[object, ...], kwargs: dict[str, object]) -> dict[str, object] | None:
        """Return the arguments by field name, or None if they do not fit the fields."""
        given, positional, named = dict[str, object](), [*reversed(args)], {**kwargs}
        for name, each in self._fields.items():
            if not each.options.get("init", True):
                continue
            if positional and not each.options.get("kw_only"):
                given[name] = positional.pop()
            elif name.lstrip("_") in named:
                given[name] = named.pop(name.lstrip("_"))
            elif "factory" not in each.options and each.options.get("default", NOTHING) is NOTHING:
                return None
        return None if positional or named else given


def _needs_attrs(member: Any) -> bool:
    """Return whether attrs must adapt a member: a cached property, or a method that may use `super()`."""
    function = member.fget if isinstance(member, property) else getattr(member, "__func__", member)
    return isinstance(member, cached_property | _Field) or bool(getattr(function, "__closure__", None))


class _Pending:
    """Stands in for a member that attrs has not generated yet."""

    __slots__ = ("_name", "_recipe")

    def __init__(self, recipe: _Recipe, name: str) -> None:
        self._recipe, self._name = recipe, name

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        recipe = self._recipe
        if self._name == "__init__" and type(instance) is recipe.cls:
            return partial(recipe.initialise, instance)
        recipe.generate()
        member = getattr(recipe.cls, self._name)
        return member.__get__(instance, owner) if callable(member) else member

    def __getattr__(self, name: str) -> Any:
        """Act as the member for code that reads the class's `__dict__`, as `attrs.inspect` does."""
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self.__get__(None), name)


if TYPE_CHECKING:
    from attrs import define, field, frozen
else:

    def define(statement=None, /, **options):
        """Define a class like `attrs.define`."""
        return partial(define, **options) if statement is None else _Recipe(statement, options).create()

    field, frozen = _Field, partial(define, frozen=True)
