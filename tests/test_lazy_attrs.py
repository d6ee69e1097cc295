"""Classes defined with `lazy_attrs` behave like those of attrs, before and after their methods are generated."""

from __future__ import annotations

import copy
import importlib
import inspect
import pickle
import pkgutil
import weakref
from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any, ClassVar

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

import twisted_p2p
from twisted_p2p import lazy_attrs

OPTIONS: list[dict[str, Any]] = [{}, {"eq": False, "repr": False}, {"frozen": True}, {"frozen": True, "eq": False}]
Sample: Any = None
"""The latest class that `define` has returned, where pickle finds it."""


def define(library: Any, **options: Any) -> Any:
    """Return a new class with every kind of field."""
    global Sample

    @library.define(**options)
    class Sample:
        LIMIT: ClassVar[int] = 3
        first: int
        _private: str = library.field(default="p", repr=False)
        flag: bool = library.field(default=False, kw_only=True, eq=False)
        items: tuple[int, ...] = library.field(factory=tuple)
        double: int = library.Factory(lambda self: 2 * self.first, takes_self=True)
        fixed: int = library.field(default=7, init=False)
        derived: int = library.field(init=False)
        late: int = library.field(init=False)

        @derived.default
        def _derive(self) -> int:
            return self.double + 1

        def __attrs_post_init__(self) -> None:
            object.__setattr__(self, "late", self.derived + self.LIMIT)

    return Sample


def state(sample: Any) -> list[object]:
    """Return the values of the slots, without using a generated member."""
    return [getattr(sample, name) for name in sample.__slots__ if name != "__weakref__"]


def is_generated(cls: type) -> bool:
    return inspect.isfunction(vars(cls)["__init__"])


def matched(sample: Any) -> object:
    cls = type(sample)
    match sample:
        case cls(first, private):
            return first, private


USES: dict[str, Callable[[Any], object]] = {
    "defaults": lambda cls: state(cls(1)),
    "positional arguments": lambda cls: state(cls(1, "q", (2,), 5)),
    "keyword arguments": lambda cls: state(cls(first=1, private="q", flag=True, double=0)),
    "many instances": lambda cls: [state(cls(number)) for number in range(2 * lazy_attrs.INTERPRETED_INSTANCES)],
    "missing argument": lambda cls: cls(),
    "surplus argument": lambda cls: cls(1, "q", (), 5, 6),
    "repeated argument": lambda cls: cls(1, first=1),
    "argument for a field without one": lambda cls: cls(1, fixed=1),
    "private name as argument": lambda cls: cls(1, _private="q"),
    "equality": lambda cls: (cls(1) == cls(1, flag=True), cls(1) == cls(2), cls(1) == 1),
    "inequality": lambda cls: (cls(1) != cls(1), cls(1) != cls(2)),
    "hash": lambda cls: len({cls(1), cls(1), cls(2)}),
    "repr": lambda cls: repr(cls(1)).partition(" at 0x")[0],
    "assignment": lambda cls: setattr(cls(1), "first", 2),
    "unknown attribute": lambda cls: setattr(cls(1), "other", 2),
    "deletion": lambda cls: delattr(cls(1), "first"),
    "evolve": lambda cls: state(attrs.evolve(cls(1), private="q")),
    "asdict": lambda cls: attrs.asdict(cls(1)),
    "fields": lambda cls: (attrs.has(cls), [(each.name, each.type, each.init) for each in attrs.fields(cls)]),
    "inspect": lambda cls: attrs.inspect(cls).is_frozen,
    "signature": lambda cls: str(inspect.signature(cls)),
    "pickle": lambda cls: (data := pickle.dumps(cls(1), 0), state(pickle.loads(data))),  # noqa: S301  # our own data
    "copy": lambda cls: state(copy.deepcopy(cls(1))),
    "replace": lambda cls: state(cls(1).__replace__(first=2)) if hasattr(cls, "__replace__") else None,
    "weak reference": lambda cls: weakref.ref(sample := cls(1))() is sample,
    "match": lambda cls: matched(cls(1)),
    "msgspec": lambda cls: msgspec.json.encode(cls(1)),
    "subclass": lambda cls: attrs.asdict(type("Child", (cls,), {})(1)),
    "attrs subclass": lambda cls: attrs.asdict(attrs.make_class("Child", {"more": attrs.field(default=0)}, (cls,))(1)),
}


def outcome(use: Callable[[Any], object], cls: Any) -> object:
    try:
        return use(cls)
    except (AttributeError, TypeError) as error:
        return type(error), str(error)


class EquivalenceTests(SynchronousTestCase):
    def test_first_use_of_any_kind_gives_the_same_result_as_with_attrs(self) -> None:
        for options in OPTIONS:
            for name, use in USES.items():
                expected = outcome(use, define(attrs, **options))
                self.assertEqual(outcome(use, define(lazy_attrs, **options)), expected, (name, options))

    def test_methods_are_generated_only_for_a_class_with_many_instances(self) -> None:
        cls = define(lazy_attrs)
        for number in range(lazy_attrs.INTERPRETED_INSTANCES):
            cls(number)
        self.assertFalse(is_generated(cls))
        cls(0)
        self.assertTrue(is_generated(cls))

    def test_other_features_are_left_to_attrs(self) -> None:
        @lazy_attrs.define
        class Validated:
            number: int = lazy_attrs.field(validator=attrs.validators.le(1))

        @lazy_attrs.define
        class Child(Validated):
            more: int = 0

        @lazy_attrs.define
        class Cooperative:
            number: int

            def __str__(self) -> str:
                return super().__str__().upper()

        @lazy_attrs.define
        class Cached:
            number: int
            double = cached_property(lambda self: 2 * self.number)

        self.assertRaises(ValueError, Validated, 2)
        self.assertEqual((attrs.astuple(Child(1, 2)), str(Cooperative(1))), ((1, 2), "COOPERATIVE(NUMBER=1)"))
        self.assertTrue(is_generated(Cached))


def package_classes() -> Iterator[type]:
    """Yield the classes of the modules that use `lazy_attrs`."""
    for found in pkgutil.walk_packages(twisted_p2p.__path__, "twisted_p2p."):
        source = found.module_finder.find_spec(found.name).loader.get_source(found.name)
        if "import lazy_attrs" in source:
            members = vars(importlib.import_module(found.name)).values()
            yield from [each for each in members if isinstance(each, type) and each.__module__ == found.name]


class PackageTests(SynchronousTestCase):
    def test_attrs_accepts_every_class_and_finds_the_same_fields(self) -> None:
        """An invalid definition would otherwise be reported only when a peer has created enough instances."""
        classes = [each for each in package_classes() if attrs.has(each) and not attrs.has(each.__base__)]
        self.assertGreater(len(classes), 100)
        for cls in classes:
            slots = [name for name in cls.__slots__ if name != "__weakref__"]
            self.assertEqual([each.name for each in attrs.fields(cls)], slots, cls)
