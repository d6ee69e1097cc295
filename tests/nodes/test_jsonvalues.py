"""From what Python programs have to plain JSON values."""

import collections
import datetime
import decimal
import enum
import json
import math
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.errors import NotJSON
from twisted_p2p.nodes.jsonvalues import DEPTH, plain


class Colour(str, enum.Enum):
    """A text that is one of a few."""

    RED = "red"


class Level(enum.IntEnum):
    """A number that is one of a few."""

    HIGH = 3


class Celsius(float):
    """A number with a meaning, which it shows."""

    def __repr__(self) -> str:
        return f"{float(self)} °C"


Point = collections.namedtuple("Point", "x y")
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
)


def kinds(value: Any) -> set[type]:
    """The types of a value and of all in it."""
    inner = [*value, *value.values()] if isinstance(value, dict) else value if isinstance(value, list) else []
    return {type(value)}.union(*map(kinds, inner))


class PlainTests(SynchronousTestCase):
    """What may be broadcast."""

    def test_special(self) -> None:
        """Special kinds of what JSON has travel as json.dumps writes them."""
        for value in (
            collections.defaultdict(int, a=1),
            collections.OrderedDict(a=[Level.HIGH]),
            collections.Counter("aab"),
            [Point(1, Colour.RED)],
            {Colour.RED: Celsius(21.5)},
        ):
            made = plain(value)
            self.assertEqual(made, json.loads(json.dumps(value)))
            self.assertLessEqual(kinds(made), {dict, list, str, int, float})

    def test_refused(self) -> None:
        """For what is no JSON value the true reason is given."""
        for value, words in (
            (datetime.date(2026, 1, 1), "JSON has no datetime.date. "),
            (decimal.Decimal(1), "JSON has no decimal.Decimal. "),
            ({1, 2}, "JSON has no set. "),
            (b"x", "JSON has no bytes. "),
            (collections.Counter([1]), "A dict has the key 1; JSON's keys are text"),
            (math.nan, "JSON has no number nan"),
            ([math.inf], "JSON has no number inf"),
        ):
            self.assertIn(words, str(self.assertRaises(NotJSON, plain, value)))

    def test_depth(self) -> None:
        """Lists in one another have a limit, of special kinds, too; one that has itself in it is no message."""
        for kind in (list, collections.deque, lambda items: Point(*items, 1)):
            value: Any = 1
            for _ in range(DEPTH + 1):
                value = kind([value])
            self.assertRaises(NotJSON, plain, value)
        endless: dict[str, Any] = collections.defaultdict(list)
        endless["a"] = endless
        self.assertRaises(NotJSON, plain, endless)

    @settings(deadline=None)
    @given(VALUES)
    def test_ordinary(self, value: Any) -> None:
        """Ordinary values are left alone."""
        self.assertIs(plain(value), value)
