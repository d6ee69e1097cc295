"""Tests for the conversion of Python values to plain JSON values."""

import collections
import datetime
import decimal
import enum
import json
import math
from typing import Any

from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.errors import NotJSON
from twisted_p2p.nodes.codec.plain_json import MAX_NESTING_DEPTH, to_plain_json


class Colour(str, enum.Enum):  # noqa: UP042  # unlike a StrEnum, its str() is not its value
    """A string enum."""

    RED = "red"


class Level(enum.IntEnum):
    """An integer enum."""

    HIGH = 3


class Celsius(float):
    """A float subclass with its own `repr`."""

    def __repr__(self) -> str:
        return f"{float(self)} °C"


Point = collections.namedtuple("Point", "x y")
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
)


def kinds(value: Any) -> set[type]:
    """Return the types of a value and of everything nested in it."""
    inner = [*value, *value.values()] if isinstance(value, dict) else value if isinstance(value, list) else []
    return {type(value)}.union(*map(kinds, inner))


class PlainJSONTests(SynchronousTestCase):
    """Which values can be broadcast."""

    def test_subclasses_of_json_types_are_converted_as_by_json_dumps(self) -> None:
        for value in (
            collections.defaultdict(int, a=1),
            collections.OrderedDict(a=[Level.HIGH]),
            collections.Counter("aab"),
            [Point(1, Colour.RED)],
            {Colour.RED: Celsius(21.5)},
        ):
            made = to_plain_json(value)
            self.assertEqual(made, json.loads(json.dumps(value)))
            self.assertLessEqual(kinds(made), {dict, list, str, int, float})

    def test_non_json_value_is_rejected_with_the_specific_reason(self) -> None:
        for value, words in (
            (datetime.date(2026, 1, 1), "JSON cannot represent the type datetime.date. "),
            (decimal.Decimal(1), "JSON cannot represent the type decimal.Decimal. "),
            ({1, 2}, "JSON cannot represent the type set. "),
            (b"x", "JSON cannot represent the type bytes. "),
            (collections.Counter([1]), "A dict has the key 1, but JSON keys must be strings"),
            (math.nan, "JSON cannot represent the number nan"),
            ([math.inf], "JSON cannot represent the number inf"),
        ):
            self.assertIn(words, str(self.assertRaises(NotJSON, to_plain_json, value)))

    def test_deeply_nested_and_circular_values_are_rejected(self) -> None:
        for kind in (list, collections.deque, lambda items: Point(*items, 1)):
            value: Any = 1
            for _ in range(MAX_NESTING_DEPTH + 1):
                value = kind([value])
            self.assertRaises(NotJSON, to_plain_json, value)
        endless: dict[str, Any] = collections.defaultdict(list)
        endless["a"] = endless
        self.assertRaises(NotJSON, to_plain_json, endless)

    @settings(deadline=None)
    @given(VALUES)
    @example({"a": [1, 0.5, {"b": None}], "c": "text"})
    def test_plain_value_is_returned_without_copying(self, value: Any) -> None:
        self.assertIs(to_plain_json(value), value)
